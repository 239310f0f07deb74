"""
The audit of ``--follow``: compares a key again whenever it changes in the target.

This audit finds a flush, the writes of other clients, and a repair that has gone wrong.
The audit writes nothing: the other client may be an application that has switched to
the target too early.

Invariant: an enqueued key stays here until it was seen equal, or is copied anew.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice

from twisted_kvs.core.errors import KVSError
from twisted_kvs.transfer.stores import Key

from .comparison import BATCH_KEYS, SLICE_S, Comparison, Large, cooldown_s

KEYS_MAX = 200_000
"""Limit for the differing keys and the queued large values together."""


class Audit:
    """The keys of a target that are not known to be equal since their last change."""

    def __init__(
        self, comparison: Comparison, now: Callable[[], float], poll: Callable[[], None]
    ) -> None:
        """:param poll: called between two reads; it may enqueue and forget keys."""
        self._comparison, self._now, self._poll = comparison, now, poll
        self._queued: dict[Key, None] = {}
        self._large: dict[Key, float] = {}
        """The large values to compare, each with the time when it was queued."""
        self._cooldown_until: dict[Key, float] = {}
        self.different: dict[Key, str] = {}
        """How each key has differed.  While the source changes, the copy of such a key
        may merely lag."""

    def enqueue(self, keys: Iterable[Key]) -> None:
        """Let ``compare_some`` compare these keys."""
        self._queued.update(dict.fromkeys(keys))

    def forget(self, key: Key) -> None:
        """Drop a key that is copied anew, or left out."""
        for keys in self._queued, self._large, self.different:
            keys.pop(key, None)

    def waiting_since(self) -> float:
        """Return when the oldest large value that is past its cooldown was queued."""
        times = (
            at for key, at in self._large.items() if key not in self._cooldown_until
        )
        return next(times, float("inf"))

    def compare_some(self, *, is_last: bool = False) -> bool:
        """
        Compare all small values and some large values; return whether more wait.

        :param is_last: compare all large values.
        :raises KVSError: if a store fails, or very many keys differ.
        """
        self._compare_small()
        began = self._now()
        self._cooldown_until = {
            k: at for k, at in self._cooldown_until.items() if at > began
        }
        for key in [k for k in self._large if is_last or k not in self._cooldown_until]:
            if (at := self._now()) - began > SLICE_S and not is_last:
                return True
            difference = self._comparison.difference(key, Large(), self._poll)
            if self._large.pop(key, None) is not None and difference:
                self.different[key] = difference
            self._cooldown_until[key] = self._now() + cooldown_s(self._now() - at)
        return False

    def _compare_small(self) -> None:
        comparison = self._comparison
        while batch := list(islice(self._queued, BATCH_KEYS)):
            for key, verdict in comparison.small(batch).items():
                del self._queued[key]
                self.different.pop(key, None)
                if isinstance(verdict, Large):
                    self._large.setdefault(key, self._now())
                    continue
                self._large.pop(key, None)
                if how := comparison.difference(key, verdict, self._poll):
                    self.different[key] = how
            if len(self.different) + len(self._large) > KEYS_MAX:
                raise KVSError(
                    comparison.target.evictions()
                    or f"{comparison.target} was flushed, or other clients write to "
                    "it; to go on, run --follow with --replace"
                )
