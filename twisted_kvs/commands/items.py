"""The commands that hashes, sets and sorted sets have in common."""

from __future__ import annotations

from collections.abc import Collection

from twisted_kvs.core.merging.contents import Items, ValueKind
from twisted_kvs.core.merging.draft import ITEMS_MAX

from .args import SYNTAX, Args, cursor_of, integer
from .globs import matcher
from .keyspace import Keyspace
from .replies import RedisError, Reply, Shape, Shaped, score_text

_COMPARED_PER_VISIT = 200
"""A pattern compares at most each of its bytes with each byte of a name."""


def listed(args: Args, texts: Collection[bytes]) -> list[Reply]:
    """Return texts for a reply, and count the work that they are."""
    args.quota.visit(len(texts))
    args.quota.spend(sum(map(len, texts)))
    return list(texts)


def with_contents(
    args: Args, items: Items, names: list[bytes], kind: ValueKind
) -> Shaped:
    """Return fields with their values, or members with their scores."""
    flat = listed(args, names) * 2
    contents = [items[name] for name in names]
    flat[::2] = names
    is_scored = kind is ValueKind.ZSET
    flat[1::2] = map(float, contents) if is_scored else listed(args, contents)
    return Shaped(Shape.PAIRS, flat)


def size(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """Return the number of fields or members."""
    return len(keyspace.items(args.key(), kind))


def contains(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """Return whether a field or member is there."""
    items = keyspace.items(args.key(), kind)
    return int(args.take() in items)


def remove(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """Remove fields or members, and return how many there were."""
    draft = keyspace.draft(args.key(), kind)
    names = [name for name in dict.fromkeys(args.rest()) if name in draft.state.items]
    draft.remove(names)
    return len(names)


def scan(keyspace: Keyspace, args: Args, *, kind: ValueKind) -> Reply:
    """Return all that matches at once, as Redis does for a small value."""
    key, _ = args.key(), cursor_of(args.take())
    items = keyspace.items(key, kind)
    if not items:
        return [b"0", []]
    options = args.options({b"MATCH": 1}, {b"COUNT": 1})
    if b"COUNT" in options and integer(options[b"COUNT"][0]) < 1:
        raise RedisError(SYNTAX)
    names = list(items)
    if b"MATCH" in options:
        (pattern,) = options[b"MATCH"]
        matches, tried = matcher(pattern), pattern.rstrip(b"*").partition(b"*")[2]
        args.quota.visit(sum(map(len, names)) * len(tried) // _COMPARED_PER_VISIT)
        args.quota.visit(len(names) // 2)
        names = list(filter(matches, names))
    if kind is ValueKind.SET:
        return [b"0", listed(args, names)]
    flat = with_contents(args, items, names, kind).items
    return [b"0", [score_text(one) if isinstance(one, float) else one for one in flat]]


def pick(keyspace: Keyspace, args: Args, *, kind: ValueKind, option: bytes) -> Reply:
    """
    Return random fields or members; a negative count allows the same one again.

    :param option: asks for their contents, too; empty: there is no such option.
    """
    key = args.key()
    if not args:
        names = list(keyspace.items(key, kind))
        args.quota.visit(len(names) // 16)
        return listed(args, [keyspace.rng.choice(names)])[0] if names else None
    if not option and len(args) > 1:
        raise RedisError(SYNTAX)
    count, rest = args.integer(), [word.upper() for word in args.rest()]
    if rest not in ([], [option]):
        raise RedisError(SYNTAX)
    if count < -ITEMS_MAX or (rest and count >= 2**62):
        raise RedisError(f"ERR value is out of range; the least count is {-ITEMS_MAX}")
    items = keyspace.items(key, kind)
    names = list(items)
    args.quota.visit(len(names) // 16)
    if names and count < 0:
        names = keyspace.rng.choices(names, k=-count)
    elif 0 <= count < len(names):
        names = keyspace.rng.sample(names, count)
    return with_contents(args, items, names, kind) if rest else listed(args, names)
