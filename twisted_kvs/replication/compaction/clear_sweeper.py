"""
Frees the space of the keys that ``FLUSHDB`` has deleted, a slice at a time.

Each replica erases them as soon as it has the flush's clear (``core/gc/clears.py``),
also while members are away.  When every member has it, it is settled and dropped.

Rule: R65, clears.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby

from attrs import define
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.causality import VersionVector, leq
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.gc.clears import Clear
from twisted_kvs.core.replica.operations import clearing
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.storage.committer import Committer

ERASED_PER_VISIT = 4
"""To erase this many keys takes about as long as compaction's visit of one."""


@define(eq=False, repr=False, slots=False)
class ClearSweeper:
    """Erases, settles and drops the clears of one replica."""

    _log = Logger()

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _stable: Callable[[], VersionVector]
    _writes_seals: Callable[[], bool]
    _kept_from_us: Callable[[], int]
    """Returns the time since which emptied CRDTs are kept."""

    def __attrs_post_init__(self) -> None:
        self._clears = self._replica.antichains.clears
        self._timer = Timer(self._runtime.clock)
        self._is_running = self._is_stopped = False

    @property
    def _may_run(self) -> bool:
        committer = self._committer
        is_held = committer.result.unfolded or committer.is_failing or self._is_stopped
        return self._replica.compactable and not is_held

    def erase_slice(self) -> bool:
        """Erase the next keys at once; return whether more are left."""
        count = ERASED_PER_VISIT * self._runtime.settings.compact_versions
        return self._may_run and clearing.erase(self._replica, count)

    def committed(self) -> None:
        """Begin to erase soon, if a commit has left something to erase."""
        if any(scan.first is not None for scan in self._clears.scans.values()):
            self._timer.start(self._runtime.settings.compact_pause_s, self.start)

    def start(self) -> None:
        """Do all that is due; call this in every round of gossip, too."""
        if self._clears.applied and self._may_run and not self._is_running:
            self._is_running = True
            ensureDeferred(self._sweep()).addBoth(self._ended)

    def stop(self) -> None:
        self._is_stopped = True
        self._timer.cancel()

    def _ended(self, result: Failure | None) -> None:
        self._is_running = False
        if isinstance(result, Failure) and not result.check(DiskFull):
            self._log.failure("internal error while erasing flushed keys", result)

    async def _sweep(self) -> None:
        # A clear may have seen lost writes.  They are given up if a clock names them.
        self._replica.hear_clock(self._clears.upto)
        while self.erase_slice():
            await self._pause()
        if self._runtime.settings.compacts:
            for _, of_key in groupby(self._clears.applied, lambda one: one.version.key):
                await self._remove(list(of_key))
        await self._committer.durable(self._replica.last_commit, with_others=True)

    async def _pause(self) -> None:
        await self._committer.durable(self._replica.last_commit, with_others=True)
        if not self._is_stopped:
            pause_s = self._runtime.settings.compact_pause_s
            await deferLater(self._runtime.clock, pause_s)

    def _is_due(self, of_key: list[Clear]) -> bool:
        """Whether a key has just these clears, and all are erased and stable."""
        key, state = of_key[0].version.key, self._clears
        if not self._may_run or of_key != [
            one for one in state.applied if one.version.key == key
        ]:
            return False
        stable = self._stable()
        return all(
            state.scans[one.version.dot].first is None and leq(one.upto, stable)
            for one in of_key
        )

    async def _remove(self, of_key: list[Clear]) -> None:
        """Take the clears of one key through their next phase, if that is due."""
        replica, count = self._replica, self._runtime.settings.compact_versions
        if all(one.is_settled for one in of_key):
            if self._is_due(of_key):
                replica.drop_clears(of_key)
            return
        for clear in of_key:
            first: str | None = clear.range.first
            while first is not None:
                if not (self._is_due(of_key) and self._writes_seals()):
                    return
                if not self._clears.scans[clear.version.dot].has_others:
                    break
                written, first = clearing.write_outcomes(
                    replica, clear, first, count, kept_from_us=self._kept_from_us()
                )
                self._committer.expect(written)
                await self._pause()
        if self._is_due(of_key) and self._writes_seals():
            self._committer.expect(clearing.settle(replica, of_key))
