"""
If one of three replicas is sick, the other two keep answering (``guarantees.md``).

Each fault strikes each role, with and without a stop of another node, by default and
with early answers.
"""

from __future__ import annotations

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.one_sick_node import (
    CLOSED,
    LAST,
    LAST_ROUND,
    PRIMARY,
    ROLES,
    SUCCESSOR,
    Case,
    Remark,
    Trial,
)


def limits_s(case: Case) -> dict[str, float]:
    """Return the promised times, by the kind of request."""
    limits = {"http": 1.0, "read": 1.0, "write": 1.0, "decision": 1.0, "majority": 2.0}
    if PRIMARY in (case.sick, case.stopped):
        limits |= {"write": 7.0, "decision": 7.0, "majority": 7.0}
    if case.sick == PRIMARY and case.early:
        limits |= {"read": 5.0 if case.fault == "stalled" else 4.0}
    return limits


def may_fail(case: Case, error: Remark) -> bool:
    """Return whether a command may get an error: a sick primary has got it."""
    if case.sick != PRIMARY or error.round == LAST_ROUND:
        return False
    if error.text == CLOSED:
        return case.early
    return error.kind in ("decision", "majority") and error.text.startswith("UNKNOWN")


def may_be_missed(case: Case, wrong: Remark) -> bool:
    """Return whether a primary has answered a write as it fell sick, with one copy."""
    if case.sick != PRIMARY or wrong.kind not in ("read", "decision"):
        return False
    # A disk that falls sick after the first round shows it at the next write.
    return wrong.round <= (2 if case.early else int(case.fault == "deaf"))


class PrimaryTests(SynchronousTestCase):
    """The primary is sick."""

    sick = PRIMARY
    maxDiff = None

    def check(self, fault: str) -> None:
        stops = [None, *(role for role in ROLES if role != self.sick)]
        for seed, (stopped, early) in enumerate(product(stops, (False, True))):
            case = Case(fault, self.sick, stopped, early)
            trial, limits = Trial(case, seed).run(), limits_s(case)
            wrong = [one for one in trial.wrong if not may_be_missed(case, one)]
            errors = [one for one in trial.errors if not may_fail(case, one)]
            late = {kind: s for kind, s in trial.took_s.items() if s > limits[kind]}
            self.assertEqual((wrong, errors, late), ([], [], {}), case)

    def test_full(self) -> None:
        """The primary's commits fail."""
        self.check("full")

    def test_stalled(self) -> None:
        """The primary's commits do not end."""
        self.check("stalled")

    def test_locked(self) -> None:
        """The primary's commits wait for a lock, and then fail."""
        self.check("locked")

    def test_paused(self) -> None:
        """The primary's process stands still, with open connections."""
        self.check("paused")

    def test_killed(self) -> None:
        """The primary's port refuses connections."""
        self.check("killed")

    def test_deaf(self) -> None:
        """No message reaches the primary."""
        self.check("deaf")

    def test_mute(self) -> None:
        """No message leaves the primary."""
        self.check("mute")

    def test_undiallable(self) -> None:
        """The primary gets only the answers to its own requests."""
        self.check("undiallable")


class SuccessorTests(PrimaryTests):
    """The sick node would be the next primary."""

    sick = SUCCESSOR


class LastTests(PrimaryTests):
    """The sick node is last in the failover order."""

    sick = LAST


class WitnessTests(SynchronousTestCase):
    """Two replicas and a proxy, which votes as a witness."""

    def test_deaf_primary(self) -> None:
        """
        A deaf primary leaves no record of writes that only it has, so majority keys
        stay available.
        """
        for seed in range(6):
            trial = Trial(Case("deaf", PRIMARY, None, early=False, k=2), seed).run()
            self.assertEqual([e for e in trial.errors if e.round == LAST_ROUND], [])
