"""The Redis commands that hashes, sets and sorted sets have in common."""

from __future__ import annotations

from collections.abc import Collection
from itertools import filterfalse
from typing import cast

from twisted_kvs.core.crdt.contents import Items, ValueKind
from twisted_kvs.core.crdt.draft import ITEMS_MAX

from .args import INTEGERS, SYNTAX, Args, cursor_of, scan_count
from .floats import doubles
from .globs import PATTERN_BYTES_MAX, matcher
from .keyspace import Keyspace
from .meter import ITEM_US
from .replies import RedisError, Reply, Shape, Shaped, score_text

_OUT_OF_RANGE = "ERR value is out of range"
_COMPARED_PER_US = 400
"""Comparisons of bytes in a microsecond.  At worst, each byte of a pattern is compared
with each byte of a name."""
_COMPILED_US = 10
"""The cost of compiling one byte of a pattern."""


def listed(args: Args, texts: Collection[bytes]) -> list[Reply]:
    """Return byte strings as an array reply, and charge them to the meter."""
    args.meter.charge(ITEM_US * len(texts))
    args.meter.charge_bytes(sum(map(len, texts)))
    return list(texts)


def with_contents(
    args: Args, items: Items, names: list[bytes], kind: ValueKind
) -> Shaped:
    """Return a reply that pairs hash fields with values, or members with scores."""
    flat = listed(args, names) * 2
    contents = [items[name] for name in names]
    flat[::2] = names
    if kind is ValueKind.ZSET:
        args.meter.charge(ITEM_US * len(names))
        flat[1::2] = doubles(contents)
    else:
        flat[1::2] = listed(args, contents)
    return Shaped(Shape.PAIRS, flat)


def size(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """HLEN, SCARD, ZCARD: return the number of fields or members."""
    return len(keyspace.items(args.key(), kind))


def contains(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """HEXISTS, SISMEMBER: return whether a field or member exists."""
    items = keyspace.items(args.key(), kind)
    return int(args.take() in items)


def remove(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """HDEL, SREM, ZREM: remove fields or members, and return how many existed."""
    draft = keyspace.draft(args.key(), kind)
    args.meter.charge(ITEM_US * len(args))
    names = [name for name in dict.fromkeys(args.rest()) if name in draft.state.items]
    draft.remove(names)
    return len(names)


def scan(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """
    HSCAN, SSCAN, ZSCAN: return all matches in one page, with the cursor 0.

    Redis does the same for a small value.
    """
    key, _ = args.key(), cursor_of(args.take())
    items = keyspace.items(key, kind)
    if not items:
        return [b"0", []]
    options = args.options({b"MATCH": 1}, {b"COUNT": 1}, checks={b"COUNT": scan_count})
    names = list(items)
    if b"MATCH" in options:
        (pattern,) = options[b"MATCH"]
        args.meter.charge(_COMPILED_US * min(len(pattern), PATTERN_BYTES_MAX))
        matches, tried = matcher(pattern), pattern.rstrip(b"*").partition(b"*")[2]
        args.meter.charge(sum(map(len, names)) * len(tried) // _COMPARED_PER_US)
        args.meter.charge(len(names) // 4)
        names = list(filter(matches, names))
    if kind is ValueKind.SET:
        return [b"0", listed(args, names)]
    flat = with_contents(args, items, names, kind).items
    if kind is ValueKind.ZSET:
        flat[1::2] = map(score_text, cast("list[float]", flat[1::2]))
    return [b"0", flat]


def sample(
    keyspace: Keyspace, args: Args, names: list[bytes], count: int
) -> list[bytes]:
    """Return ``count`` different random names, or all if there are fewer."""
    drawn = max(min(count, len(names) - count), 0)
    args.meter.charge(2 * ITEM_US * drawn)
    chosen = keyspace.rng.sample(names, drawn)
    return chosen if drawn == count else [*filterfalse(set(chosen).__contains__, names)]


def pick(keyspace: Keyspace, args: Args, *, kind: ValueKind, option: bytes) -> Reply:
    """
    HRANDFIELD, SRANDMEMBER, ZRANDMEMBER: return random fields or members.

    A negative count allows repetitions.

    :param option: WITHVALUES or WITHSCORES; empty if the command has no such option.
    """
    key = args.key()
    if not args:
        names = list(keyspace.items(key, kind))
        args.meter.charge(len(names) // 32)
        return listed(args, [keyspace.rng.choice(names)])[0] if names else None
    if not option and len(args) > 1:
        raise RedisError(SYNTAX)
    count, rest = args.integer(), [word.upper() for word in args.rest()]
    if count == INTEGERS.start:
        most = INTEGERS[-1]
        raise RedisError(f"{_OUT_OF_RANGE}, value must between {-most} and {most}")
    if rest not in ([], [option]):
        raise RedisError(SYNTAX)
    if rest and count >= 2**62:
        raise RedisError(_OUT_OF_RANGE)
    if count < -ITEMS_MAX:
        raise RedisError(f"{_OUT_OF_RANGE}; the least count is {-ITEMS_MAX}")
    items = keyspace.items(key, kind)
    names = list(items)
    args.meter.charge(len(names) // 32)
    if names and count < 0:
        args.meter.charge(-count // 4)
        names = keyspace.rng.choices(names, k=-count)
    elif names:
        names = sample(keyspace, args, names, count)
    return with_contents(args, items, names, kind) if rest else listed(args, names)
