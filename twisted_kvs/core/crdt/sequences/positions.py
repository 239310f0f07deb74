"""
The positions that order the elements of a list, the same on all nodes.

A position is a string of bytes that ends with the tag of its write: a timestamp (stamp)
and the writer's id.  So each position is unique.  A pushed element's distance from the
middle grows with the time of the push, so pushes from both sides of a partition sort by
time.

The position of an inserted element has a causal context before its tag: the changes of
the list that its writer had seen.

Rules: R42, sequences and rows; R49, late elements.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import isqrt

from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES, is_process, make_tag
from twisted_kvs.core.crdt.state import History

INLINE = b"e"
"""An element that is stored inside the value, not in a row, is named by this byte
followed by its position."""
LAST_ID = b"i"
"""The name of the item that records the greatest id a stream has ever had.  This item
also keeps a stream without entries from counting as deleted."""
_MIDDLE = 2**63
_CONTEXT_WRITERS_MAX = 8
"""A causal context names at most this many other writers, the latest ones, in 16 bytes
each.  One stamp stands for the remaining writers: the highest of their stamps."""


def tag_of(position: bytes) -> tuple[int, bytes]:
    """Return the stamp and the writer with which a position ends."""
    tag = position[-TAG_BYTES:]
    return int.from_bytes(tag[:STAMP_BYTES]), tag[STAMP_BYTES:]


def outermost(positions: Iterable[bytes]) -> int:
    """Return the greatest distance of positions from the middle; 0 without any."""
    distances = [abs(int.from_bytes(one[:STAMP_BYTES]) - _MIDDLE) for one in positions]
    return max(distances, default=0)


def at_distance(distance: int, tag: bytes, *, left: bool) -> bytes:
    """Return the position for a push, ``distance`` left or right of the middle."""
    return (_MIDDLE + (-distance if left else distance)).to_bytes(STAMP_BYTES) + tag


def between(low: bytes, high: bytes, ending: bytes) -> bytes:
    """
    Return a position between two neighbours, for LINSERT.

    The position lies near the newer neighbour.  That leaves room for a series of
    insertions at one point; otherwise each position would be one bit longer than the
    last.

    :param ending: the causal context and the tag.
    """
    width = start = stop = 0
    while stop - start < 2:
        width += STAMP_BYTES
        start, stop = (
            int.from_bytes(p[:width].ljust(width, b"\0")) for p in (low, high)
        )
    gap = isqrt(stop - start)
    number = start + gap if low[-TAG_BYTES:] > high[-TAG_BYTES:] else stop - gap
    return number.to_bytes(width) + ending


def pack_context(history: History, writer: bytes) -> bytes:
    """
    Return the causal context of an insertion: one stamp for all omitted writers (as
    ``History.horizon``), the tags of the latest writers, then a byte with the count of
    tags.
    """
    others = [
        (stamp, w) for w, stamp in history.seen.items() if w != writer and is_process(w)
    ]
    others.sort(reverse=True)
    tags = [make_tag(*pair) for pair in others[:_CONTEXT_WRITERS_MAX]]
    horizon = max([history.horizon, *[stamp for stamp, _ in others[len(tags) :]]])
    return b"".join([horizon.to_bytes(STAMP_BYTES), *tags, bytes([len(tags)])])


def context_of(position: bytes) -> History | None:
    """Return what the writer of an inserted element had seen; None for a pushed one."""
    stamp, inserter = tag_of(position)
    # An even length means no causal context: only its count byte makes the length odd.
    if len(position) % 2 == 0:
        if len(position) == STAMP_BYTES + TAG_BYTES and outermost([position]) >= stamp:
            return None
        return History(horizon=stamp)  # Release 0.5.0 inserts without a context.
    seen, context = {inserter: stamp}, position[: -TAG_BYTES - 1]
    for _ in range(position[-TAG_BYTES - 1]):
        seen_stamp, writer = tag_of(context)
        seen[writer], context = seen_stamp, context[:-TAG_BYTES]
    return History(seen=seen, horizon=int.from_bytes(context[-STAMP_BYTES:]))
