"""
A simulated disk: commits take time, can fail, and can be lost in a crash.

No commit is durable before its delay has passed, so a node that answers too early is
found out.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.replica.state import Commit, CommitResult
from twisted_kvs.slots import WHOLE, SlotRange
from twisted_kvs.storage.memory import MemoryStorage
from twisted_kvs.storage.sqlite.narrowing import narrow_memory

SLOW_S = 0.02
"""A commit that takes at least this long is counted as slow."""


class SimulatedDisk(MemoryStorage):
    """An in-memory store whose commits become durable as virtual time passes."""

    def __init__(
        self,
        clock: IReactorTime,
        rng: random.Random,
        *,
        delay_s: tuple[float, float],
        on_commit: Callable[[Commit], None],
    ) -> None:
        """
        :param on_commit: called when a commit begins, before any other node can know of
            its writes.
        """
        super().__init__(manual=True)
        self.clock = clock
        """That of the disk's process: no commit ends while it is suspended."""
        self._rng = rng
        self.delay_s = delay_s
        """Shortest and longest time of a commit; can be raised for a while."""
        self._on_commit = on_commit
        self.full = False
        self.refused = 0
        """The number of commits that failed because the disk was full."""
        self.slow = 0
        """The number of commits that took at least ``SLOW_S``."""
        self.slot_range = WHOLE
        """The slots of the group whose store is on this disk."""

    def commit(self, commit: Commit) -> Deferred[CommitResult]:
        self._on_commit(commit)
        done = super().commit(commit)
        delay = self._rng.uniform(*self.delay_s)
        self.slow += delay >= SLOW_S
        self.clock.callLater(delay, self._end, commit)
        return done

    def close_snapshots(self) -> int:
        """Close all snapshots, as SQLite's store does for a long log; count them."""
        snapshots = list(self._snapshots)
        for snapshot in snapshots:
            snapshot.close()
        return len(snapshots)

    @property
    def serial(self) -> int:
        """Number of commits since the disk was new."""
        return self._tally.serial

    def copied(self) -> SimulatedDisk:
        """Return a copy of what is durable: a backup, or a cloned machine's disk."""
        made = SimulatedDisk(
            self.clock, self._rng, delay_s=self.delay_s, on_commit=self._on_commit
        )
        own = vars(made)
        stored = {
            name: value
            for name, value in vars(self).items()
            if name not in ("clock", "_rng", "_on_commit", "_waiting", "_snapshots")
        }
        # Copied together, because the attributes share rows.
        own.update(copy.deepcopy(stored))
        made.full, made.refused, made.slow = False, 0, 0
        return made

    def narrow(self, slot_range: SlotRange, keeps: Callable[[str], bool]) -> None:
        """Split the store: keep only the keys of the group with ``slot_range``."""
        super().__init__(manual=True, content=narrow_memory(self, keeps).content)
        self.slot_range = slot_range

    def _end(self, commit: Commit) -> None:
        if self.waiting is not commit:
            return  # A crash came first.
        if self.full:
            self.refused += 1
            self.fail_next(DiskFull("no room on the simulated disk"))
        self.flush()
