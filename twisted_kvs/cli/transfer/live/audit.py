"""
Compares each key again that has changed in the target of a copy that follows.

That finds a flush, the writes of other clients, and a repair that has gone wrong.  The
audit writes nothing: the other client may be an application that has switched early.

Invariant: a noted key stays here until it was seen equal, or is copied anew.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice

from twisted_kvs.cli.transfer.stores import Key
from twisted_kvs.core.errors import KVSError

from .comparison import BATCH_KEYS, SLICE_S, Comparison, Large, rest_s

KEPT_MAX = 200_000
"""Limit for the keys that differ, and the large values that wait, together."""


class Audit:
    """The keys of a target that are not known to be equal since their last change."""

    def __init__(
        self, comparison: Comparison, now: Callable[[], float], hear: Callable[[], None]
    ) -> None:
        """:param hear: called between two pages; it may note and forget keys."""
        self._comparison, self._now, self._hear = comparison, now, hear
        self._noted: dict[Key, None] = {}
        self._large: dict[Key, float] = {}
        """Each with the time since which it waits."""
        self._rests: dict[Key, float] = {}
        self.different: dict[Key, str] = {}
        """Each with how it differed.  While the source changes, it may only lag."""

    def note(self, keys: Iterable[Key]) -> None:
        """Let ``step`` compare these keys."""
        self._noted.update(dict.fromkeys(keys))

    def forget(self, key: Key) -> None:
        """Drop a key that is copied anew, or left out."""
        for keys in self._noted, self._large, self.different:
            keys.pop(key, None)

    def oldest(self) -> float:
        """Return since when a large value has waited that does not rest."""
        due = (at for key, at in self._large.items() if key not in self._rests)
        return next(due, float("inf"))

    def step(self, *, is_last: bool = False) -> bool:
        """
        Compare all small values and some large ones; return whether more are due.

        :param is_last: compare all large ones.
        :raises KVSError: if a store fails, or very many keys differ.
        """
        self._compare_small()
        began = self._now()
        self._rests = {k: at for k, at in self._rests.items() if at > began}
        for key in [k for k in self._large if is_last or k not in self._rests]:
            if (at := self._now()) - began > SLICE_S and not is_last:
                return True
            how = self._comparison.difference(key, Large(), self._hear)
            if self._large.pop(key, None) is not None and how:
                self.different[key] = how
            self._rests[key] = self._now() + rest_s(self._now() - at)
        return False

    def _compare_small(self) -> None:
        comparison = self._comparison
        while batch := list(islice(self._noted, BATCH_KEYS)):
            for key, verdict in comparison.small(batch).items():
                del self._noted[key]
                self.different.pop(key, None)
                if isinstance(verdict, Large):
                    self._large.setdefault(key, self._now())
                    continue
                self._large.pop(key, None)
                if how := comparison.difference(key, verdict, self._hear):
                    self.different[key] = how
            if len(self.different) + len(self._large) > KEPT_MAX:
                raise KVSError(
                    comparison.target.evictions()
                    or f"{comparison.target} was flushed, or other clients write to "
                    "it; to go on, run --follow with --replace"
                )
