"""
Removes all replicas of a cluster, and ends each as early as an operator may.

The proxies that take their places have no data yet.  Faults that are drawn one by one
seldom remove more than one replica before its successor has caught up.

Rule: R16, view.
"""

from __future__ import annotations

from itertools import compress

from attrs import define
from twisted.internet.defer import Deferred

from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.simulation.checks.last_copies import check_copied
from twisted_kvs.simulation.excuses.destruction import vv_on
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import PARTITIONED, SETTLED_S
from twisted_kvs.simulation.model.oracle import joined
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients

from .injector import FaultInjector
from .quiet_periods import QuietPeriods

STALL_MS = 2800
"""How long the disks of the successors stall, so that a copy outlasts a view change."""
COPY_S = 120.0
"""Seconds within which a removal is answered."""


@define(eq=False, repr=False, slots=False)
class Removals:
    """The operation that removes all replicas."""

    _testbed: Testbed
    _clients: Clients
    _injector: FaultInjector
    _quiet_periods: QuietPeriods

    @operation
    def remove_replicas(self, draw: int, at_once: bool, force: bool) -> None:
        """
        Remove the replicas, end them, and add them again.

        :param at_once: whether all removals are sent together, to different replicas.
        :param force: whether the removals do not wait.  The replicas are then stopped
            in order; otherwise they are killed.
        """
        testbed, injector = self._testbed, self._injector
        injector.repair_nodes()
        injector.readd_removed()
        self._quiet_periods.suspend_faults()
        proxies = [testbed.names.index(name) for name in testbed.proxies()]
        views = {node.members.view for node in testbed.cluster.nodes.values()}
        if not proxies or len(views) != 1:
            return
        replicas = testbed.cluster.nodes[testbed.at(proxies[0])].members.replicas()
        since = testbed.timeline.now - SETTLED_S
        excuse = testbed.timeline.find((*PARTITIONED, Cause.PAUSE), since=since)
        self._clients.put(draw, testbed.names.index(replicas[0]), draw)
        self._clients.finish()
        for node in proxies:
            injector.stall(node, STALL_MS)

        had = joined(*[vv_on(testbed.cluster.disks[name]) for name in replicas])
        gone: list[Name] = []
        for names in [replicas] if at_once else [(name,) for name in replicas]:
            asked = [name for name in replicas if name not in gone]
            removals = [
                self._remove(asked[(draw + number) % len(asked)], name, force=force)
                for number, name in enumerate(names)
            ]
            results = [testbed.cluster.wait(one, limit_s=COPY_S) for one in removals]
            for name in compress(names, results):
                gone.append(name)
                self._end(name, gone, had, excuse, is_orderly=force)
        injector.readd_removed()

    def _remove(self, at: Name, name: Name, *, force: bool) -> Deferred[bool]:
        """Remove a member; the result says whether that has succeeded."""
        testbed, node = self._testbed, self._testbed.cluster.nodes[at]
        testbed.events["view change asked"] += 1
        removal = testbed.timeline.change_view(node, "remove", name, force=force)
        answered = removal.addCallbacks(lambda _: True, self._injector.refused)
        return answered.addCallback(bool)

    def _end(
        self,
        name: Name,
        gone: list[Name],
        had: VersionVector,
        excuse: Cause | None,
        *,
        is_orderly: bool,
    ) -> None:
        node = self._testbed.names.index(name)
        if is_orderly:
            self._injector.stop(node)
        else:
            self._injector.kill(node)
        check_copied(self._testbed.cluster, self._testbed.verdicts, gone, had, excuse)
