"""Answers the calls by which a mirror compares its two ends (``mirrors/checks.py``)."""

from __future__ import annotations

import hashlib
from contextlib import aclosing

from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.links.calls.checks import (
    RANGES_MAX,
    CompareRanges,
    KeyDigest,
    KeyDigests,
    ListDigests,
    ListRanges,
    Range,
    Ranges,
)
from twisted_kvs.links.calls.mirrors import NAMES_MAX, Change

from .mirrors import MirrorEnd
from .repairs import reading_of
from .walks import ItemWalk, KeyWalk, Visit

RANGE_COUNT, RANGE_BYTES = 64, 16 * 1024
"""A range ends after so many keys or items.  A range of items, which is copied whole if
it differs, also ends after so many bytes."""
WALK_COUNT, WALK_BYTES = 8192, 8 * 2**20
"""One call walks about so many keys or items, or bytes, at the source."""
LARGE_MAX = 100
"""One call names at most so many large values."""
_TARGET_FACTOR = 4
"""
The target walks up to this many times as far as the source.  It reports the ranges that
it has not reached as differing.
"""


class _Budget:
    """How much further one call may walk."""

    def __init__(self, count: int, size: int) -> None:
        self._count, self._size = count, size

    def spend(self, visit: Visit) -> None:
        self._count, self._size = self._count - 1, self._size - visit.size

    @property
    def is_spent(self) -> bool:
        return self._count <= 0 or self._size <= 0


def _walk(
    end: MirrorEnd, value: Change | None, past: Payload = EMPTY_PAYLOAD
) -> KeyWalk | ItemWalk:
    return KeyWalk(end) if value is None else ItemWalk(end, value, past)


def _joined(digests: list[bytes]) -> bytes:
    return hashlib.blake2b(b"".join(digests), digest_size=8).digest()


async def list_ranges(end: MirrorEnd, call: ListRanges) -> Ranges:
    """Divide the source's next keys or items into ranges, each with a digest."""
    past = await end.payload(call.since, call.past)
    walk, budget = _walk(end, call.value, past), _Budget(WALK_COUNT, WALK_BYTES)
    ranges, large, digests = list[Range](), list[str](), list[bytes]()
    order, size = "", 0
    async with aclosing(walk.after(call.after)) as visits:
        async for visit in visits:
            is_last = budget.is_spent or len(large) >= LARGE_MAX
            is_full = len(digests) >= RANGE_COUNT or (
                call.value and size >= RANGE_BYTES
            )
            # Two items may have the same position; they belong to one range.
            if (is_last or is_full) and visit.order != order:
                ranges.append(Range(walk.place(order), _joined(digests)))
                digests, size = [], 0
                if is_last or len(ranges) == RANGES_MAX:
                    break
            digests.append(visit.digest)
            order, size = visit.order, size + visit.size
            large += [end.name(order)] if visit.is_large else []
            budget.spend(visit)
        else:
            ranges.append(Range("", _joined(digests)))
    if call.value is None:
        return Ranges(ranges, large)
    shape = await end.shape(name := call.value.name, past)
    return Ranges(ranges, large, shape, await reading_of(end, call, name, past))


async def compare_ranges(end: MirrorEnd, call: CompareRanges) -> list[int]:
    """Return the indexes of the ranges whose digest may differ at the target."""
    walk = _walk(end, call.value)
    budget = _Budget(_TARGET_FACTOR * WALK_COUNT, _TARGET_FACTOR * WALK_BYTES)
    differing: list[int] = []
    async with aclosing(walk.after(call.after)) as visits:
        visit = await anext(visits, None)
        for index, one in enumerate(call.ranges):
            last, digests = one.last and walk.order(one.last), []
            while visit and (visit.order <= last or not last):
                if budget.is_spent:
                    return [*differing, *range(index, len(call.ranges))]
                digests.append(visit.digest)
                budget.spend(visit)
                visit = await anext(visits, None)
            if _joined(digests) != one.digest:
                differing.append(index)
    return differing


async def list_digests(end: MirrorEnd, call: ListDigests) -> KeyDigests:
    """Return the keys of one range, each with its digest."""
    # Reading the record fetches what other members have, so no key seems to be missing.
    await end.load()
    walk, budget = KeyWalk(end), _Budget(NAMES_MAX, WALK_BYTES)
    last, keys, order = call.last and walk.order(call.last), list[KeyDigest](), ""
    async with aclosing(walk.after(call.after)) as visits:
        async for visit in visits:
            if last and visit.order > last:
                break
            if budget.is_spent:
                return KeyDigests(keys, walk.place(order))
            order = visit.order
            keys.append(
                KeyDigest(end.name(order), visit.digest, visit.size, visit.expires)
            )
            budget.spend(visit)
    return KeyDigests(keys, call.last)
