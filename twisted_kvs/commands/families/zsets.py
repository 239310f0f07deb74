"""The Redis commands for single members of a sorted set, such as ZADD and ZSCORE."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from decimal import Decimal
from itertools import takewhile

from twisted_kvs.commands.args import SYNTAX, Args, wrong_count
from twisted_kvs.commands.floats import score, scores, texts_of
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.keyspace.pages import PagedItems
from twisted_kvs.commands.meter import ITEM_US
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped
from twisted_kvs.core.crdt.contents import Items, ValueKind
from twisted_kvs.core.crdt.numbers import spell_score
from twisted_kvs.core.crdt.ranking import scores_in, sort_key_of

ZSET = ValueKind.ZSET
_FLAGS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})


def zadd(keyspace: Keyspace, args: Args) -> Reply:
    """ZADD: add members to a sorted set or change their scores, with all options."""
    key, words = args.key(), args.rest()
    in_upper_case = map(bytes.upper, args.meter.each(words))
    options = list(takewhile(_FLAGS.__contains__, in_upper_case))
    flags, words = set(options), words[len(options) :]
    _check_flags(flags, words)
    if b"INCR" in flags:
        amount = score(words[0])
        keyspace.access.check_first_run()
        return _increment(keyspace, key, words[1], amount, flags)
    given = zip(words[1::2], scores(words[::2], args.meter), strict=True)
    items = keyspace.edit_collection(key, ZSET).shown
    args.meter.charge(ITEM_US * (len(words) // 2) * (2 if flags else 1))
    compares = flags or keyspace.notices is not None
    written, changed = _allowed(items, given, flags) if compares else (dict(given), 0)
    limit = args.value_bytes_max
    added = keyspace.put_items(key, ZSET, score_texts(written), limit) if written else 0
    if changed:
        keyspace.notify(key, "zadd")
    return changed if b"CH" in flags else added


def _allowed(
    items: Mapping[bytes, bytes],
    given: Iterable[tuple[bytes, float]],
    flags: set[bytes],
) -> tuple[dict[bytes, float], int]:
    """Apply NX, XX, GT and LT of ZADD; return the scores to write, and the CH count."""
    written: dict[bytes, float] = {}
    changed = 0
    for name, new in given:
        old = written.get(name)
        if old is None and name in items:
            old = float(items[name])
        if _allows(flags, old, new):
            written[name] = new
            changed += new != old
    return written, changed


def score_texts(members: dict[bytes, float]) -> Items:
    """Convert the scores of sorted-set members from floats to their stored text."""
    return dict(zip(members, texts_of(list(members.values())), strict=True))


def _check_flags(flags: set[bytes], words: list[bytes]) -> None:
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


def _increment(
    keyspace: Keyspace, key: str, name: bytes, amount: float, flags: set[bytes]
) -> Reply:
    draft = keyspace.edit_collection(key, ZSET)
    text = draft.shown.get(name)
    old = None if text is None else float(text)
    new = amount if old is None else old + amount
    if not _allows(flags, old, new):
        return None
    if math.isnan(new):
        raise RedisError("ERR resulting score is not a number (NaN)")
    if math.isinf(new):
        draft.put({name: spell_score(new)})
    else:
        is_integer = new.is_integer() and abs(new) < 2**53
        draft.count(name, int(new) if is_integer else Decimal(repr(new)))
    if new != old:
        keyspace.notify(key, "zincr")
    return new


def zincrby(keyspace: Keyspace, args: Args) -> Reply:
    """ZINCRBY: add to the score of a sorted-set member, and return the new score."""
    key, amount, name = args.key(), score(args.take()), args.take()
    return _increment(keyspace, key, name, amount, set())


def zmscore(keyspace: Keyspace, args: Args) -> list[Reply]:
    """ZMSCORE: return the scores of several members of a sorted set."""
    items = keyspace.items(args.key(), ZSET)
    args.meter.charge(ITEM_US * len(args))
    return [text and float(text) for text in map(items.get, args.rest())]


def zscore(keyspace: Keyspace, args: Args) -> Reply:
    """ZSCORE: return the score of a member of a sorted set."""
    text = keyspace.item(args.key(), ZSET, args.take())
    return text and float(text)


def zrank(keyspace: Keyspace, args: Args, *, reverse: bool) -> Reply:
    """ZRANK, ZREVRANK: return the rank of a member in a sorted set."""
    key, name = args.key(), args.take()
    if len(args) > 1:
        raise wrong_count(args.name)
    with_score = bool(args.options({b"WITHSCORE": 0}))
    items = keyspace.items(key, ZSET)
    if isinstance(items, PagedItems):
        # Ask the collection's summary, which is in memory.  The page with the member
        # would most likely have to be loaded.
        sort_key = items.summary(ranked=True).sort_key(name)
    else:
        sort_key = sort_key_of(name, float(items[name])) if name in items else None
    if sort_key is None:
        return Shaped(Shape.MISSING, []) if with_score else None
    ranking = keyspace.ranking(key)
    ascending = ranking.rank(sort_key)
    rank = len(ranking) - 1 - ascending if reverse else ascending
    return [rank, *scores_in([sort_key])] if with_score else rank
