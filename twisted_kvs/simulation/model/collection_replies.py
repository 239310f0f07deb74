"""The replies of one Redis to the commands for a hash, a set or a sorted set."""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.commands.replies import Shaped

from .crdt_spec import Numbers, item_of, number_in, only_removes
from .field_ttls import TTL_COMMANDS
from .linearizability import Words

_SCANS = frozenset({"HSCAN", "SSCAN", "ZSCAN"})
_RANGES = frozenset({"ZRANGE", "ZRANGEBYSCORE"})
_LISTINGS = frozenset({"HGETALL", "SMEMBERS", *_RANGES, *_SCANS})
_SIZES = frozenset({"HLEN", "SCARD", "ZCARD"})
FLUSHED = object()
"""The reply of a DEL that stands for a flush, which does not say what it found."""
READS = frozenset(
    {*_LISTINGS, *_SIZES, "HGET", "SISMEMBER", "ZSCORE", "ZRANK", "SRANDMEMBER"}
)


def items_in(name: str, reply: object) -> list[tuple[str, int]]:
    """Return the items in the reply to a command that lists or scans them."""
    if name in _SCANS:
        assert isinstance(reply, list), f"{name}: {reply!r}"
        reply = reply[1]
    if isinstance(reply, dict):
        reply = [word for pair in reply.items() for word in pair]
    words = reply.items if isinstance(reply, Shaped) else reply
    assert isinstance(words, list), f"{name}: {reply!r}"
    if name[0] == "S":
        return [(word.decode(), 0) for word in words]
    pairs = zip(words[::2], words[1::2], strict=True)
    return [(item.decode(), int(number)) for item, number in pairs]


def demand_replies(before: Numbers, replies: Iterable[tuple[Words, object]]) -> None:
    """
    Check the replies to commands that have run in order on one value.

    :raises AssertionError: if Redis would have given another reply.
    """
    numbers = dict(before)
    for words, reply in replies:
        found: object
        if reply is FLUSHED:
            numbers.clear()
            continue
        if words[0] == "SRANDMEMBER":
            members: list[object] = [name.encode() for name in numbers]
            assert reply in (members or [None]), f"{words} got {reply!r} of {members}"
            continue
        if words[0] in TTL_COMMANDS - {"HSETEX"}:
            exists = words[-1] in numbers
            assert exists != (reply == [-2]), f"{words} got {reply!r} from {numbers}"
            if reply == [2]:
                del numbers[words[-1]]
            continue
        if words[0] in _LISTINGS:
            items = items_in(words[0], reply)
            found = items if words[0] in _RANGES else _ranked(items)
        else:
            found = int(reply) if isinstance(reply, bytes | float) else reply
        had, expected = dict(numbers), _run(numbers, words)
        assert found == expected, f"{words} got {found}, not {expected}, from {had}"


def _ranked(items: Iterable[tuple[str, int]]) -> list[tuple[str, int]]:
    return sorted(items, key=lambda item: item[::-1])


def _run(numbers: dict[str, int], words: Words) -> object:
    name = words[0]
    if name in _LISTINGS:
        return _ranked(numbers.items())
    if name in _SIZES:
        return len(numbers)
    if name == "HSETEX":
        numbers[words[-2]] = number_in(words)
        return 1
    item = item_of(words)
    exists = item in numbers if item else bool(numbers)
    if name in {"HGET", "ZSCORE"}:
        return numbers.get(item)
    if name == "ZRANK":
        return _ranked(numbers.items()).index((item, numbers[item])) if exists else None
    if name in {"HINCRBY", "ZINCRBY"}:
        numbers[item] = numbers.get(item, 0) + number_in(words)
        return numbers[item]
    if name in {"HSET", "SADD", "ZADD"}:
        numbers[item] = number_in(words)
        return int(not exists)
    if name == "DEL":
        numbers.clear()
    elif only_removes(words):
        numbers.pop(item, None)
    return int(exists)
