"""The order of a sorted set, which is kept in memory and never stored."""

from __future__ import annotations

from bisect import bisect_left, bisect_right


class Ranking:
    """The members of a sorted set and their scores, by score and then by name."""

    def __init__(self, names: list[bytes], scores: list[float]) -> None:
        # Two sorts with plain keys take half the time of one with pairs.
        places = list(range(len(names)))
        if len(set(scores)) < len(scores):
            places.sort(key=names.__getitem__)
        places.sort(key=scores.__getitem__)
        self.names = list(map(names.__getitem__, places))
        self.scores = list(map(scores.__getitem__, places))

    def rank(self, name: bytes, score: float) -> int:
        """Return the rank that a member with this score has, or would have."""
        first = bisect_left(self.scores, score)
        return bisect_left(self.names, name, first, bisect_right(self.scores, score))

    def move(self, name: bytes, old: bytes | None, new: bytes | None) -> None:
        """Follow a change of a member's stored score; None: it is not a member."""
        if old is not None:
            at = self.rank(name, float(old))
            del self.names[at], self.scores[at]
        if new is not None:
            at = self.rank(name, score := float(new))
            self.names.insert(at, name)
            self.scores.insert(at, score)
