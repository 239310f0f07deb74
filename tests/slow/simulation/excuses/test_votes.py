"""What excuses a wrong reply for a majority key, and which side must serve it."""

from __future__ import annotations

from tests.support.simulation.excuses.excuse_case import ExcuseCase
from twisted_kvs.requests.majority.rounds import Rounds
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.scenarios.majority_clients import PATTERNS


class MajorityCase(ExcuseCase):
    """Three replicas with majority keys."""

    def setUp(self) -> None:
        simulation = self.start(3, majority_keys=PATTERNS)
        self.injector, self.majority = simulation.injector, simulation.majority

    def after(self, seconds: float) -> float:
        self.cluster.advance(seconds)
        return self.cluster.clock.seconds()


class GapTests(MajorityCase):
    """A fault excuses only what was written before its end, and not for ever."""

    def test_lost_disk(self) -> None:
        """Later writes must be seen, and after convergence the earlier ones, too."""
        between, before = self.majority._gaps.between, self.after(1)
        self.injector.replace(1)
        later = self.after(1)
        self.assertIs(between(before, later), Cause.LOST_DISK)
        self.assertIsNone(between(later, self.after(1)))
        self.assertIsNone(between(before, self.after(11)))

    def test_orderly_change(self) -> None:
        """One change among connected members excuses nothing."""
        self.injector.view(0, 2)
        self.assertIsNone(self.majority._gaps.between(0, self.after(1)))

    def test_two_changes_at_once(self) -> None:
        """The first and the last majority need not meet."""
        self.change_view(0, "remove", self.names[2])
        self.change_view(0, "remove", self.names[1])
        self.assertIs(self.majority._gaps.between(0, self.after(1)), Cause.VIEW_CHANGE)

    def test_change_in_a_partition(self) -> None:
        """The excuse lasts until the other side has the view."""
        between = self.majority._gaps.between
        self.injector.partition(0b100)
        self.injector.view(0, 2)
        self.assertIs(between(self.after(5), self.after(1)), Cause.VIEW_CHANGE)
        self.injector.heal()
        self.assertIsNone(between(self.after(6), self.after(1)))


class CheckerTests(MajorityCase):
    """Broken nodes are noticed."""

    def test_two_sides_after_a_lost_disk(self) -> None:
        """The loss excuses nothing that is written later."""
        self.injector.replace(1)
        self.majority.use_majority_keys(0)
        self.patch(Rounds, "is_majority", lambda *_: True)
        # That checker would notice it first.
        self.patch(self.simulation.monitor.promises, "answered", lambda *_: None)
        with self.caught("majority", ""):
            self.injector.partition(0b001)
            self.after(5)

    def test_minority_writes(self) -> None:
        """A plain write over HTTP stands in for a renewal: it needs no votes."""
        self.injector.partition(0b001)
        self.after(6)
        self.client().put(self.names[1], "major.value", 1)
        with self.caught("majority", "without a majority"):
            self.client().put(self.names[0], "major.value", 2)

    def test_majority_refuses(self) -> None:
        """Here it waits for the absent member."""
        self.patch(Rounds, "is_majority", lambda _, names: len(names) == 3)
        with self.caught("majority", "and refuses"):
            self.majority.leave_with_other_writes(0, False)
