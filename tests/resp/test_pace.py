"""Long work takes turns with everything else."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.resp.pace import SLICE_S, TimeSlice


class PaceTests(SynchronousTestCase):
    """All who share a pace share one slice of a turn."""

    def test_slices(self) -> None:
        """Work goes on within the slice, and in the next turn after it."""
        clock = Clock()
        pace = TimeSlice(clock)
        for _ in range(2):
            self.successResultOf(ensureDeferred(pace.keep()))
            clock.rightNow += SLICE_S / 2
            self.successResultOf(ensureDeferred(pace.keep()))
            clock.rightNow += SLICE_S
            waiting = ensureDeferred(pace.keep())
            self.assertNoResult(waiting)
            clock.advance(0)
            self.successResultOf(waiting)
