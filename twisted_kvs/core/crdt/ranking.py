"""
The order of a sorted set, which is kept in memory and never stored.

Each member is kept as a sort key: its score in eight bytes that sort as the number
does, followed by its name.  So each member takes only one object.
"""

from __future__ import annotations

import ctypes
import gc
from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable

from sortedcontainers import SortedList

from .numbers import parse_scores

SCORE_BYTES = 8
_SIGN, _ONES = 2**63, 2**64 - 1


def sort_keys_of(names: Iterable[bytes], scores: Iterable[float]) -> list[bytes]:
    """Return the sort keys of members, in their given order."""
    score_bits = array("Q", array("d", scores).tobytes())
    # -0 sorts as 0.
    return [
        (bits ^ _ONES if bits > _SIGN else bits | _SIGN).to_bytes(SCORE_BYTES) + name
        for bits, name in zip(score_bits, names, strict=True)
    ]


def sort_key_of(name: bytes, score: float) -> bytes:
    """Return the sort key of one member."""
    return sort_keys_of([name], [score])[0]


def above(score: float) -> bytes:
    """Return the lowest sort key that has a higher score."""
    return (int.from_bytes(sort_key_of(b"", score)) + 1).to_bytes(SCORE_BYTES)


def names_in(sort_keys: Iterable[bytes]) -> list[bytes]:
    """Return the names in sort keys."""
    return [sort_key[SCORE_BYTES:] for sort_key in sort_keys]


def scores_in(sort_keys: Iterable[bytes]) -> list[float]:
    """Return the scores in sort keys."""
    numbers = [int.from_bytes(sort_key[:SCORE_BYTES]) for sort_key in sort_keys]
    packed = array("Q", [n ^ (_SIGN if n >= _SIGN else _ONES) for n in numbers])
    return array("d", packed.tobytes()).tolist()


def by_score(names: Iterable[bytes], scores: Iterable[float]) -> list[bytes]:
    """Sort names by their scores, and those with equal scores by their bytes."""
    return names_in(sorted(sort_keys_of(names, scores)))


class Ranking:
    """The sort keys of a sorted set, in order; a large set uses a ``SortedList``."""

    def __init__(self, entries: list[bytes] | SortedList[bytes]) -> None:
        self.entries = entries
        self._untracked_block_count = 0

    @classmethod
    def of(cls, names: Iterable[bytes], scores: Collection[bytes]) -> Ranking:
        """Sort members, given with their stored scores."""
        return cls(sorted(sort_keys_of(names, parse_scores(scores))))

    def __len__(self) -> int:
        return len(self.entries)

    def untrack(self) -> None:
        """
        Hide the blocks of a sorted list from the garbage collector; call after changes.

        The blocks hold only bytes, and so are in no reference cycle.  Each full
        collection would otherwise visit all sort keys, which takes 100 ms for a
        million.
        """
        # A private name of sortedcontainers, which has no public way to the blocks.
        blocks = vars(self.entries)["_lists"]
        if len(blocks) != self._untracked_block_count:
            self._untracked_block_count = len(blocks)
            for block in filter(gc.is_tracked, blocks):
                ctypes.pythonapi.PyObject_GC_UnTrack(ctypes.py_object(block))

    def rank(self, sort_key: bytes) -> int:
        """Return how many members precede a sort key."""
        if isinstance(self.entries, list):
            return bisect_left(self.entries, sort_key)
        return self.entries.bisect_left(sort_key)

    def at(self, ranks: range) -> list[bytes]:
        """Return the sort keys of consecutive ranks, which may descend."""
        if not ranks:
            return []
        low, high = sorted([ranks[0], ranks[-1]])
        ascending: list[bytes] = self.entries[low : high + 1]
        return ascending[:: ranks.step]
