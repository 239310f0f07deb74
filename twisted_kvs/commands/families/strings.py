"""The Redis commands that read and write strings."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from twisted_kvs.commands.args import Args, wrong_count
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import KEY_US
from twisted_kvs.commands.node_state.step_context import KeyValue
from twisted_kvs.commands.replies import OK, RedisError, Reply
from twisted_kvs.core.messages.requests import StepKind
from twisted_kvs.core.values import from_stored

from .expiry import TIME_OPTIONS, TimeUnit, expiry_of, expiry_of_options, renew
from .keys import delete_key

_OF_SET = {b"NX": 0, b"XX": 0, b"IFEQ": 1}, {b"GET": 0}, {**TIME_OPTIONS, b"KEEPTTL": 0}
_READING_OPTIONS = frozenset({b"NX", b"XX", b"IFEQ", b"GET", b"KEEPTTL"})
_GETEX_OPTIONS = {**TIME_OPTIONS, b"PERSIST": 0}


def _shown(args: Args, stored: KeyValue | None) -> bytes | None:
    if stored is None:
        return None
    args.meter.charge_bytes(len(stored.value))
    return from_stored(stored.value)


def get(keyspace: Keyspace, args: Args) -> Reply:
    """GET: return the string value of a key."""
    return _shown(args, keyspace.get(args.key()))


def mget(keyspace: Keyspace, args: Args) -> Reply:
    """MGET: return the string values of several keys; nil for other types."""
    keys = keyspace.prefetching(args.keys())
    return [_shown(args, _string(keyspace, key)) for key in keys]


def _string(keyspace: Keyspace, key: str) -> KeyValue | None:
    kind = keyspace.kind(key)
    return keyspace.get(key) if kind is not None and kind.is_string else None


def set_(keyspace: Keyspace, args: Args) -> Reply:
    """SET: write a string, with the options NX, XX, IFEQ, GET, KEEPTTL and a TTL."""
    key, value = args.key(), args.value(keyspace.converted)
    options = args.options(*_OF_SET)
    expires = expiry_of_options(keyspace, args, options)
    has_get, keep_ttl = b"GET" in options, b"KEEPTTL" in options
    before = keyspace.get(key) if has_get else None
    if b"NX" in options or b"XX" in options:
        must_exist = b"XX" in options
        if keyspace.has(key) != must_exist:
            return _shown(args, before) if has_get else None
    if b"IFEQ" in options and [_shown(args, keyspace.get(key))] != options[b"IFEQ"]:
        return _shown(args, before)
    if 0 < expires <= keyspace.wall_us:
        delete_key(keyspace, key)
    elif keep_ttl:
        keyspace.put(key, value, keyspace.expiry(key) or 0)
        keyspace.notify(key, "set")
    else:
        _put(keyspace, key, value, expires)
    return _shown(args, before) if has_get else OK


def _put(keyspace: Keyspace, key: str, value: bytes, expires: int = 0) -> None:
    keyspace.put(key, value, expires)
    keyspace.notify(key, "set")
    if expires:
        keyspace.notify(key, "expire")


def needs_of_set(words: Sequence[bytes]) -> StepKind:
    """
    Return whether a SET writes whatever the key holds, or is a conditional write that
    the primary must decide.
    """
    is_blind = _READING_OPTIONS.isdisjoint(map(bytes.upper, words[2:]))
    return StepKind.WRITES if is_blind else StepKind.DECISION


def setex(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """SETEX, PSETEX: write a string with a TTL."""
    key, expires = args.key(), expiry_of(keyspace, args, args.take(), unit)
    _put(keyspace, key, args.value(keyspace.converted), expires)
    return OK


def getset(keyspace: Keyspace, args: Args) -> Reply:
    """GETSET: write a string, and return the previous value."""
    key, value = args.key(), args.value(keyspace.converted)
    before = keyspace.get(key)
    _put(keyspace, key, value)
    return _shown(args, before)


def getdel(keyspace: Keyspace, args: Args) -> Reply:
    """GETDEL: delete a key, and return its string value."""
    key = args.key()
    stored = keyspace.get(key)
    delete_key(keyspace, key)
    return _shown(args, stored)


def delifeq(keyspace: Keyspace, args: Args) -> Reply:
    """DELIFEQ: delete a key if it has a certain string value."""
    key, expected = args.key(), args.take()
    is_equal = _shown(args, keyspace.get(key)) == expected
    return int(is_equal and delete_key(keyspace, key))


def getex(keyspace: Keyspace, args: Args) -> Reply:
    """GETEX: return a string value, and set or remove its TTL."""
    key, options = args.key(), args.options(_GETEX_OPTIONS)
    stored = keyspace.get(key)
    if stored is not None and options:
        expires = expiry_of_options(keyspace, args, options)
        if expires or stored.expires:
            renew(keyspace, key, expires or None)
    elif options:
        # As in Redis, an invalid time is no error if the key has no value.
        with suppress(RedisError):
            if 0 < expiry_of_options(keyspace, args, options) <= keyspace.wall_us:
                keyspace.delete(key)
    return _shown(args, stored)


def _pairs(keyspace: Keyspace, args: Args) -> list[tuple[str, bytes]]:
    if len(args) % 2:
        raise wrong_count(args.name)
    converted = keyspace.converted
    pairs = [(args.key(), args.value(converted)) for _ in range(len(args) // 2)]
    # Each repeat of a key is written for its event, but has no lookup to charge it.
    args.meter.charge_overhead(KEY_US * (len(pairs) - len(dict(pairs))))
    return pairs


def mset(keyspace: Keyspace, args: Args) -> Reply:
    """MSET: write the string values of several keys."""
    pairs = _pairs(keyspace, args)
    keys = keyspace.prefetching([key for key, _ in pairs])
    for key, (_, value) in zip(keys, args.meter.each(pairs), strict=True):
        _put(keyspace, key, value)
    return OK


def msetnx(keyspace: Keyspace, args: Args) -> Reply:
    """MSETNX, SETNX: write string values only if none of the keys exists."""
    pairs = _pairs(keyspace, args)
    if any(map(keyspace.has, keyspace.prefetching(list(dict(pairs))))):
        return 0
    for key, value in args.meter.each(pairs):
        _put(keyspace, key, value)
    return 1
