"""
Checks that a primary which stops hands its writes over, or logs why it cannot.

Its successors, the replicas that could take over, have full or stalled disks in these
cases, or stop too.

Invariant: if the successors recover in time, one of them gets the primary's writes.  If
the primary gives up, its log names a fault that the named replica really had.

Rule: R38, failover and handover.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Mapping

from twisted.logger import LogEvent

from twisted_kvs.core.causality import Name, VersionVector, leq
from twisted_kvs.simulation.excuses.events import Cause, Verdicts
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import SimulatedCluster


class Ailment(enum.Enum):
    """
    The fault of a successor.  The value is a pattern that finds the successor's name in
    a log line.
    """

    FULL_DISK = r"the disk of (\S+) is full"
    STALLED_DISK = r"the disk of (\S+) stalls"
    STOP = r"([^\s(]+) is stopping"


class HandoverChecks:
    """Compares the outcome of a handover with the faults that it has met."""

    def __init__(self, cluster: SimulatedCluster, verdicts: Verdicts) -> None:
        self._cluster, self._verdicts = cluster, verdicts

    def check_passed_on(
        self, primary: Name, written: VersionVector, excuse: Cause | None
    ) -> None:
        """Check that a running node has what a primary had when its stop began."""
        vvs = [node.replica.durable.vv for node in self._cluster.nodes.values()]
        is_passed_on = any(leq(written, vv) for vv in vvs)
        if (
            self._verdicts.judges("promises: sick successors", excuse)
            and not is_passed_on
        ):
            problem = f"{primary} has stopped without passing on {written}"
            raise Violation("promises", problem)

    def check_causes(
        self,
        logged: Iterable[LogEvent],
        ailments: Mapping[Name, set[Ailment]],
        excuse: Cause | None,
    ) -> None:
        """Check that each failed handover blames a replica only for its own faults."""
        for obstacle in [event["obstacle"] for event in logged if "obstacle" in event]:
            if not self._verdicts.judges(
                "promises: causes of failed handovers", excuse
            ):
                continue
            is_true = all(
                ailment in ailments.get(name, ())
                for ailment in Ailment
                for name in re.findall(ailment.value, obstacle)
            )
            if not is_true or "gives no reason" in obstacle:
                problem = f"a handover logs '{obstacle}' after {dict(ailments)}"
                raise Violation("promises", problem)
