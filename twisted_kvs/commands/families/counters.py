"""
The Redis commands that increment a counter or a hash field (PN-counter CRDTs).

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

from twisted_kvs.commands.args import INTEGERS, NO_INTEGER, Args, integer
from twisted_kvs.commands.floats import NO_FLOAT, fraction, rounded_sum
from twisted_kvs.commands.keyspace.keyspace import ItemsDraft, Keyspace
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.cluster.view import ID_STEP
from twisted_kvs.core.crdt.contents import ONLY, ValueKind
from twisted_kvs.core.values import from_stored


def _text(draft: ItemsDraft, name: bytes) -> bytes:
    content = draft.shown.get(name, b"0")
    return from_stored(content) if draft.kind.is_string else content


def _add(
    draft: ItemsDraft, name: bytes, amount: int, error: str, id_offset: int | None
) -> int:
    """:param id_offset: if given, round the sum up to an id of this node."""
    before = integer(_text(draft, name), error)
    total = before + amount
    if id_offset is not None:
        total += (id_offset - total) % ID_STEP
    if total not in INTEGERS:
        raise RedisError("ERR increment or decrement would overflow")
    draft.add(name, total - before)
    return total


def incr(keyspace: Keyspace, args: Args, *, sign: int) -> Reply:
    """INCR, DECR, INCRBY, DECRBY: change a counter by an integer, by default 1."""
    key, amount = args.key(), sign * (args.integer() if args else 1)
    if amount not in INTEGERS:
        raise RedisError("ERR decrement would overflow")
    offset = keyspace.access.id_offset(key) if amount > 0 else None
    draft = keyspace.draft(key, ValueKind.COUNTER)
    return _add(draft, ONLY, amount, NO_INTEGER, offset)


def hincrby(keyspace: Keyspace, args: Args) -> Reply:
    """HINCRBY: add an integer to a hash field, and return the sum."""
    key, name, amount = args.key(), args.take(), args.integer()
    offset = keyspace.access.id_offset(key) if amount > 0 else None
    draft = keyspace.edit_collection(key, ValueKind.HASH)
    return _add(draft, name, amount, "ERR hash value is not an integer", offset)


def incrbyfloat(keyspace: Keyspace, args: Args) -> Reply:
    """INCRBYFLOAT: add a decimal number to a counter, and return the sum."""
    draft = keyspace.draft(args.key(), ValueKind.COUNTER)
    before = fraction(_text(draft, ONLY), NO_FLOAT)
    draft.count(ONLY, rounded_sum(before, fraction(args.take())))
    return _sum_shown(args, draft, ONLY)


def hincrbyfloat(keyspace: Keyspace, args: Args) -> Reply:
    """HINCRBYFLOAT: add a decimal number to a hash field, and return the sum."""
    key, name, amount = args.key(), args.take(), fraction(args.take())
    if amount is None:
        raise RedisError("ERR value is NaN or Infinity")
    draft = keyspace.edit_collection(key, ValueKind.HASH)
    before = fraction(_text(draft, name), "ERR hash value is not a float")
    draft.count(name, rounded_sum(before, amount))
    return _sum_shown(args, draft, name)


def _sum_shown(args: Args, draft: ItemsDraft, name: bytes) -> bytes:
    text = draft.shown[name]
    # Charge by length: a sum may have thousands of digits.
    args.meter.charge(len(text) // 20)
    return text
