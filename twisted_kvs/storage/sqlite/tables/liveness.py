"""
The SQL that tells live rows from dead ones: tombstones, emptied CRDTs, and the expired
values that ``hiding.py`` has hidden.

The index of keys begins with ``IS_DEAD``, so that a list of keys need not pass over the
deleted ones.  Each query by key must repeat it exactly, or SQLite ignores the index.
The queries also work with the index of format 6, which has only the key.
"""

from twisted_kvs.core.values import EMPTIED

IS_HIDDEN = "key_hash < 0"
"""A hidden row (``hiding.py``) has the complement of its key's hash.  That takes as
many bytes, so SQLite changes the row in place."""
KEY_HASH = "max(key_hash, ~key_hash)"
IS_DEAD = f"(length(value) = 0 OR expires = {EMPTIED} OR {IS_HIDDEN})"
IS_LIVE = f"{IS_DEAD} = 0"
ANY_LIVENESS = f"{IS_DEAD} IN (0, 1)"
KEY_INDEX = f"CREATE INDEX version_key ON version ({IS_DEAD}, key)"
