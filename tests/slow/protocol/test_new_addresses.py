"""R15: nodes restart at new addresses behind a slow DNS, as in Kubernetes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.logger import LogLevel, capturedLogs, formatEvent

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.cluster.members import RESTART_S
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.network import NAT
from twisted_kvs.simulation.world.sites import Sites

MIN_READY_S = 5
"""The chart's pause between two pods."""


@contextmanager
def warnings() -> Iterator[list[str]]:
    """Fill a list with the warnings and errors of this block, at its end."""
    lines: list[str] = []
    with capturedLogs() as events:
        yield lines
    lines += [formatEvent(one) for one in events if one["log_level"] >= LogLevel.warn]


class RollingUpdateTests(ClusterCase):
    """Each node stops a few seconds after the one before is ready."""

    def update(self, dns_s: int) -> None:
        """Check that a client reads its writes, unmarked, and that no node warns."""
        self.cluster.advance(3)
        addresses, events = self.simulation.new_addresses, self.simulation.events
        with warnings() as logged:
            for at in reversed(range(len(self.names))):
                addresses.restart_at_new_address(at, dns_s * 1000)
                self.assertIsNone(self.node(at).why_not_ready(draining=False))
                addresses.use_ready_nodes(MIN_READY_S)
        self.assertGreater(events["read fresh"], 50)
        self.assertEqual((events["read stale"], events["write stale"]), (0, 0))
        self.assertEqual(logged, [])

    def test_three_replicas(self) -> None:
        """The first two would be partitioned from each other while the third stops."""
        self.start(3)
        self.update(dns_s=30)

    def test_with_a_proxy(self) -> None:
        """The proxy stands in for each replica that is down."""
        self.start(4)
        self.update(dns_s=20)

    def test_with_local_redis_commands(self) -> None:
        """Each node is then a site of its own for Redis clients, but not for others."""
        self.start(3, redis_local=True)
        self.update(dns_s=30)

    def test_in_the_protocol_of_the_last_release(self) -> None:
        """The wait needs no new message."""
        self.older = True
        self.start(3)
        self.update(dns_s=30)


class AvailabilityTests(ClusterCase):
    """A restarted node does not wait for connections that may never work."""

    def setUp(self) -> None:
        self.start(3)
        self.cluster.advance(3)

    def seconds_until_ready(self, at: int) -> float:
        """Restart a node, and wait until its readiness check passes."""
        self.simulation.injector.restart(at)
        began, node = self.cluster.clock.seconds(), self.node(at)
        self.cluster.advance(
            2 * RESTART_S, until=lambda: not node.why_not_ready(draining=False)
        )
        return self.cluster.clock.seconds() - began

    def hide(self, at: int) -> None:
        for name in self.names:
            self.simulation.injector.block(name, self.names[at], NAT)

    def test_a_healthy_cluster(self) -> None:
        """The node waits only for the next gossip of each peer."""
        self.assertLess(self.seconds_until_ready(2), 2)

    def test_a_dead_member(self) -> None:
        """The node waits until it believes the member dead."""
        self.simulation.injector.kill(1)
        self.assertLess(self.seconds_until_ready(2), 4)

    def test_a_node_that_is_cut_off(self) -> None:
        """The node is ready when its first messages have failed."""
        self.simulation.injector.cut_off(2)
        self.assertTrue(0.9 < self.seconds_until_ready(2) < 2)

    def test_a_node_behind_nat(self) -> None:
        """The node answers clients while it waits to become ready."""
        self.hide(2)
        self.client().put(self.names[0], "k", "v")
        self.simulation.injector.restart(2)
        self.cluster.advance(10)
        reason = self.node(2).why_not_ready(draining=False)
        self.assertIn("has not connected to this node", reason or "")
        self.assertEqual(self.client().get(self.names[2], "k"), "v")
        self.assertEqual(round(self.seconds_until_ready(2)), RESTART_S)

    def test_a_member_behind_nat(self) -> None:
        """The restarted node may be the one that has an old address."""
        self.simulation.injector.block(self.names[2], self.names[1], NAT)
        self.assertEqual(round(self.seconds_until_ready(2)), RESTART_S)

    def test_the_primary_does_not_wait(self) -> None:
        """If the primary waited, no node would be ready after a restart of all."""
        for at in range(3):
            self.simulation.injector.block(self.names[at], self.names[at - 1], NAT)
            self.simulation.injector.restart(at)
        self.cluster.advance(10)
        reasons = [node.why_not_ready(draining=False) for node in self.nodes()]
        self.assertIn(None, reasons)

    def test_another_site(self) -> None:
        """
        A node does not wait for the nodes of another site, which do not serve its
        clients and may be behind NAT.
        """
        self.simulation = Simulation(nodes=3, k=3, sites=Sites("aab", 20, True))
        self.cluster, self.names = self.simulation.cluster, self.simulation.names
        self.simulation.injector.block(self.names[2], self.names[1], NAT)
        self.assertLess(self.seconds_until_ready(1), 4)

    def test_a_member_that_returns(self) -> None:
        """A node that was ready stays so."""
        self.simulation.injector.kill(1)
        self.seconds_until_ready(2)
        self.hide(2)
        self.simulation.injector.start(1)
        self.cluster.advance(5)
        self.assertIsNone(self.node(2).why_not_ready(draining=False))


class WarningTests(ClusterCase):
    """Only an orderly restart is no reason to warn."""

    def setUp(self) -> None:
        self.start(2)
        self.cluster.advance(3)

    def deaths_within(self, seconds: float) -> int:
        with warnings() as logged:
            self.cluster.advance(seconds)
        return sum("is believed dead" in line for line in logged)

    def test_a_node_that_does_not_return(self) -> None:
        """The peer of a stopped node warns once, a minute later."""
        self.simulation.injector.stop(1)
        self.assertEqual(self.deaths_within(RESTART_S), 0)
        self.assertEqual(self.deaths_within(10), 1)

    def test_a_crash_after_a_restart(self) -> None:
        """The orderly stop of the earlier process does not excuse a later crash."""
        self.simulation.injector.stop(1)
        self.simulation.injector.start(1)
        self.cluster.advance(3)
        self.simulation.injector.kill(1)
        self.assertEqual(self.deaths_within(4), 1)
