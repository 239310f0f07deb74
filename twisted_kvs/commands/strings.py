"""The commands that read and write strings."""

from __future__ import annotations

from collections.abc import Sequence

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.messages.requests import Needs
from twisted_kvs.core.values import from_stored

from .args import Args, wrong_count
from .expiry import TIME_OPTIONS, TimeUnit, due, due_of, renew
from .keyspace import Held, Keyspace
from .refusals import PARTS
from .replies import OK, Reply

_OF_SET = {b"NX": 0, b"XX": 0}, {b"GET": 0}, {**TIME_OPTIONS, b"KEEPTTL": 0}
_DEPENDENT = frozenset({b"NX", b"XX", b"GET", b"KEEPTTL"})
_OF_GETEX = {**TIME_OPTIONS, b"PERSIST": 0}


def _shown(args: Args, held: Held | None) -> bytes | None:
    if held is None:
        return None
    args.quota.spend(len(held.value))
    return from_stored(held.value)


def get(keyspace: Keyspace, args: Args) -> Reply:
    """Return a value."""
    return _shown(args, keyspace.get(args.key()))


def mget(keyspace: Keyspace, args: Args) -> Reply:
    """Return several values."""
    keys = args.keys()
    return [_shown(args, _string(keyspace, key)) for key in keys]


def _string(keyspace: Keyspace, key: str) -> Held | None:
    kind = keyspace.kind(key)
    return keyspace.get(key) if kind is not None and kind.is_string else None


def strlen(keyspace: Keyspace, args: Args) -> Reply:
    """Return the length of a value."""
    return len(_shown(args, keyspace.get(args.key())) or b"")


def getrange(keyspace: Keyspace, args: Args) -> Reply:
    """Return a part of a value; negative places count from its end."""
    key, first, last = args.key(), args.integer(), args.integer()
    content = _shown(args, keyspace.get(key)) or b""
    if last < first < 0:
        return b""
    first, last = (max(at + len(content), 0) if at < 0 else at for at in (first, last))
    return content[first : last + 1]


def set_(keyspace: Keyspace, args: Args) -> Reply:
    """Write a value, maybe on a condition."""
    key, value, options = args.key(), args.value(), args.options(*_OF_SET)
    expires = due_of(keyspace, args, options)
    gets, keeps = b"GET" in options, b"KEEPTTL" in options
    before = keyspace.get(key) if gets else None
    if b"NX" in options or b"XX" in options:
        wanted = b"XX" in options
        if keyspace.has(key) != wanted:
            return _shown(args, before) if gets else None
    if 0 < expires <= keyspace.wall_us:
        keyspace.delete(key)
    else:
        keyspace.put(key, value, (keyspace.expiry(key) or 0) if keeps else expires)
    return _shown(args, before) if gets else OK


def needs_of_set(words: Sequence[bytes]) -> Needs:
    """Return what a SET with these arguments needs."""
    blind = _DEPENDENT.isdisjoint(map(bytes.upper, words[2:]))
    return Needs.WRITES if blind else Needs.DECISION


def setex(keyspace: Keyspace, args: Args, *, unit: TimeUnit) -> Reply:
    """Write a value that expires."""
    key, expires = args.key(), due(keyspace, args, args.take(), unit)
    keyspace.put(key, args.value(), expires)
    return OK


def getset(keyspace: Keyspace, args: Args) -> Reply:
    """Write a value, and return the one before."""
    key, value = args.key(), args.value()
    before = keyspace.get(key)
    keyspace.put(key, value)
    return _shown(args, before)


def append(keyspace: Keyspace, args: Args) -> Reply:
    """Append nothing, which creates a missing key: Spring Session does that."""
    key, empty = args.key(), args.value()
    if from_stored(empty):
        # No RedisError: the rest of a transaction or script must not be written.
        raise BadRequest(f"APPEND is not supported: {PARTS}")
    held = keyspace.get(key)
    if held is None:
        keyspace.put(key, empty)
    return len(_shown(args, held) or b"")


def getdel(keyspace: Keyspace, args: Args) -> Reply:
    """Delete a key, and return its value."""
    key = args.key()
    held = keyspace.get(key)
    if held is not None:
        keyspace.delete(key)
    return _shown(args, held)


def getex(keyspace: Keyspace, args: Args) -> Reply:
    """Return a value, and change when it expires."""
    key, options = args.key(), args.options(_OF_GETEX)
    held = keyspace.get(key)
    if held is not None and options:
        expires = due_of(keyspace, args, options)
        if expires or held.expires:
            renew(keyspace, key, expires or None)
    return _shown(args, held)


def _pairs(args: Args) -> dict[str, bytes]:
    if len(args) % 2:
        raise wrong_count(args.name)
    return {args.key(): args.value() for _ in range(len(args) // 2)}


def mset(keyspace: Keyspace, args: Args) -> Reply:
    """Write several values."""
    for key, value in _pairs(args).items():
        keyspace.put(key, value)
    return OK


def msetnx(keyspace: Keyspace, args: Args) -> Reply:
    """Write values if none of their keys has one."""
    pairs = _pairs(args)
    if any(keyspace.has(key) for key in pairs):
        return 0
    for key, value in pairs.items():
        keyspace.put(key, value)
    return 1
