"""The Redis commands for unions, intersections and differences of (sorted) sets."""

from __future__ import annotations

import enum
import math
import operator
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import TypeAlias, cast

from twisted_kvs.commands.args import NO_INTEGER, SYNTAX, Args, not_negative
from twisted_kvs.commands.floats import score
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.keyspace.pages import PagedItems
from twisted_kvs.commands.meter import ITEM_US
from twisted_kvs.commands.replies import RedisError, Reply, Shape, Shaped
from twisted_kvs.core.crdt.contents import Content, Items
from twisted_kvs.core.crdt.numbers import parse_scores
from twisted_kvs.core.crdt.ranking import by_score

from .items import as_array
from .sets import SET, members
from .zsets import ZSET, score_texts

_AGGREGATES: dict[bytes, Callable[[float, float], float]] = {
    b"SUM": operator.add,
    # Twice as fast as ``min`` and ``max``.
    b"MIN": lambda old, new: new if new < old else old,
    b"MAX": lambda old, new: new if new > old else old,
}
_NEGATIVE_LIMIT = "ERR LIMIT can't be negative"
_LOOKUP_FACTOR = 10
"""Looking up one name in a large collection costs as much as reading this many names in
order."""
_SOURCE_US = 2
_Source: TypeAlias = Mapping[bytes, bytes]


class Combination(enum.Enum):
    """The set operation of a command."""

    UNION = enum.auto()
    INTER = enum.auto()
    DIFF = enum.auto()


def _all_items(source: _Source) -> Items:
    return source.read_all() if isinstance(source, PagedItems) else cast(Items, source)


def _size(args: Args, source: _Source) -> int:
    args.meter.charge(_SOURCE_US)
    return len(source)


def _items_named(args: Args, source: _Source, names: Collection[bytes]) -> Items:
    """Return the items of a source that have the given names, and maybe others."""
    if not isinstance(source, PagedItems) or _LOOKUP_FACTOR * len(names) > len(source):
        return _all_items(source)
    args.meter.charge(ITEM_US * len(names))
    return {name: source[name] for name in names if name in source}


