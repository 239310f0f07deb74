"""R39: the cluster's primary stays at the first site, and returns there."""

from __future__ import annotations

from tests.support.protocol.primary_case import SOON_S, PrimaryCase
from tests.support.resp.sites_case import LOCAL_S
from twisted_kvs.replication.failover.handover import RETURN_S
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import HANDOVER
from twisted_kvs.simulation.violation import Violation


class FirstSiteTests(PrimaryCase):
    """The first member of the view is at the site ``a``."""

    def stand_in(self, letters: str = "abb") -> None:
        """Restart the first site's only node, so that the second node stands in."""
        self.spread(letters, 80, ordered_keys=("o*",))
        self.cluster.advance(RETURN_S)
        self.simulation.injector.stop(0)
        self.simulation.injector.start(0)
        self.cluster.advance(3)
        [self.primary] = self.primaries()
        self.assertNotEqual(self.primary, 0)

    def test_a_rolling_restart(self) -> None:
        """The primary never leaves the site, although another is second in the view."""
        self.spread("aba", 80)
        seen = set(self.primaries())
        for at in 0, 2, 0:
            self.simulation.injector.stop(at)
            self.simulation.injector.start(at)
            seen |= self.seen_primaries(4)
        self.assertEqual(seen, {0, 2})

    def test_the_return_is_in_order(self) -> None:
        """Each number is given once, and a blocked client gets its job."""
        self.stand_in()
        self.lines[0], worker = self.connect(0), self.connect(2)
        worker.send("BLPOP", "jobs", 0)
        self.cluster.advance(RETURN_S - 5)
        self.assertEqual(self.primaries(), [self.primary])
        _, numbers = self.run_all(["INCR order"], 6)
        self.assertEqual(self.primaries(), [0])
        self.assertCountEqual(numbers, range(1, len(numbers) + 1))
        self.lines[1].ask("RPUSH", "jobs", "one")
        self.cluster.advance(2)
        self.assertEqual(worker.received(), [[b"jobs", b"one"]])

    def test_the_other_site_does_not_notice(self) -> None:
        """The primary of the other site keeps that role through the return."""
        self.stand_in()
        order = self.node(self.primary).primary_order.of("b")
        term = order.term
        self.cluster.advance(SOON_S)
        self.assertEqual(self.primaries(), [0])
        self.assertEqual((order.is_primary, order.term), (True, term))
        self.assertEqual(self.lines[2].ask("SETNX", "k", "v", limit_s=LOCAL_S), 1)

    def test_a_node_that_keeps_crashing(self) -> None:
        """The node becomes the primary once; its next wait is longer than it runs."""
        self.stand_in()
        seen = [self.seen_primaries(SOON_S)]
        for _ in range(3):
            self.simulation.injector.restart(0)
            seen.append(self.seen_primaries(SOON_S))
        self.assertEqual([0 in one for one in seen], [True, False, False, False])
        self.assertIn(0, self.seen_primaries(SOON_S))

    def test_a_sick_disk(self) -> None:
        """A replica whose disk is stalled or full gets the role only afterwards."""
        for is_full in False, True:
            self.stand_in()
            injector = self.simulation.injector
            self.cluster.disks[self.names[0]].delay_s = (0, 0) if is_full else (40, 40)
            injector.full(0, is_full)
            self.lines[1].ask("SET", "k", "v")
            seen = self.seen_primaries(2 * RETURN_S)
            self.assertEqual(seen, {self.primary})
            self.assertFalse(self.node(self.primary).primary_order.is_handing_over)
            injector.slow(0, 2)
            injector.full(0, False)
            self.assertIn(0, self.seen_primaries(SOON_S + 12))

    def test_a_stalled_replica_is_no_successor(self) -> None:
        """A healthy replica of another site takes over instead."""
        self.spread("aab", 80)
        self.cluster.disks[self.names[1]].delay_s = 30, 30
        self.lines[0].ask("SET", "k", "v")
        self.cluster.advance(6)
        self.assertEqual(self.node(0).primary_order.queue()[1], self.names[2])

    def test_a_partition(self) -> None:
        """A side keeps its primary until the one that moved ahead has its writes."""
        self.stand_in("ab")
        self.simulation.injector.partition(1)
        self.cluster.advance(8)
        self.assertEqual(self.primaries(), [0, 1])
        # Already now: the first answer after the heal may bring the new place.
        self.assertEqual(self.node(1).primary_order.held_back, {self.names[0]})
        self.lines[1].ask("SET", "order", "x" * 100_000)
        self.cluster.disks[self.names[0]].delay_s = 1.5, 1.5
        self.simulation.injector.heal()
        written = self.node(1).replica.durable.vv
        self.cluster.advance(20, until=lambda: self.primaries() == [0])
        self.assertEqual(self.primaries(), [0])
        self.assertEqual(self.node(0).replica.durable.vv, written)

    def test_going_last(self) -> None:
        """A primary that makes way does not jump to the front in the next round."""
        self.spread("ab", 80)
        order = self.node(0).primary_order
        order.go_last()
        order.beat()
        self.assertEqual(order.queue()[0], self.names[1])

    def test_another_first_site(self) -> None:
        """The primary follows when the first member is moved to the end."""
        self.spread("ab", 80)
        timeline = self.simulation.testbed.timeline
        self.cluster.wait(timeline.change_view(self.node(0), "last", self.names[0]))
        self.cluster.advance(SOON_S)
        self.assertEqual(self.primaries(), [1])

    def test_without_sites(self) -> None:
        """A restarted replica stays last."""
        self.spread("aab", 0, named=False)
        self.simulation.injector.stop(0)
        self.simulation.injector.start(0)
        self.assertNotIn(0, self.seen_primaries(2 * RETURN_S))

    def test_the_simulator_excuses_one_handover(self) -> None:
        """
        The simulator excuses neither the time before the return, nor a second handover
        without a new cause.
        """
        self.stand_in("ab")
        timeline = self.simulation.testbed.timeline

        def excuse(seconds: float) -> Cause | None:
            since = timeline.now
            self.cluster.advance(seconds)
            return timeline.find(HANDOVER, since=since)

        self.assertIsNone(excuse(5))
        self.assertIs(excuse(RETURN_S), Cause.RETURN)
        self.node(0).primary_order.go_last()
        self.assertIsNone(excuse(3))
        self.assertEqual(self.primaries(), [1])
        self.assertIsNone(excuse(2 * SOON_S))
        self.assertEqual(self.primaries(), [0])

    def test_the_simulator_checks_it(self) -> None:
        """A history fails if the primary never returns."""
        self.stand_in("ab")
        self.pause("handover", self.node(1))
        self.assertRaises(Violation, self.simulation.monitor.sites.await_first_site)
