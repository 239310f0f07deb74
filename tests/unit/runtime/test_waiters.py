"""Tests for ``Waiters``."""

from __future__ import annotations

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.runtime.waiters import Waiters


class WaitersTests(SynchronousTestCase):
    """Callers wait for one event."""

    def test_order(self) -> None:
        """All callers get the result, the oldest first."""
        waiters, woken = Waiters[int](), list[tuple[int, str]]()
        for name in "ab":
            waiters.wait().addCallback(lambda n, name: woken.append((n, name)), name)
        waiters.wake(1)
        self.assertEqual(woken, [(1, "a"), (1, "b")])

    def test_cancelled(self) -> None:
        """A caller that gives up does not affect the others."""
        waiters, cancelled = Waiters[int](), list[object]()
        first, second = waiters.wait(cancelled.append), waiters.wait()
        first.cancel()
        waiters.wake(1)
        self.failureResultOf(first, CancelledError)
        self.assertEqual((cancelled, self.successResultOf(second)), ([first], 1))

    def test_waiting_again(self) -> None:
        """A caller that waits again when it is woken gets the next result."""
        waiters = Waiters[int]()
        again = waiters.wait().addCallback(lambda _: waiters.wait())
        waiters.wake(1)
        self.assertNoResult(again)
        waiters.wake(2)
        self.assertEqual(self.successResultOf(again), 2)
