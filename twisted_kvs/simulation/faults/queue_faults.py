"""
Faults, graceful stops and removals that hit a simulated node while producers and
consumers of job queues are at work.
"""

from __future__ import annotations

from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.queue_clients import QueueClients

from .injector import FaultInjector


class QueueFaults:
    """
    The faults that the simulator injects only in runs whose clients use Redis lists and
    sorted sets as job queues.
    """

    def __init__(
        self, testbed: Testbed, injector: FaultInjector, clients: QueueClients
    ) -> None:
        self._testbed, self._injector, self._clients = testbed, injector, clients
        self._cluster = testbed.cluster

    @operation
    def restart_at_work(self, after_primary: int, draw: int, drains: bool) -> None:
        """
        Stop the primary, or the node ``after_primary`` places after it, gracefully and
        start it again, while clients push and pop jobs.
        """
        node = self.primary() + after_primary
        self._clients.work_queue(draw)
        self._injector.stop_during(
            node, lambda: self._clients.produce(node + 1, draw), drains=drains
        )
        self._injector.start(node)
        self._clients.work_queue(draw + 1)

    @operation
    def remove_at_work(self, after_primary: int, at: int, draw: int) -> None:
        """
        Remove the primary, or the node ``after_primary`` places after it, from the view
        while clients push and pop jobs; then let time pass.
        """
        node = self.primary() + after_primary
        self._clients.work_queue(draw)
        self._injector.view(at, node)
        self._clients.work_queue(draw + 1)
        self._cluster.advance(draw % 4)

    @operation
    def restore_at_work(self, node: int, draw: int) -> None:
        """
        Back up a node's disk, let clients push and pop jobs, and restart the node from
        that backup.
        """
        self._injector.backup(node)
        self._clients.work_queue(draw)
        self._cluster.advance(draw % 5)
        self._injector.restore(node)

    @operation
    def hold_primary(self, milliseconds: int) -> None:
        """Block the primary with simulated CPU work, as a slow script does."""
        process = self._testbed.main(self._testbed.at(self.primary()))
        if process is not None and process.paused_at is None:
            self._testbed.timeline.note(Cause.BUSY)
            self._testbed.events["held by work"] += 1
            self._cluster.work(process, milliseconds / 1000)
            self._cluster.advance(milliseconds / 1000 + 0.002)

    @operation
    def shift_clock(self, node: int, seconds: int) -> None:
        """A wall clock jumps ahead or back, and a client pushes at its node."""
        name, events = self._testbed.at(node), self._testbed.events
        skew_us = self._cluster.skew_us.get(name, 0) + seconds * 1_000_000
        self._cluster.set_skew(name, skew_us)
        self._clients.produce(node, seconds)
        events["written with a wrong clock"] += 1
        events["written before the last write"] += seconds < 0

    def primary(self) -> int:
        """Return the number of a node that acts as the primary; 0 if none does."""
        nodes, names = self._cluster.nodes, self._testbed.names
        leading = [n for n in names if n in nodes and nodes[n].primary_order.is_primary]
        return names.index(leading[0]) if leading else 0
