"""
Finds few edits that turn one list into another, given a digest of each element.

Invariant: the edits are right for any two lists.  They are few if elements were pushed,
popped, set, inserted or removed at few indexes.
"""

from __future__ import annotations

from array import array
from typing import NamedTuple

MATCH_MIN = 4
"""This many consecutive equal elements count as the same part of both lists."""
INNER_MAX = 200
"""How many elements may be edited away from the ends.  Each such edit makes the store
scan the list, so beyond this number the rest of the list is written anew."""


class Edit(NamedTuple):
    """Replaces a range of the old list by a range of the new list."""

    old: range
    new: range


def edits(old: array[int], new: array[int]) -> list[Edit]:
    """Return the edits from left to right; equal elements lie between any two."""
    result: list[Edit] = []
    digests = old.tobytes(), new.tobytes()
    old_at = new_at = inner_count = 0
    while True:
        while old_at < len(old) and new_at < len(new) and old[old_at] == new[new_at]:
            old_at, new_at = old_at + 1, new_at + 1
        if (ends := _next_match(digests, old_at, new_at, old.itemsize)) is None:
            break
        old_end, new_end = ends
        while old_end > old_at and new_end > new_at:
            if old[old_end - 1] != new[new_end - 1]:
                break
            old_end, new_end = old_end - 1, new_end - 1
        inner_count += max(old_end - old_at, new_end - new_at) if old_at else 0
        if inner_count > INNER_MAX:
            break
        result.append(Edit(range(old_at, old_end), range(new_at, new_end)))
        old_at, new_at = old_end, new_end
    last = Edit(range(old_at, len(old)), range(new_at, len(new)))
    return [*result, last] if any(last) else result


def _next_match(
    digests: tuple[bytes, bytes], old_at: int, new_at: int, size: int
) -> tuple[int, int] | None:
    """Return where both lists have equal elements again, soon after two indexes."""
    (old, new), skip = digests, 0

    def find(text: bytes, start: int, other: bytes, index: int) -> int | None:
        needle = other[index * size : (index + MATCH_MIN) * size]
        if len(needle) < MATCH_MIN * size:
            return None
        offset = text.find(needle, start * size)
        return offset // size if offset >= 0 and not offset % size else None

    while (old_at + skip) * size < len(old) and (new_at + skip) * size < len(new):
        matches = []
        if (new_end := find(new, new_at, old, old_at + skip)) is not None:
            matches.append((old_at + skip, new_end))
        if (old_end := find(old, old_at, new, new_at + skip)) is not None:
            matches.append((old_end, new_at + skip))
        if matches:
            return min(matches, key=sum)
        skip = 2 * skip or 1
    return None
