"""
The Redis commands for HyperLogLogs: strings whose concurrent changes merge.

Rule: R32, join.
"""

from __future__ import annotations

from twisted_kvs.commands.args import Args
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import OK, RedisError, Reply
from twisted_kvs.core.crdt import hyperloglog
from twisted_kvs.core.crdt.contents import ONLY, ValueKind
from twisted_kvs.core.values import from_stored

_EMPTY = bytes(hyperloglog.REGISTERS)
_HASHED_BYTES_PER_US = 16


def _registers(keyspace: Keyspace, key: str) -> bytes | None:
    stored = keyspace.get(key)
    if stored is None:
        return None
    keyspace.meter.charge_bytes(max(len(stored.value), hyperloglog.REGISTERS))
    content = from_stored(stored.value)
    if not hyperloglog.has_header(content):
        raise RedisError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    if (registers := hyperloglog.decode(content)) is None:
        raise RedisError("INVALIDOBJ Corrupted HLL object detected")
    return registers


def _union(keyspace: Keyspace, keys: list[str]) -> bytes:
    return hyperloglog.union(filter(None, (_registers(keyspace, key) for key in keys)))


def _store(keyspace: Keyspace, key: str, registers: bytes) -> None:
    draft = keyspace.draft(key, ValueKind.STRING)
    draft.put({ONLY: hyperloglog.to_value(registers)})


def pfadd(keyspace: Keyspace, args: Args) -> Reply:
    """PFADD: add elements to a HyperLogLog; return whether that has changed it."""
    key, elements = args.key(), args.rest()
    mean_bytes = sum(map(len, elements)) / max(len(elements), 1)
    hashed = args.meter.charging(elements, 1 + mean_bytes / _HASHED_BYTES_PER_US)
    before = _registers(keyspace, key)
    after = hyperloglog.add(before or _EMPTY, hashed, args.meter.each)
    if after != before:
        _store(keyspace, key, after)
    return int(after != before)


def pfcount(keyspace: Keyspace, args: Args) -> Reply:
    """PFCOUNT: estimate the number of different elements in some HyperLogLogs."""
    return hyperloglog.estimate(_union(keyspace, args.keys()))


def pfmerge(keyspace: Keyspace, args: Args) -> Reply:
    """PFMERGE: add the elements of other HyperLogLogs to the first one."""
    keys = args.keys()
    _store(keyspace, keys[0], _union(keyspace, keys))
    return OK
