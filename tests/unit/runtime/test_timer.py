"""Tests for ``Timer``."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.runtime.timer import Timer


class TimerTests(SynchronousTestCase):
    """A timer holds at most one call."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.timer = Timer(self.clock)
        self.calls: list[str] = []

    def test_first_start_counts(self) -> None:
        """A start changes nothing while a call is pending."""
        self.timer.start(2, self.calls.append, "first")
        self.timer.start(1, self.calls.append, "second")
        self.clock.advance(1)
        self.assertEqual((self.calls, self.timer.is_set), ([], True))
        self.clock.advance(1)
        self.assertEqual((self.calls, self.timer.is_set), (["first"], False))

    def test_cancel(self) -> None:
        """Cancelling removes a pending call, and is harmless at any other time."""
        self.timer.cancel()
        self.timer.start(1, self.calls.append, "cancelled")
        self.timer.cancel()
        self.timer.cancel()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.timer.start(1, self.calls.append, "called")
        self.clock.advance(1)
        self.timer.cancel()
        self.assertEqual(self.calls, ["called"])

    def test_start_from_the_call(self) -> None:
        """The called function may start the timer anew."""
        self.timer.start(1, self.timer.start, 1, self.calls.append, "again")
        self.clock.pump([1, 1])
        self.assertEqual(self.calls, ["again"])
