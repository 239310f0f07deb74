"""
FLUSHDB and FLUSHALL as a step: one clear for each range of keys, and a delete for each
key that a clear cannot stand for.  ``core/gc/clears.py`` explains clears.

Rules: R57, steps; R65, clears.
"""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import OK, Reply
from twisted_kvs.core.gc.clears import KeyRange
from twisted_kvs.core.keys.databases import DATABASES, beginnings

UNFINISHED = 0
"""The reply of a flush that has only deleted a part of the keys, and must run again."""


def flush(keyspace: Keyspace, args: Args) -> Reply:
    """
    KVS.FLUSH everywhere may_stop: delete the keys that the access token allows, in all
    databases or in one.  Reserved keys (``core/keys/ownership.py``) stay.

    With ``may_stop`` it replies ``UNFINISHED`` before its memory exceeds the limit.
    """
    databases = range(DATABASES) if args.integer() else [args.database]
    may_stop, meter, token = args.integer(), keyspace.meter, keyspace.access.token
    beginning = token.prefix.encode() if token else b""
    rules, ranges = keyspace.current_rules(), []
    for database in databases:
        spared = rules.spared_prefixes(database)
        ranges += [KeyRange.of(one, spared) for one in beginnings(database, beginning)]
    for keys in ranges:
        for key in keyspace.left_by_clear(keys):
            if key not in rules.owned:
                keyspace.delete(key)
                if may_stop and 2 * meter.used_bytes > meter.memory.step_bytes:
                    return UNFINISHED
    for keys in ranges:
        keyspace.put_clear(keys)
    return OK
