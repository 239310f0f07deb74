"""The Redis commands for ranges of a sorted set: by rank, by score or by name."""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import TypeAlias

from twisted_kvs.commands.args import SYNTAX, Args, integer
from twisted_kvs.commands.floats import double, texts_of
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import ITEM_US
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped
from twisted_kvs.core.crdt.contents import Content
from twisted_kvs.core.crdt.ranking import (
    SCORE_BYTES,
    Ranking,
    above,
    names_in,
    scores_in,
    sort_key_of,
)
from twisted_kvs.core.keys.databases import database_and_name

from .items import PART_ITEMS, as_array
from .zsets import ZSET

_NO_BOUND = "ERR min or max is not a float"
Chooser: TypeAlias = Callable[[Args, Ranking], Sequence[int]]
"""A function that returns the ranks of the members in a range of a sorted set."""


class By(enum.Enum):
    """How the bounds of a sorted-set range are given: by rank, score or name."""

    RANK = b""
    SCORE = b"BYSCORE"
    NAME = b"BYLEX"


def _chooser(by: By, low: bytes, high: bytes, *, reverse: bool = False) -> Chooser:
    """
    Parse the bounds of a range, and return a function that selects its members.

    A reversed range by score or name has its upper bound first.
    """
    order = -1 if reverse else 1
    if by is By.RANK:
        ends = integer(low), integer(high)

        def by_rank(args: Args, ranking: Ranking) -> Sequence[int]:
            size = len(ranking)
            first, last = [at + size if at < 0 else at for at in ends]
            return range(size)[::order][max(first, 0) : max(last + 1, 0)]

        return by_rank
    low, high = (high, low) if reverse else (low, high)
    if by is By.SCORE:
        start, stop = _score_bound(low, upper=False), _score_bound(high, upper=True)
        return lambda _, ranks: range(ranks.rank(start), ranks.rank(stop))[::order]
    least, beyond = _name_bound(low, upper=False), _name_bound(high, upper=True)

    def by_name(args: Args, ranking: Ranking) -> Sequence[int]:
        if least is None or not (entries := ranking.entries):
            return range(0)
        if (score := entries[0][:SCORE_BYTES]) == entries[-1][:SCORE_BYTES]:
            end = len(ranking) if beyond is None else ranking.rank(score + beyond)
            return range(ranking.rank(score + least), end)[::order]
        # Check each name: names are in order only if all scores are equal.
        args.meter.charge(len(ranking) // 4)
        return [
            rank
            for rank, name in enumerate(names_in(entries))
            if least <= name and (beyond is None or name < beyond)
        ][::order]

    return by_name


def _score_bound(end: bytes, *, upper: bool) -> bytes:
    """Return the lowest sort key in a range; with ``upper``, the lowest after it."""
    score = double((end.removeprefix(b"(") or b"0").lstrip(), _NO_BOUND)
    return sort_key_of(b"", score) if end.startswith(b"(") == upper else above(score)


def _name_bound(end: bytes, *, upper: bool) -> bytes | None:
    """
    Return the lowest name in a range; with ``upper``, the lowest after it.

    None sorts after all names.
    """
    if end in {b"-", b"+"}:
        return b"" if end == b"-" else None
    if not end.startswith((b"(", b"[")):
        raise RedisError("ERR min or max not valid string range item")
    return end[1:] if end.startswith(b"(") == upper else end[1:] + b"\0"


def _entries(args: Args, ranking: Ranking, ranks: Sequence[int]) -> list[bytes]:
    args.meter.charge(ITEM_US * len(ranks))
    if isinstance(ranks, range):
        return ranking.at(ranks)
    return [ranking.entries[rank] for rank in ranks]


def _with_scores(args: Args, entries: list[bytes]) -> Shaped:
    flat = as_array(args, names_in(entries)) * 2
    flat[::2], flat[1::2] = flat[: len(entries)], scores_in(entries)
    args.meter.charge(ITEM_US * len(entries))
    return Shaped(Shape.PAIRS, flat)


def _select(
    keyspace: Keyspace, args: Args, by: By | None, *, reverse: bool, stores: bool
) -> tuple[list[bytes], bool]:
    """
    Parse and run a ZRANGE query.

    :param by: the kind of the bounds; None if options choose it and the order.
    :param reverse: whether the order is descending without the option REV.
    :returns: the sort keys in the range, and whether WITHSCORES was given.
    """
    key, low, high = args.key(), args.take(), args.take()
    scored, skip, count = False, 0, -1
    takes_rev = by is None
    while args:
        word = args.take().upper()
        if word == b"WITHSCORES" and not stores:
            scored = True
        elif word == b"LIMIT" and len(args) >= 2:
            skip, count = args.integer(), args.integer()
        elif word == b"REV" and takes_rev and not reverse:
            reverse = True
        elif word in {b"BYSCORE", b"BYLEX"} and by is None:
            by = By(word)
        else:
            raise RedisError(SYNTAX)
    by = by or By.RANK
    if by is By.RANK and count != -1:
        raise RedisError(
            f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or "
            "BYLEX"
        )
    if scored and by is By.NAME:
        raise RedisError(
            f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX"
        )
    choose = _chooser(by, low, high, reverse=reverse)
    ranking = keyspace.ranking(key)
    ranks = choose(args, ranking)
    if by is not By.RANK:
        ranks = [] if skip < 0 else ranks[skip:][: None if count < 0 else count]
    return _entries(args, ranking, ranks), scored


def zrange(
    keyspace: Keyspace, args: Args, *, by: By | None = None, reverse: bool = False
) -> Reply:
    """ZRANGE and its older variants: return the members of a sorted set in a range."""
    entries, scored = _select(keyspace, args, by, reverse=reverse, stores=False)
    return _with_scores(args, entries) if scored else as_array(args, names_in(entries))


def zrangestore(keyspace: Keyspace, args: Args) -> Reply:
    """ZRANGESTORE: store a range of a sorted set under another key."""
    target = args.key()
    entries, _ = _select(keyspace, args, None, reverse=False, stores=True)
    items = dict(zip(names_in(entries), texts_of(scores_in(entries)), strict=True))
    keyspace.replace(target, Content(ZSET, items))
    keyspace.notify(target, "zrangestore" if items else "del")
    return len(entries)


def zcount(keyspace: Keyspace, args: Args, *, by: By) -> Reply:
    """ZCOUNT, ZLEXCOUNT: return how many members of a sorted set are in a range."""
    key, choose = args.key(), _chooser(by, args.take(), args.take())
    return len(choose(args, keyspace.ranking(key)))


def zremrange(keyspace: Keyspace, args: Args, *, by: By) -> Reply:
    """ZREMRANGEBYRANK, -BYSCORE, -BYLEX: remove a range of a sorted set."""
    key, choose = args.key(), _chooser(by, args.take(), args.take())
    keyspace.edit_collection(key, ZSET)
    ranks = choose(args, ranking := keyspace.ranking(key))
    if len(ranks) == len(ranking) > PART_ITEMS:
        keyspace.clear(key, deletes=False)
    else:
        keyspace.remove(key, ZSET, names_in(_entries(args, ranking, ranks)))
    if ranks:
        keyspace.notify(key, args.name)
    return len(ranks)


def pop_members(
    keyspace: Keyspace, args: Args, key: str, count: int, order: int
) -> Shaped:
    """
    Remove the lowest (``order`` 1) or highest (-1) members; return them with scores.
    """
    keyspace.edit_collection(key, ZSET)
    ranking = keyspace.ranking(key)
    entries = _entries(args, ranking, range(len(ranking))[::order][:count])
    reply = _with_scores(args, entries)
    keyspace.remove(key, ZSET, names_in(entries))
    if entries:
        keyspace.notify(key, "zpopmin" if order > 0 else "zpopmax")
    return reply


def zpop(keyspace: Keyspace, args: Args, *, reverse: bool) -> Reply:
    """ZPOPMIN, ZPOPMAX: remove and return the lowest or highest members."""
    key, has_count = args.key(), bool(args)
    if len(args) > 1:
        raise RedisError(SYNTAX)
    count = args.count() if args else 1
    reply = pop_members(keyspace, args, key, count, -1 if reverse else 1)
    return reply if has_count else reply.items


def zmpop(keyspace: Keyspace, args: Args) -> Reply:
    """ZMPOP: pop members from the first of several sorted sets that is not empty."""
    keys, lowest, count = args.multi_pop((b"MIN", b"MAX"))
    for key in keys:
        if keyspace.has(key):
            flat = pop_members(keyspace, args, key, count, 1 if lowest else -1).items
            args.meter.charge(2 * ITEM_US * len(flat))  # Each member gets a list.
            _, name = database_and_name(key)
            return [name, [flat[at : at + 2] for at in range(0, len(flat), 2)]]
    return Shaped(Shape.MISSING, [])
