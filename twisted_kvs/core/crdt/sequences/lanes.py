"""
Keeps a push to a long list small, and loses no element if both sides push.

Take a queue ``q`` of 1,200 jobs.  As one value, it would be rewritten and replicated
whole for each push.  So its elements are stored in further records, the rows.  The
obvious layout numbers them from 0 to 1199, and keeps that range under the list's key,
in the head.  But in a partition::

    side A    RPUSH q a    writes element 1200
    side B    RPUSH q b    writes element 1200, too: one job is lost in the merge

So each process appends to a log of its own, a lane, in which only it assigns numbers.
``a`` and ``b`` go to different lanes, and the merged list has 1,202 jobs.  Readers
interleave the lanes by the time of each push; see ``positions.py``.  A process has one
lane for each end of the list and each class of element sizes.

For each lane, the head stores the ranges of the numbers that were not removed, the
runs.  So a million queued jobs take one range, and a pop only shortens it.  The head
also stores the first number that it has not seen, in ``History.lanes``.  By that number
a merge tells an element that a sibling has popped from one that it never got.  ``Lane``
shows both in a value.  Streams are stored in the same way.

``commands/sequences/sequence.py`` writes lanes, once a list has outgrown its head.
``join.py`` calls ``join_lanes`` to merge the heads, which reads no row.

The case is ``test_concurrent_pushes`` in ``web/test_sequences.py``.  All cases:
``docs/internals/protocol/queues.md``.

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
"""
A lane's entry in ``State.marks``, where other items have the tag of their write.
Lanes need no tag, because they merge by their runs.
"""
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
    """
    What the head of a list or stream stores about one lane.

    Here a process has pushed five elements, with the numbers 100 to 104.  (A real lane
    begins at a timestamp.)  Then a partition begins:

    >>> from twisted_kvs.core.crdt.contents import ValueKind
    >>> from twisted_kvs.core.crdt.state import History
    >>> name = lane_name(b"writer-A", 10, left=False)
    >>> def head(runs, unseen):
    ...     items = {name: pack_lane(Lane(b"edge", runs))}
    ...     return State(ValueKind.LIST, items, {}, History(lanes={name: unseen}))
    >>> before = head([100, 105], unseen=105)
    >>> pushed = head([100, 106], unseen=106)  # Side A: RPUSH q x
    >>> popped = head([102, 105], unseen=105)  # Side B: LPOP q 2
    >>> join_lanes([pushed, popped])[name].runs
    [102, 106]

    Side B lacks 100, 101 and 105.  It has seen the numbers below 105, so it has removed
    100 and 101.  Element 105 is new to it, and stays.
    """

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
