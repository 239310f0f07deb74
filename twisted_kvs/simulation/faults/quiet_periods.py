"""Periods without new faults, in which the excuses of earlier faults run out."""

from __future__ import annotations

from twisted_kvs.simulation.excuses.promises import NO_REPLICA, SETTLED_S
from twisted_kvs.simulation.testbed import POLL_S, Testbed, operation

from .injector import FaultInjector


class QuietPeriods:
    """Suspends the faults, so that checkers can demand all guarantees again."""

    def __init__(self, testbed: Testbed, injector: FaultInjector) -> None:
        self._testbed, self._injector = testbed, injector

    @operation
    def suspend_faults(self) -> None:
        """Network and disks recover for a while.  Nodes that are down stay down."""
        self._injector.heal()
        self._injector.end_noise()
        for node in range(len(self._testbed.names)):
            self._injector.stop_twin(node)
            self._injector.full(node, False)
            self._injector.slow(node, 2)
        self.settle()

    def settle(self) -> None:
        """Wait until Redis commands must be linearizable; give up if a fault lasts."""
        cluster, find = self._testbed.cluster, self._testbed.timeline.find
        for _ in range(round(2 * SETTLED_S / POLL_S)):
            if not find(NO_REPLICA, since=cluster.clock.seconds() - SETTLED_S):
                return
            cluster.advance(POLL_S)