def _combine(args: Args, how: Combination, sources: Sequence[_Source]) -> list[bytes]:
    if how is Combination.UNION:
        union: Items = {}
        for items in map(_all_items, args.meter.each(sources)):
            args.meter.charge(len(items) // 8)
            union.update(items)
        return list(union)
    in_both = how is Combination.INTER
    first, *others = sorted(sources, key=partial(_size, args)) if in_both else sources
    names = list(_all_items(first))
    for source in args.meter.each(others):
        items = _items_named(args, source, names)
        args.meter.charge(len(names) // 8)
        names = [name for name in names if (name in items) is in_both]
    return names


def _sets(keyspace: Keyspace, keys: list[str]) -> list[_Source]:
    return [keyspace.items(key, SET) for key in keyspace.meter.each(keys)]


def combine_sets(keyspace: Keyspace, args: Args, *, how: Combination) -> Reply:
    """SUNION, SINTER, SDIFF: return the union, intersection or difference of sets."""
    return members(args, _combine(args, how, _sets(keyspace, args.keys())))


def store_sets(keyspace: Keyspace, args: Args, *, how: Combination) -> Reply:
    """SUNIONSTORE, SINTERSTORE, SDIFFSTORE: store the result of a set operation."""
    target, sources = args.key(), _sets(keyspace, args.keys())
    names = _combine(args, how, sources)
    keyspace.replace(target, Content(SET, dict.fromkeys(names, b"")))
    keyspace.notify(target, args.name if names else "del")
    return len(names)


def _limit(args: Args) -> float:
    options = args.options({b"LIMIT": 1}, checks={b"LIMIT": _limit_of})
    return _limit_of(*options.get(b"LIMIT", [b"0"]))


def _limit_of(raw: bytes) -> float:
    return not_negative(raw, _NEGATIVE_LIMIT, malformed=_NEGATIVE_LIMIT) or math.inf


def sintercard(keyspace: Keyspace, args: Args) -> Reply:
    """SINTERCARD: return the size of the intersection of sets."""
    keys = args.counted_keys(
        few="ERR numkeys should be greater than 0",
        many="ERR Number of keys can't be greater than number of args",
    )
    limit, sources = _limit(args), _sets(keyspace, keys)
    return int(min(len(_combine(args, Combination.INTER, sources)), limit))


def _sources(keyspace: Keyspace, args: Args) -> list[_Source]:
    """Return the inputs of ZUNION, ZINTER or ZDIFF; a plain set has no scores."""
    few = f"ERR at least 1 input key is needed for '{args.name}' command"
    keys = args.counted_keys(few=few, many=SYNTAX, other=NO_INTEGER)
    return [
        keyspace.items(key, SET if keyspace.kind(key) is SET else ZSET)
        for key in args.meter.each(keys)
    ]


def zintercard(keyspace: Keyspace, args: Args) -> Reply:
    """ZINTERCARD: return the size of the intersection of sorted sets."""
    sources = _sources(keyspace, args)
    limit = _limit(args)
    return int(min(len(_combine(args, Combination.INTER, sources)), limit))


def _scored(
    keyspace: Keyspace, args: Args, how: Combination, *, stores: bool
) -> tuple[dict[bytes, float], bool]:
    """Compute ZUNION, ZINTER or ZDIFF; also return whether WITHSCORES was given."""
    sources, has_weights = _sources(keyspace, args), how is not Combination.DIFF
    weights, aggregate, with_scores = [1.0] * len(sources), _AGGREGATES[b"SUM"], False
    while args:
        word = args.take().upper()
        if word == b"WEIGHTS" and has_weights and len(args) >= len(sources):
            error = "ERR weight value is not a float"
            weights = [score(args.take(), error) for _ in sources]
        elif word == b"AGGREGATE" and has_weights and args:
            if (name := args.take().upper()) not in _AGGREGATES:
                raise RedisError(SYNTAX)
            aggregate = _AGGREGATES[name]
        elif word == b"WITHSCORES" and not stores:
            with_scores = True
        else:
            raise RedisError(SYNTAX)
    if not has_weights:
        names = _combine(args, how, sources)
        args.meter.charge(len(names) // 4)
        remaining = {name: sources[0][name] for name in names}
        return dict(_weighted(remaining, 1.0, nan=0.0)), with_scores
    # Take the smallest source first, as Redis does: the order changes the last digits
    # of a sum.
    pairs = zip(sources, weights, strict=True)
    weighted = sorted(pairs, key=lambda pair: _size(args, pair[0]))
    first, weight = weighted[0]
    args.meter.charge(len(first) * 2 // 3)
    scores = dict(_weighted(_all_items(first), weight, nan=0.0))
    for other, weight in weighted[1:]:
        is_union = how is Combination.UNION
        source = _all_items(other) if is_union else _items_named(args, other, scores)
        args.meter.charge(_SOURCE_US + len(source) * 2 // 3 + len(scores) // 64)
        if is_union:
            for name, new in _weighted(source, weight, nan=0.0):
                old = scores.get(name)
                scores[name] = new if old is None else aggregate(old, new)
        else:
            scores = {
                name: aggregate(old, new)
                for name, new in _weighted(source, weight, nan=math.nan)
                if (old := scores.get(name)) is not None
            }
        scores = _without_nan(scores)
    return scores, with_scores


def _weighted(
    source: Items, weight: float, *, nan: float
) -> Iterator[tuple[bytes, float]]:
    """
    Return the members of a sorted set or a set, with their scores times a weight.

    :param nan: the score that replaces NaN, which is infinity times 0.
    """
    numbers = parse_scores([text or b"1" for text in source.values()])
    if weight != 1:
        numbers = [number * weight for number in numbers]
    if not weight or math.isinf(weight):
        numbers = [nan if math.isnan(number) else number for number in numbers]
    return zip(source, numbers, strict=True)


def _without_nan(scores: dict[bytes, float]) -> dict[bytes, float]:
    """Replace NaN scores, such as infinity minus infinity, by 0, as Redis does."""
    if not math.isnan(sum(scores.values())):
        return scores
    return {name: 0.0 if math.isnan(one) else one for name, one in scores.items()}


def combine_zsets(keyspace: Keyspace, args: Args, *, how: Combination) -> Reply:
    """ZUNION, ZINTER, ZDIFF: return the result of a set operation on sorted sets."""
    scores, with_scores = _scored(keyspace, args, how, stores=False)
    args.meter.charge(ITEM_US * len(scores) * (1 + with_scores))
    names = by_score(scores, scores.values())
    flat = as_array(args, names)
    if not with_scores:
        return flat
    flat *= 2
    flat[::2], flat[1::2] = names, map(scores.__getitem__, names)
    return Shaped(Shape.PAIRS, flat)


def store_zsets(keyspace: Keyspace, args: Args, *, how: Combination) -> Reply:
    """ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE: store the resulting sorted set."""
    target = args.key()
    scores, _ = _scored(keyspace, args, how, stores=True)
    args.meter.charge(ITEM_US * len(scores))
    keyspace.replace(target, Content(ZSET, score_texts(scores)))
    keyspace.notify(target, args.name if scores else "del")
    return len(scores)
