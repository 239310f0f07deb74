"""
The positions that order the elements of a list, the same on all nodes (R42).

A position is a string of bytes that ends with the tag of its write, so it is unique.
Pushes move outwards from the middle by the clock, so those of two sides of a partition
interleave by time.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import isqrt

from .cells import STAMP_BYTES, TAG_BYTES

INLINE = b"e"
"""The first byte of the name of an item that is an element of a list or stream, stored
in the value itself and not in a row.  The element's position follows."""
LAST_ID = b"i"
"""The name of the item with the greatest id that a stream has had.  It also keeps a
stream without entries from counting as deleted."""
_MIDDLE = 2**63


def outermost(positions: Iterable[bytes]) -> int:
    """Return the greatest distance of positions from the middle; 0 without any."""
    places = [abs(int.from_bytes(one[:STAMP_BYTES]) - _MIDDLE) for one in positions]
    return max(places, default=0)


def at_distance(distance: int, tag: bytes, *, left: bool) -> bytes:
    """Return the position for a push, ``distance`` left or right of the middle."""
    return (_MIDDLE + (-distance if left else distance)).to_bytes(STAMP_BYTES) + tag


def between(low: bytes, high: bytes, tag: bytes) -> bytes:
    """
    Return a position between two neighbours, for LINSERT.

    It lies near the newer neighbour.  That leaves room for a series of insertions at
    one place, whose positions would else grow by a bit each.
    """
    width = start = stop = 0
    while stop - start < 2:
        width += STAMP_BYTES
        start, stop = (
            int.from_bytes(p[:width].ljust(width, b"\0")) for p in (low, high)
        )
    step = isqrt(stop - start)
    place = start + step if low[-TAG_BYTES:] > high[-TAG_BYTES:] else stop - step
    return place.to_bytes(width) + tag
