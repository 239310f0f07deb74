"""The Redis commands for single members of a sorted set, such as ZADD and ZSCORE."""

from __future__ import annotations

import math
from collections.abc import Iterable
from decimal import Decimal

from twisted_kvs.core.crdt.contents import Items, ValueKind
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.crdt.numbers import spell_score

from .args import SYNTAX, Args
from .floats import score, scores, texts_of
from .keyspace import Keyspace
from .meter import ITEM_US
from .replies import RedisError, Reply

ZSET = ValueKind.ZSET
_FLAGS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})


def zadd(keyspace: Keyspace, args: Args) -> Reply:
    """ZADD: add members to a sorted set or change their scores, with all options."""
    key, words = args.key(), args.rest()
    at = next((at for at, w in enumerate(words) if w.upper() not in _FLAGS), len(words))
    flags, words = {word.upper() for word in words[:at]}, words[at:]
    _check(flags, words)
    if b"INCR" in flags:
        amount = score(words[0])
        keyspace.access.check_first_run()
        return _increment(keyspace.draft(key, ZSET), words[1], amount, flags)
    given = zip(words[1::2], scores(words[::2]), strict=True)
    draft = keyspace.draft(key, ZSET)
    args.meter.charge(ITEM_US * (len(words) // 2) * (2 if flags else 1))
    before = len(draft.state.items)
    written, changed = _allowed(draft, given, flags) if flags else (dict(given), 0)
    if written:
        keyspace.fill(draft, spelled(written))
    return changed if b"CH" in flags else len(draft.state.items) - before


def _allowed(
    draft: Draft, given: Iterable[tuple[bytes, float]], flags: set[bytes]
) -> tuple[dict[bytes, float], int]:
    """Apply NX, XX, GT and LT of ZADD; return the scores to write, and the CH count."""
    written: dict[bytes, float] = {}
    changed, items = 0, draft.state.items
    for name, new in given:
        old = written.get(name)
        if old is None and name in items:
            old = float(items[name])
        if _allows(flags, old, new):
            written[name] = new
            changed += new != old
    return written, changed


def spelled(members: dict[bytes, float]) -> Items:
    """Convert the scores of sorted-set members from floats to their stored text."""
    return dict(zip(members, texts_of(list(members.values())), strict=True))


def _check(flags: set[bytes], words: list[bytes]) -> None:
    if len(words) % 2 or not words:
        raise RedisError(SYNTAX)
    if {b"NX", b"XX"} <= flags:
        raise RedisError("ERR XX and NX options at the same time are not compatible")
    if len(flags & {b"NX", b"GT", b"LT"}) > 1:
        raise RedisError(
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        )
    if b"INCR" in flags and len(words) > 2:
        raise RedisError("ERR INCR option supports a single increment-element pair")


def _allows(flags: set[bytes], old: float | None, new: float) -> bool:
    if old is None:
        return b"XX" not in flags
    return not (
        b"NX" in flags
        or (b"GT" in flags and new <= old)
        or (b"LT" in flags and new >= old)
    )


def _increment(draft: Draft, name: bytes, amount: float, flags: set[bytes]) -> Reply:
    found = draft.state.items.get(name)
    old = None if found is None else float(found)
    new = amount if old is None else old + amount
    if not _allows(flags, old, new):
        return None
    if math.isnan(new):
        raise RedisError("ERR resulting score is not a number (NaN)")
    if math.isinf(new):
        draft.put({name: spell_score(new)})
    else:
        is_whole = new.is_integer() and abs(new) < 2**53
        draft.count(name, int(new) if is_whole else Decimal(repr(new)))
    return new


def zincrby(keyspace: Keyspace, args: Args) -> Reply:
    """ZINCRBY: add to the score of a sorted-set member, and return the new score."""
    key, amount, name = args.key(), score(args.take()), args.take()
    return _increment(keyspace.draft(key, ZSET), name, amount, set())


def zmscore(keyspace: Keyspace, args: Args) -> list[Reply]:
    """ZMSCORE: return the scores of several members of a sorted set."""
    items = keyspace.items(args.key(), ZSET)
    args.meter.charge(ITEM_US * len(args))
    return [float(items[name]) if name in items else None for name in args.rest()]


def zscore(keyspace: Keyspace, args: Args) -> Reply:
    """ZSCORE: return the score of a member of a sorted set."""
    return zmscore(keyspace, args)[0]


def zrank(keyspace: Keyspace, args: Args, *, reverse: bool) -> Reply:
    """ZRANK, ZREVRANK: return the rank of a member in a sorted set."""
    key, name = args.key(), args.take()
    items = keyspace.items(key, ZSET)
    if name not in items:
        return None
    place = keyspace.ranking(key).rank(name, float(items[name]))
    return len(items) - 1 - place if reverse else place
