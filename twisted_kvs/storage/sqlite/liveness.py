"""
The SQL that tells values from tombstones and emptied CRDTs.

The index of keys begins with ``IS_DEAD``, so that a list of keys need not pass over the
deleted ones.  Each query by key must repeat it exactly, or SQLite ignores the index.
The queries also work with the index of format 6, which has only the key.
"""

from twisted_kvs.core.values import EMPTIED

IS_DEAD = f"(length(value) = 0 OR expires = {EMPTIED})"
IS_LIVE = f"{IS_DEAD} = 0"
ANY_LIVENESS = f"{IS_DEAD} IN (0, 1)"
