"""
How a long list or stream records which elements it has, and how that merges (R42).

A *lane* is an append-only log: the elements of similar size that one process has pushed
to one end.  They have consecutive numbers, and are stored in rows.  The list's own
value has only the ranges of the numbers that were not removed, the *runs*.  So it is an
observed-remove set in which a million queued jobs take one range.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from functools import lru_cache
from typing import TypeAlias

import msgspec

from .cells import TAG_BYTES
from .contents import Items
from .state import State

LANE = b"l"
"""The first byte of the name of a lane: the log of the elements that one process has
pushed to one end of a list or stream.  The writer's id, the end of the list and the
number of elements per stored row follow.  The lane has this name among the CRDT's
items, too."""
LANE_MARK = bytes(TAG_BYTES)
"""The all-zero placeholder for the tag (timestamp and writer) of a CRDT item that
describes a log of list elements (a lane).  Such items merge by their ranges of element
numbers, not by tags."""
ENDLESS = 2**64
"""A number above that of every list or stream element; ends an open range of element
numbers."""
_PER_ROW = (64, 64), (256, 16), (1280, 4)
"""How many list elements are stored together under one internal key (a row): pairs of
the largest element size in bytes and the elements per row.  A larger element has its
own row.  A push rewrites its row, so rows stay near one page of the disk."""

Runs: TypeAlias = list[int]
"""The numbers of the list elements that were not removed, as ascending ranges in a flat
list: start, stop, start, and so on."""


class Lane(msgspec.Struct, array_like=True, gc=False):
    """What the value of a list or stream stores about one log of elements."""

    edge: bytes
    """The sort key (position) of the list element that was last pushed to this
    per-process log of elements (lane); the next push must sort beyond it."""
    runs: Runs


pack_lane = msgspec.msgpack.Encoder().encode
unpack_lane = msgspec.msgpack.Decoder(Lane).decode


@lru_cache(maxsize=256)
def lane_name(writer: bytes, size: int, *, left: bool) -> bytes:
    """
    Return the name of the log (lane) to which a process appends a list or stream
    element of ``size`` bytes.
    """
    count = next((count for most, count in _PER_ROW if size <= most), 1)
    return LANE + writer + bytes((left, count))


def writer_of_lane(name: bytes) -> bytes:
    """
    Return the id of the only process that appends to a lane (log of list elements).
    """
    return name[1:-2]


def grows_left(name: bytes) -> bool:
    """
    Return whether a lane (log of list elements) holds pushes to the left end, so that
    its higher numbers come earlier in the list.
    """
    return bool(name[-2])


def row_numbers(name: bytes, number: int) -> range:
    """
    Return the numbers of the elements in a lane (log of list elements) that are stored
    under the same internal key (row) as element ``number``.
    """
    start = number - number % name[-1]
    return range(start, start + name[-1])


def row_name(name: bytes, number: int) -> str:
    """
    Return the suffix of the internal key (row) that stores element ``number`` of a lane
    (log of list elements).
    """
    return f"{name.hex()}{number - number % name[-1]:016x}"


def parse_row_name(text: str) -> tuple[bytes, int]:
    """
    Parse the suffix of an internal key that stores list elements (a row): return the
    name of their log (lane), and the row's first element number.
    """
    return bytes.fromhex(text[:-16]), int(text[-16:], 16)


def lanes_of(items: Items) -> dict[bytes, Lane]:
    """
    Decode the items of a list or stream that describe its logs of elements (lanes).
    """
    return {n: unpack_lane(packed) for n, packed in items.items() if n[:1] == LANE}


def without(runs: Runs, start: int, stop: int) -> Runs:
    """
    Return the ranges of a list's element numbers (``runs``) without the numbers from
    ``start`` up to, but not including, ``stop``.
    """
    low, high = bisect_left(runs, start), bisect_right(runs, stop)
    return runs[:low] + [start] * (low % 2) + [stop] * (high % 2) + runs[high:]


def overlaps(runs: Runs, numbers: range) -> bool:
    """
    Return whether a list still has any of the elements with these ``numbers``, given
    the ranges of the element numbers that were not removed (``runs``).
    """
    at = bisect_right(runs, numbers.start)
    return at % 2 == 1 or (at < len(runs) and runs[at] < numbers.stop)


def join_lanes(states: list[State]) -> dict[bytes, Lane]:
    """
    Merge the logs of elements (lanes) of a list's or stream's siblings: an element
    stays unless a sibling has seen it and lacks it.
    """
    owned = [lanes_of(one.items) if one.kind.is_sequence else {} for one in states]
    joined = {}
    for name in sorted({name for lanes in owned for name in lanes}):
        edges = [lanes[name].edge for lanes in owned if name in lanes]
        last_push = max([edge[-TAG_BYTES:] for edge in edges])
        spared = [
            [*(lanes[name].runs if name in lanes else ()), one.history.unseen(name)]
            for lanes, one in zip(owned, states, strict=True)
            # Skip a sibling that garbage-collected the lane before the last push: it
            # would treat the new elements as removed (R34).
            if name in one.history.lanes or one.history.has_seen(last_push)
        ]
        runs = without(_common(spared), max([one[-1] for one in spared]), ENDLESS)
        if runs:
            joined[name] = Lane(min(edges) if grows_left(name) else max(edges), runs)
    return joined


def _common(several: list[Runs]) -> Runs:
    """
    Return the element numbers that all siblings of a list allow to stay in a merge: the
    intersection of their ranges.  The last range of each input has only a start, and
    stands for the elements that the sibling has not seen.
    """
    changes: dict[int, int] = {}
    for runs in several:
        for at, number in enumerate(runs):
            changes[number] = changes.get(number, 0) + (-1 if at % 2 else 1)
    common, depth = list[int](), 0
    for number in sorted(changes):
        depth += changes[number]
        if (depth == len(several)) != len(common) % 2:
            common.append(number)
    return [*common, ENDLESS]
