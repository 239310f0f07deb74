"""
Finds few edits that turn one list into another, given a digest of each element.

Invariant: the edits are right for any two lists.  They are few if elements were pushed,
popped, set, inserted or removed in few places.
"""

from __future__ import annotations

from array import array
from typing import NamedTuple

RUN = 4
"""So many equal elements in a row count as the same part of both lists."""
INNER_MAX = 200
"""How many elements are edited between others.  Each such edit goes through the list,
so beyond this number the rest of the list is written anew."""


class Edit(NamedTuple):
    """Replaces some elements of the old list by some of the new one, by index."""

    old: range
    new: range


def edits(old: array[int], new: array[int]) -> list[Edit]:
    """Return the edits from left to right; equal elements lie between any two."""
    found: list[Edit] = []
    texts = old.tobytes(), new.tobytes()
    at = to = inner = 0
    while True:
        while at < len(old) and to < len(new) and old[at] == new[to]:
            at, to = at + 1, to + 1
        if (ends := _next_run(texts, at, to, old.itemsize)) is None:
            break
        stop, end = ends
        while stop > at and end > to and old[stop - 1] == new[end - 1]:
            stop, end = stop - 1, end - 1
        inner += max(stop - at, end - to) if at else 0
        if inner > INNER_MAX:
            break
        found.append(Edit(range(at, stop), range(to, end)))
        at, to = stop, end
    last = Edit(range(at, len(old)), range(to, len(new)))
    return [*found, last] if any(last) else found


def _next_run(
    texts: tuple[bytes, bytes], at: int, to: int, size: int
) -> tuple[int, int] | None:
    """Return the indexes of a run that both lists have soon after these places."""
    (old, new), skip = texts, 0

    def find(text: bytes, start: int, other: bytes, index: int) -> int | None:
        run = other[index * size : (index + RUN) * size]
        place = text.find(run, start * size) if len(run) == RUN * size else -1
        return place // size if place >= 0 and not place % size else None

    while (at + skip) * size < len(old) and (to + skip) * size < len(new):
        runs = []
        if (end := find(new, to, old, at + skip)) is not None:
            runs.append((at + skip, end))
        if (stop := find(old, at, new, to + skip)) is not None:
            runs.append((stop, to + skip))
        if runs:
            return min(runs, key=sum)
        skip = 2 * skip or 1
    return None
