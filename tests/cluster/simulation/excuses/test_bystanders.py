"""A sick node that is not the primary excuses nothing at the other nodes."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.fault_log import FaultLog
from twisted_kvs.simulation.excuses.promises import NO_ANSWER, OLD_READS
from twisted_kvs.simulation.excuses.reply_limits import (
    BUSY_S,
    LONG_STEP_S,
    REPLY_S,
    reply_limit_s,
)
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites


class BystanderTests(ClusterCase):
    """Node 0 is the primary."""

    def setUp(self) -> None:
        simulation = self.start(3)
        self.injector, self.timeline = simulation.injector, simulation.testbed.timeline
        self.cluster.advance(1)

    def excused(self) -> list[int]:
        """List the nodes whose clients may get no answer."""
        find, now = self.timeline.find, self.timeline.now
        found = [find(NO_ANSWER, since=now, clients=[name]) for name in self.names]
        return [at for at, cause in enumerate(found) if cause]

    def test_a_replica(self) -> None:
        """The slow disk of a replica excuses late replies only to its own clients."""
        self.injector.slow(2, 900)
        self.assertEqual(self.excused(), [2])
        now = self.timeline.now
        limits = [
            reply_limit_s(self.timeline, n, now, only_reads=False) for n in self.names
        ]
        self.assertEqual(limits, [REPLY_S, REPLY_S, BUSY_S])

    def test_a_large_command(self) -> None:
        """
        A large command gets more time only in a failover, and only for its own key at
        its own node.
        """

        def limits(key: str) -> list[float]:
            return [
                reply_limit_s(
                    self.timeline, name, now, only_reads=True, words=["GET", key]
                )
                for name in others
            ]

        now, others = self.timeline.now, self.names[1:]
        self.timeline.long_step_at[others[0], "large"] = now
        self.assertEqual(limits("large"), [REPLY_S, REPLY_S])
        self.injector.kill(0)
        self.assertEqual(limits("large"), [REPLY_S + LONG_STEP_S, REPLY_S])
        self.assertEqual(limits("small"), [REPLY_S, REPLY_S])

    def test_a_commit_that_outlasts_the_fault(self) -> None:
        """The disk counts as slow until that commit ends."""
        disk = self.cluster.disks[self.names[2]]
        disk.delay_s = 0.8, 0.8
        self.simulation.clients.put(0, 2, 0)
        self.cluster.advance(0.1)
        self.injector.slow(2, 2)
        self.cluster.advance(0.4)
        self.assertEqual(self.excused(), [2])
        self.cluster.advance(0.4)
        self.assertEqual(self.excused(), [])

    def test_the_primary(self) -> None:
        """All clients depend on it."""
        self.injector.slow(0, 900)
        self.assertEqual(self.excused(), [0, 1, 2])

    def test_beside_a_fault_of_the_primary(self) -> None:
        """Commands may then go to any replica."""
        self.injector.slow(2, 900)
        self.injector.full(0, True)
        self.assertEqual(self.excused(), [0, 1, 2])

    def test_stale_marks(self) -> None:
        """
        A stale mark is excused only if the session needs a write of the sick node.
        """
        self.injector.pause(2, 500)
        may_be_stale, now = self.simulation.clients.may_be_stale, self.timeline.now
        asked = self.simulation.testbed.process_of(self.names[1])
        assert asked is not None
        found = [may_be_stale(now, asked, [writer]) for writer in self.names[1:]]
        self.assertEqual(found, [None, Cause.PAUSE])

    def test_stale_listing(self) -> None:
        """A page needs a write that died with its node, although no session does."""
        simulation = Simulation(
            Settings(local_keys=("*",)), nodes=2, k=2, sites=Sites("ab", 80)
        )
        clients, writer = simulation.clients, simulation.clients.sessions[0]
        for _ in range(2):  # The second push waits for the answer to the first.
            clients.put(0, 1, 0)
            clients.until_answered(writer)
        simulation.injector.kill(1)
        clients.put(0, 0, 1)
        clients.until_answered(writer)
        clients.list(1, 0, 0)
        simulation.cluster.advance(1)
        self.assertEqual(simulation.cluster.errors, [])
        self.assertEqual(simulation.events["read stale"], 1)

    def test_sites(self) -> None:
        """The primary of a site counts for that site, and another replica for none."""
        simulation = Simulation(nodes=4, k=4, sites=Sites("aabb", 80))
        self.names, self.timeline = simulation.names, simulation.testbed.timeline
        order = simulation.cluster.nodes[self.names[2]].primary_order.of("b")
        primary, other = map(self.names.index, order.queue()[:2])
        simulation.injector.slow(other, 900)
        self.assertEqual(self.excused(), [other])
        simulation.injector.slow(primary, 900)
        self.assertEqual(self.excused(), [2, 3])

    def test_a_handover(self) -> None:
        """Only the disks of the old and the next primary can disturb the reads."""
        for place, cause in (2, None), (1, Cause.SLOW_TAKEOVER):
            self.setUp()
            name = self.node(0).primary_order.queue()[place]
            self.injector.slow(self.names.index(name), 900)
            self.injector.stop(0)
            self.cluster.advance(1)
            self.assertIs(self.timeline.find(OLD_READS, since=0), cause)

    def test_at_the_end_of_a_history(self) -> None:
        """The log of faults, too, excuses nothing at unaffected nodes."""
        log = FaultLog(self.timeline)
        self.injector.pause(2, 500)
        for _ in range(10):
            self.cluster.advance(0.1)
            log.on_time_step()
        found = [log.find_for([name], NO_ANSWER, 0, 3) for name in self.names]
        self.assertEqual(found, [None, None, Cause.PAUSE])
