"""The Redis commands for ranges of a sorted set: by rank, by score or by name."""

from __future__ import annotations

import enum
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress
from operator import and_, ge, gt, le, lt
from typing import Any, TypeAlias

from twisted_kvs.core.crdt.contents import Content, Items
from twisted_kvs.core.crdt.ranking import Ranking
from twisted_kvs.core.databases import database_and_name

from .args import SYNTAX, Args, integer
from .floats import double
from .items import listed, with_contents
from .keyspace import Keyspace
from .meter import ITEM_US
from .replies import RedisError, Reply, Shape, Shaped
from .zsets import ZSET

_NO_BOUND = "ERR min or max is not a float"
Chooser: TypeAlias = Callable[[Args, Ranking], Sequence[int]]
"""A function that returns the ranks of the members in a range of a sorted set."""
Test: TypeAlias = Callable[[Any], bool]
"""A predicate for one bound of a range: whether a score or a name is inside it."""


class By(enum.Enum):
    """How the bounds of a sorted-set range are given: by rank, score or name."""

    PLACE = b""
    SCORE = b"BYSCORE"
    NAME = b"BYLEX"


def _chooser(by: By, low: bytes, high: bytes, *, reverse: bool = False) -> Chooser:
    """
    Parse the bounds of a range, and return a function that selects its members.

    A reversed range by score or name has its upper bound first.
    """
    order = -1 if reverse else 1
    if by is By.PLACE:
        ends = integer(low), integer(high)

        def by_place(args: Args, ranking: Ranking) -> Sequence[int]:
            size = len(ranking.names)
            first, last = [at + size if at < 0 else at for at in ends]
            return range(size)[::order][max(first, 0) : max(last + 1, 0)]

        return by_place
    low, high = (high, low) if reverse else (low, high)
    bound = _score_bound if by is By.SCORE else _name_bound
    above, below = bound(low, upper=False), bound(high, upper=True)

    def between(args: Args, ranking: Ranking) -> Sequence[int]:
        keys: list[Any] = ranking.scores if by is By.SCORE else ranking.names
        if by is By.NAME and ranking.scores[:1] != ranking.scores[-1:]:
            # The names are sorted only if all scores are equal.
            args.meter.charge(len(keys) // 8)
            inside = map(and_, map(above, keys), map(below, keys))
            return list(compress(range(len(keys)), inside))[::order]
        end = bisect_left(keys, True, key=lambda key: not below(key))
        return range(bisect_left(keys, True, key=above), end)[::order]

    return between


def _test(end: bytes, bound: float | bytes, *, upper: bool) -> Test:
    if end.startswith(b"("):
        return partial(gt if upper else lt, bound)
    return partial(ge if upper else le, bound)


def _score_bound(end: bytes, *, upper: bool) -> Test:
    bound = double((end.removeprefix(b"(") or b"0").lstrip(), _NO_BOUND)
    return _test(end, bound, upper=upper)


def _name_bound(end: bytes, *, upper: bool) -> Test:
    if end in {b"-", b"+"}:
        is_open = (end == b"+") == upper
        return lambda name: is_open
    if not end.startswith((b"(", b"[")):
        raise RedisError("ERR min or max not valid string range item")
    return _test(end, end[1:], upper=upper)


def _select(
    keyspace: Keyspace, args: Args, by: By | None, reverse: bool | None, *, stores: bool
) -> tuple[Items, list[bytes], bool]:
    """
    Parse and run a ZRANGE query.

    :param by: the kind of the bounds; None if an option may choose it.
    :param reverse: whether the order is descending; None if REV may choose it.
    :returns: the sorted set, its members in the range, and whether WITHSCORES was
        given.
    """
    key, low, high = args.key(), args.take(), args.take()
    scored, skip, count = False, 0, -1
    while args:
        word = args.take().upper()
        if word == b"WITHSCORES" and not stores:
            scored = True
        elif word == b"LIMIT" and len(args) >= 2:
            skip, count = args.integer(), args.integer()
        elif word == b"REV" and reverse is None:
            reverse = True
        elif word in {b"BYSCORE", b"BYLEX"} and by is None:
            by = By(word)
        else:
            raise RedisError(SYNTAX)
    by = by or By.PLACE
    if by is By.PLACE and count != -1:
        raise RedisError(
            f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or "
            "BYLEX"
        )
    if scored and by is By.NAME:
        raise RedisError(
            f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX"
        )
    choose = _chooser(by, low, high, reverse=bool(reverse))
    ranking = keyspace.ranking(key)
    ranks = choose(args, ranking)
    if by is not By.PLACE:
        ranks = [] if skip < 0 else ranks[skip:][: None if count < 0 else count]
    return keyspace.items(key, ZSET), [ranking.names[at] for at in ranks], scored


def zrange(
    keyspace: Keyspace, args: Args, *, by: By | None = None, reverse: bool | None = None
) -> Reply:
    """ZRANGE and its older variants: return the members of a sorted set in a range."""
    items, names, scored = _select(keyspace, args, by, reverse, stores=False)
    return with_contents(args, items, names, ZSET) if scored else listed(args, names)


def zrangestore(keyspace: Keyspace, args: Args) -> Reply:
    """ZRANGESTORE: store a range of a sorted set under another key."""
    target = args.key()
    items, names, _ = _select(keyspace, args, None, None, stores=True)
    kept = {name: items[name] for name in names}
    keyspace.replace(target, Content(ZSET, kept))
    return len(names)


def zcount(keyspace: Keyspace, args: Args, *, by: By) -> Reply:
    """ZCOUNT, ZLEXCOUNT: return how many members of a sorted set are in a range."""
    key, choose = args.key(), _chooser(by, args.take(), args.take())
    return len(choose(args, keyspace.ranking(key)))


def zremrange(keyspace: Keyspace, args: Args, *, by: By) -> Reply:
    """ZREMRANGEBYRANK, -BYSCORE, -BYLEX: remove a range of a sorted set."""
    key, choose = args.key(), _chooser(by, args.take(), args.take())
    draft = keyspace.draft(key, ZSET)
    ranking = keyspace.ranking(key)
    names = [ranking.names[at] for at in choose(args, ranking)]
    args.meter.charge(ITEM_US * len(names))
    draft.remove(names)
    return len(names)


def pop_members(
    keyspace: Keyspace, args: Args, key: str, count: int, order: int
) -> Shaped:
    """
    Remove the lowest (``order`` 1) or highest (-1) members; return them with scores.
    """
    draft = keyspace.draft(key, ZSET)
    ranked = keyspace.ranking(key).names
    names = [ranked[at] for at in range(len(ranked))[::order][:count]]
    reply = with_contents(args, draft.state.items, names, ZSET)
    args.meter.charge(len(names) // 4)
    draft.remove(names)
    return reply


def zpop(keyspace: Keyspace, args: Args, *, reverse: bool) -> Reply:
    """ZPOPMIN, ZPOPMAX: remove and return the lowest or highest members."""
    key, counted = args.key(), bool(args)
    if len(args) > 1:
        raise RedisError(SYNTAX)
    reply = pop_members(
        keyspace, args, key, args.count() if args else 1, -1 if reverse else 1
    )
    return reply if counted else reply.items


def zmpop(keyspace: Keyspace, args: Args) -> Reply:
    """ZMPOP: pop members from the first of several sorted sets that is not empty."""
    keys, lowest, count = args.multi_pop((b"MIN", b"MAX"))
    for key in keys:
        if keyspace.has(key):
            size = len(keyspace.draft(key, ZSET).state.items)
            # Each member gets a list.
            args.meter.charge(4 * ITEM_US * min(count, size))
            flat = pop_members(keyspace, args, key, count, 1 if lowest else -1).items
            return [
                database_and_name(key)[1],
                [flat[at : at + 2] for at in range(0, len(flat), 2)],
            ]
    return Shaped(Shape.MISSING, [])
