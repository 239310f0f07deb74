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
from twisted_kvs.core.crdt.hyperloglog import HyperLogLog
from twisted_kvs.core.values import from_stored

_EMPTY_REGISTERS = bytes(hyperloglog.REGISTERS)
_HASHED_BYTES_PER_US = 16


def _open(keyspace: Keyspace, key: str) -> HyperLogLog | None:
    stored, cache = keyspace.get(key), keyspace.open_values
    if stored is None:
        return None
    keyspace.meter.charge_bytes(max(len(stored.value), hyperloglog.REGISTERS))
    if cache and (cached := cache.hyperloglog(stored.value)):
        return cached
    content = from_stored(stored.value)
    if not hyperloglog.has_header(content):
        raise RedisError("WRONGTYPE Key is not a valid HyperLogLog string value.")
    if (registers := hyperloglog.decode(content)) is None:
        raise RedisError("INVALIDOBJ Corrupted HLL object detected")
    return HyperLogLog(registers, stored.value)


def _union(keyspace: Keyspace, keys: list[str]) -> bytes:
    found = (_open(keyspace, key) for key in keys)
    return hyperloglog.union(one.registers for one in found if one)


def _store(keyspace: Keyspace, key: str, value: bytes) -> None:
    keyspace.draft(key, ValueKind.STRING).put({ONLY: value})
    keyspace.notify(key, "pfadd")


def pfadd(keyspace: Keyspace, args: Args) -> Reply:
    """PFADD: add elements to a HyperLogLog; return whether that has changed it."""
    key, elements = args.key(), args.rest()
    mean_bytes = sum(map(len, elements)) / max(len(elements), 1)
    hashed = args.meter.charging(elements, 1 + mean_bytes / _HASHED_BYTES_PER_US)
    before = _open(keyspace, key)
    after = (before or HyperLogLog(_EMPTY_REGISTERS)).plus(hashed, args.meter.each)
    if after is before:
        return 0
    _store(keyspace, key, after.value or hyperloglog.to_value(after.registers))
    if keyspace.open_values and before:
        keyspace.open_values.replace_hyperloglog(before, after)
    return 1


def pfcount(keyspace: Keyspace, args: Args) -> Reply:
    """PFCOUNT: estimate the number of different elements in some HyperLogLogs."""
    if len(keys := args.keys()) > 1:
        return HyperLogLog(_union(keyspace, keys)).estimate()
    if (opened := _open(keyspace, keys[0])) is None:
        return 0
    if keyspace.open_values:
        keyspace.open_values.keep_hyperloglog(opened)
    return opened.estimate()


def pfmerge(keyspace: Keyspace, args: Args) -> Reply:
    """PFMERGE: add the elements of other HyperLogLogs to the first one."""
    keys = args.keys()
    _store(keyspace, keys[0], hyperloglog.to_value(_union(keyspace, keys)))
    return OK
