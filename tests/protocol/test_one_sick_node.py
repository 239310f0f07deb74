"""
One sick node of three harms nobody else: the table in ``docs/guide/guarantees.md``.

Each fault strikes each role, with and without a stop of another node, by default and
with early answers.
"""

from __future__ import annotations

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.one_sick_node import (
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
        limits |= {"decision": 7.0, "majority": 7.0}
    if case.sick == PRIMARY and case.early:
        limits |= {"read": 4.0, "write": 4.0}
    if case.sick == PRIMARY and case.fault == "stalled":
        limits |= {"write": 7.0, "decision": 10.0, "majority": 10.0}
        limits["read"] = 7.0 if case.early else 1.0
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


class Roles:
    """A test for each role of the sick node."""

    fault: str
    maxDiff = None

    def check(self, sick: int) -> None:
        stops = [None, *(role for role in ROLES if role != sick)]
        for seed, (stopped, early) in enumerate(product(stops, (False, True))):
            case = Case(self.fault, sick, stopped, early)
            trial, limits = Trial(case, seed).run(), limits_s(case)
            wrong = [one for one in trial.wrong if not may_be_missed(case, one)]
            errors = [one for one in trial.errors if not may_fail(case, one)]
            late = {kind: s for kind, s in trial.took_s.items() if s > limits[kind]}
            self.assertEqual((wrong, errors, late), ([], [], {}), case)

    def test_primary(self) -> None:
        """The others fail over."""
        self.check(PRIMARY)

    def test_successor(self) -> None:
        """It would be the next primary."""
        self.check(SUCCESSOR)

    def test_last(self) -> None:
        """It is last in the failover order."""
        self.check(LAST)


class FullDiskTests(Roles, SynchronousTestCase):
    """Its commits fail."""

    fault = "full"


class StalledDiskTests(Roles, SynchronousTestCase):
    """Its commits do not end."""

    fault = "stalled"


class LockedDiskTests(Roles, SynchronousTestCase):
    """Its commits wait for a lock, and then fail."""

    fault = "locked"


class PausedTests(Roles, SynchronousTestCase):
    """Its process stands still, with open connections."""

    fault = "paused"


class KilledTests(Roles, SynchronousTestCase):
    """Its port refuses connections."""

    fault = "killed"


class DeafTests(Roles, SynchronousTestCase):
    """No message reaches it."""

    fault = "deaf"


class MuteTests(Roles, SynchronousTestCase):
    """No message leaves it."""

    fault = "mute"


class UndiallableTests(Roles, SynchronousTestCase):
    """It gets only the answers to its own requests."""

    fault = "undiallable"
