"""
Schedules the clean-up that removes deleted values from the files of a store.

Until then such a value stays in ``kvs.commits``, in spare pieces and in the
write-ahead log.  An idle store erases these copies, and also returns its free disk
space.  A busy store only erases them.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from dataclasses import KW_ONLY, dataclass

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from .writing import CommitWriter

IDLE_AFTER_S = 5.0
"""After this long without a commit the store is idle."""
ERASE_S = 60.0
"""How often a busy store erases deleted values.  Commits are slower while the WAL grows
again."""
READER_WARNING_S = 3 * IDLE_AFTER_S
"""The node warns if a reader has kept the WAL from being reused for this long."""


@dataclass(eq=False, repr=False)
class CleanupTimer:
    """Runs while an open store has something to clean up."""

    _log = Logger()

    clock: IReactorTime | None
    """None: the timer never runs."""
    writer: CommitWriter
    _: KW_ONLY
    snapshots: Sized
    is_maintaining: Callable[[], bool]
    rest: Callable[[], None]

    def __post_init__(self) -> None:
        self._timer: IDelayedCall | None = None
        self._has_committed = self._had_foreign_reader = False
        self._since_erase_s = self._pinned_s = 0.0

    def start(self, *, wrote: bool = False) -> None:
        """:param wrote: whether there was a commit, so that the store is not idle."""
        self._has_committed |= wrote
        if self.clock is not None and self._timer is None:
            self._timer = self.clock.callLater(IDLE_AFTER_S, self._tick)

    def stop(self) -> None:
        self.clock = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        self._timer = None
        self._since_erase_s += IDLE_AFTER_S
        space = self.writer.space
        is_foreign = space.has_foreign_reader
        if is_foreign != self._had_foreign_reader:  # Each reader gets its own warning.
            self._had_foreign_reader, self._pinned_s = is_foreign, 0.0
        self._pinned_s = (
            self._pinned_s + IDLE_AFTER_S if space.wal_pinned_since else 0.0
        )
        if self._pinned_s == READER_WARNING_S:
            self._log.warn(
                "the write-ahead log grows, and keeps deleted values, because {reader} "
                "reads the database; that began at least {seconds:.0f} s ago",
                reader="another program"
                if is_foreign
                else "an export or a transfer to a peer",
                seconds=READER_WARNING_S - IDLE_AFTER_S,
            )
        if not (self._has_committed or self.is_maintaining() or self.snapshots):
            self._since_erase_s = 0.0
            self.rest()
            return
        if (self._since_erase_s >= ERASE_S or self._pinned_s) and not self.snapshots:
            self._since_erase_s = 0.0
            self.writer.erase_soon()
        self._has_committed = False
        self.start()
