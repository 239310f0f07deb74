"""
How a long list or stream records which elements it has, and how that merges.

A *lane* is an append-only log: the elements of similar size that one process has pushed
to one end.  They have consecutive numbers, and are stored in rows.  The head, the value
under the list's key, has only the ranges of the numbers that were not removed, the
*runs*.  So the head is an observed-remove set in which a million queued jobs take one
range.

Rules: R34, garbage collection in CRDTs; R42, sequences and rows.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from functools import lru_cache
from typing import TypeAlias

import msgspec

from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import Items
from twisted_kvs.core.crdt.state import State

LANE = b"l"
"""The first byte of a lane's name, which is also its name among the items of a CRDT.
The writer's id, the end of the list and the number of elements per row follow."""
LANE_MARK = bytes(TAG_BYTES)
"""Replaces the tag in the mark of a lane: lanes merge by their runs."""
ENDLESS = 2**64
"""A number above that of every element; it ends a run that has no upper limit."""
_PER_ROW = (64, 64), (256, 16), (1280, 4)
"""Pairs of the largest element size in bytes and the elements per row.  A larger
element has its own row.  A push rewrites its row, so rows stay near the size of one
disk block."""

Runs: TypeAlias = list[int]
"""Ranges of element numbers, ascending, as a flat list: start, stop, start, and so
on."""


class Lane(msgspec.Struct, array_like=True, gc=False):
    """What the head of a list or stream stores about one lane."""

    edge: bytes
    """The position of the last pushed element; the next one must lie beyond it."""
    runs: Runs


pack_lane = msgspec.msgpack.Encoder().encode
unpack_lane = msgspec.msgpack.Decoder(Lane).decode


@lru_cache(maxsize=256)
def lane_name(writer: bytes, size: int, *, left: bool) -> bytes:
    """Return the lane to which a process appends an element of ``size`` bytes."""
    count = next((count for size_max, count in _PER_ROW if size <= size_max), 1)
    return LANE + writer + bytes((left, count))


def writer_of_lane(name: bytes) -> bytes:
    """Return the id of the only process that appends to a lane."""
    return name[1:-2]


def grows_left(name: bytes) -> bool:
    """Return whether higher numbers of a lane come earlier in the list."""
    return bool(name[-2])


def row_numbers(name: bytes, number: int) -> range:
    """Return the numbers of a lane that share a row with ``number``."""
    start = number - number % name[-1]
    return range(start, start + name[-1])


def row_name(name: bytes, number: int) -> str:
    """Return the end of the key of the row that holds an element of a lane."""
    return f"{name.hex()}{number - number % name[-1]:016x}"


def parse_row_name(text: str) -> tuple[bytes, int]:
    """Return the lane and the first number of a row, given the end of its key."""
    return bytes.fromhex(text[:-16]), int(text[-16:], 16)


def lanes_of(items: Items) -> dict[bytes, Lane]:
    """Decode the lanes among the items of a list or stream."""
    return {n: unpack_lane(packed) for n, packed in items.items() if n[:1] == LANE}


def without(runs: Runs, start: int, stop: int) -> Runs:
    """Return runs without the numbers from ``start`` to before ``stop``."""
    low, high = bisect_left(runs, start), bisect_right(runs, stop)
    return runs[:low] + [start] * (low % 2) + [stop] * (high % 2) + runs[high:]


def overlaps(runs: Runs, numbers: range) -> bool:
    """Return whether runs contain any of ``numbers``."""
    at = bisect_right(runs, numbers.start)
    return at % 2 == 1 or (at < len(runs) and runs[at] < numbers.stop)


def join_lanes(states: list[State]) -> dict[bytes, Lane]:
    """
    Merge the lanes of a key's siblings: an element stays unless a sibling has seen it
    and lacks it.
    """
    by_sibling = [lanes_of(one.items) if one.kind.is_sequence else {} for one in states]
    joined = {}
    for name in sorted({name for lanes in by_sibling for name in lanes}):
        edges = [lanes[name].edge for lanes in by_sibling if name in lanes]
        last_push = max([edge[-TAG_BYTES:] for edge in edges])
        run_lists = [
            [*(lanes[name].runs if name in lanes else ()), one.history.unseen(name)]
            for lanes, one in zip(by_sibling, states, strict=True)
            # Skip a sibling that garbage-collected the lane before the last push: it
            # would treat the new elements as removed.
            if name in one.history.lanes or one.history.has_seen(last_push)
        ]
        runs = without(_common(run_lists), max([one[-1] for one in run_lists]), ENDLESS)
        if runs:
            joined[name] = Lane(min(edges) if grows_left(name) else max(edges), runs)
    return joined


def _common(run_lists: list[Runs]) -> Runs:
    """
    Intersect lists of runs.  The last range of each input has only a start, and stands
    for the elements that its sibling has not seen.
    """
    changes: dict[int, int] = {}
    for runs in run_lists:
        for at, number in enumerate(runs):
            changes[number] = changes.get(number, 0) + (-1 if at % 2 else 1)
    common, depth = list[int](), 0
    for number in sorted(changes):
        depth += changes[number]
        if (depth == len(run_lists)) != len(common) % 2:
            common.append(number)
    return [*common, ENDLESS]
