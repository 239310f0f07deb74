"""
Times one job at one store.

A node answers a ``DEL``, and removes the tombstone seconds later.  So the CPU time of a
job that writes counts until the store is idle again.  Five to ten seconds after its
last commit, an idle node also cleans up its files.  The next job waits for that, or it
would pay for it.

The speed of a shared machine changes within a second.  So the two stores of a pair
take turns within the job, as often as its replies allow.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from ..settling import BUSY_S
from .jobs import Job
from .stores import Store

TURN_S = 0.02
POLL_S = 0.2
IDLE_CORES = 0.05


class Run:
    """One job at one store."""

    def __init__(self, job: Job, store: Store) -> None:
        self.job, self.store = job, store
        self.replies: list[object] = []
        self.reply_us = self.idle_us = self.clean_us = 0.0
        """CPU time of an item until the last reply, idleness, and the clean-up."""
        self._work = job.work(store)
        self._began_s: float | None = None
        self._written_at = store.written_at()

    def take_turn(self) -> bool:
        """Go on for a short time; return whether the job has more to do."""
        if self._began_s is None:
            self._began_s = self.store.cpu_s()
        ends_at, count = time.monotonic() + TURN_S, len(self.replies)
        for reply in self._work:
            self.replies.append(reply)
            if time.monotonic() > ends_at:
                break
        if len(self.replies) == count:
            return False
        self.reply_us = self.idle_us = self.clean_us = self._item_us()
        return True

    def finish(self, quiet_s: float) -> None:
        """Count the work that the writes of the job have left behind; 0: none."""
        if quiet_s and self.store.written_at() != self._written_at:
            until_idle(self.store, quiet_s)
            self.idle_us = self._item_us()
            until_clean(self.store)
            self.clean_us = self._item_us()

    def _item_us(self) -> float:
        assert self._began_s is not None
        # Less the idle use, a very short job could come out below zero.
        return max(self.store.cpu_s() - self._began_s, 1e-6) / self.job.items * 1e6


def take_turns(runs: Sequence[Run]) -> None:
    """Go on until each run has its last reply."""
    while runs:
        runs = [run for run in runs if run.take_turn()]


def until_idle(store: Store, quiet_s: float) -> None:
    """Wait until a store has not written for ``quiet_s``, and no longer computes."""

    def is_idle() -> bool:
        before_s = store.cpu_s()
        time.sleep(POLL_S)
        computes = store.cpu_s() - before_s > IDLE_CORES * POLL_S
        return not computes and time.time() - store.written_at() > quiet_s

    store.primary.until("rest", lambda: is_idle() or None, within_s=BUSY_S, every_s=0)


def until_clean(store: Store) -> None:
    """Wait until an idle store has cleaned up its files."""
    store.primary.until(
        "clean-up", lambda: store.is_clean() or None, within_s=BUSY_S, every_s=POLL_S
    )
