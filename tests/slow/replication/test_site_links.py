"""What crosses the links between sites (R41)."""

from __future__ import annotations

import itertools
import re
from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name, join, leq
from twisted_kvs.simulation.world.cluster import SimulatedCluster

OVERHEAD_BYTES = 470
"""What HTTP, the signature, TLS and TCP add to a message between real nodes."""
IDLE_S = 45
"""After this time compaction has ended, and former replicas are proxies again."""


class SiteLinksCase(SynchronousTestCase):
    """Counts the bytes between sites that are 250 ms apart."""

    def start(self, sites: str, k: int = 3) -> None:
        """Start one node for each letter, which names its site."""
        self.cluster = SimulatedCluster(1, k=k)
        self.sites = {Name(f"10.0.0.{n}:8080"): s for n, s in enumerate(sites, 1)}
        self.names = list(self.sites)
        self.sent: Counter[str] = Counter()
        self.cluster.network.observe = self._count
        self.cluster.locate(self.sites, round_trip_s=0.25)
        self.cluster.start(self.names)
        self.cluster.advance(5)
        for name in self.names:
            self.write(name, 1, 10)
        self.cluster.advance(IDLE_S)
        self.sent.clear()

    def _count(self, line: str) -> None:
        if found := re.fullmatch(r"(\S+) -> (\S+): \w+, (\d+) bytes", line):
            way = self.sites[Name(found[1])] + self.sites[Name(found[2])]
            self.sent[way] += int(found[3]) + OVERHEAD_BYTES

    def write(self, at: Name, count: int, size: int) -> None:
        """Write values that have ``size`` bytes when they are compressed."""
        for number in range(count):
            value = self.cluster.rng.randbytes(size).hex()
            self.cluster.client().put(at, f"{at}/{number}", value)

    def cut(self, *spared: Name) -> None:
        """Cut all links between sites, except that between two nodes."""
        self.cluster.network.heal()
        for one, other in itertools.combinations(self.names, 2):
            if self.sites[one] != self.sites[other] and (one, other) != spared:
                self.cluster.network.cut(one, other)

    def assert_converges(self) -> None:
        nodes = self.cluster.nodes.values()
        vv = join(*[node.replica.durable.vv for node in nodes])

        def agree() -> bool:
            replicas = [node for node in nodes if node.members.is_replica]
            return all(leq(vv, node.replica.durable.vv) for node in replicas)

        self.assertTrue(self.cluster.advance(10, until=agree))

    def suspects_running_node(self) -> bool:
        nodes = self.cluster.nodes
        return any(nodes.keys() - node.members.alive() for node in nodes.values())


class CatchUpTests(SiteLinksCase):
    """Sites that were cut apart get each other's writes."""

    def diverge(self, count: int, size: int = 20_000) -> None:
        self.cut()
        self.cluster.advance(8)
        self.write(self.names[0], count, size)
        self.write(self.names[-1], count, size)
        self.cluster.network.heal()
        self.sent.clear()

    def test_once(self) -> None:
        """Missing writes cross a link once, in one part, in many, or as one value."""
        for sites, k in ("aabb", 3), ("aaabbb", 6), ("abc", 3):
            for count, size in (6, 20_000), (80, 20_000), (1, 400_000):
                self.start(sites, k)
                self.diverge(count, size)
                self.assert_converges()
                self.cluster.advance(1)
                received = self.sent["ba"] + self.sent["ca"]
                self.assertLess(received, 1.8 * count * size, (sites, count))

    def test_one_link(self) -> None:
        """Sites converge over any single link between two of their replicas."""
        for one, other in itertools.product((0, 1), (2, 3)):
            self.start("aabb", 4)
            self.diverge(40)
            self.cut(self.names[one], self.names[other])
            self.assert_converges()

    def test_fetching_node_dies(self) -> None:
        """Another node fetches if the one that had the turn falls silent."""
        self.start("aabb", 4)
        self.diverge(80)

        def fetching() -> list[Name]:
            return [
                n
                for n in self.names[:2]
                if self.cluster.nodes[n].replication.pulls.receiving
            ]

        self.cluster.advance(10, until=lambda: bool(fetching()))
        [name] = fetching()
        self.cluster.kill(name)
        self.cluster.network.partition([name], self.names)
        self.assert_converges()

    def test_compaction_under_load(self) -> None:
        """Compaction goes on while every delta between the sites is large."""
        self.start("aabb", 4)
        for _ in range(2):
            vv = self.cluster.nodes[self.names[0]].replica.durable.vv
            for name in self.names * 120:
                self.write(name, 1, 9000)
                self.cluster.advance(0.005)
        for node in self.cluster.nodes.values():
            self.assertTrue(leq(vv, node.replication.compactor.stable), node.me)


class IdleTests(SiteLinksCase):
    """Idle sites gossip less, and still notice what happens."""

    def test_traffic(self) -> None:
        """A link carries at most 2 kB/s, and no member is believed dead."""
        for sites in "abc", "aabb":
            self.start(sites)
            self.cluster.advance(100, until=self.suspects_running_node)
            self.assertFalse(self.suspects_running_node())
            self.assertLess(self.sent["ab"] + self.sent["ba"], 100 * 2000)

    def test_signs_of_life_come_in_time(self) -> None:
        """Members behind a gateway need not ask the other site themselves."""
        self.start("aabb")
        self.cluster.advance(200)
        self.assertLess(self.sent["ab"] + self.sent["ba"], 200 * 1600)

    def test_failure_detection(self) -> None:
        """All nodes believe a silent member dead in time, and no other member."""
        for index in range(4):
            self.start("aabb")
            name = self.names[index]
            self.cluster.kill(name)
            self.cluster.network.partition([name], self.names)
            # Its last message, and the news of it, each cross the link.
            self.cluster.advance(3.26, until=self.suspects_running_node)
            for node in self.cluster.nodes.values():
                self.assertEqual(node.members.alive(), set(self.cluster.nodes))
            self.assertFalse(self.cluster.advance(30, until=self.suspects_running_node))

    def test_one_link(self) -> None:
        """A single link between the sites carries signs of life and new writes."""
        for one, other in itertools.product((0, 1), (2, 3)):
            self.start("aabb", 4)
            self.cut(self.names[one], self.names[other])
            self.cluster.advance(5)
            self.assertFalse(self.cluster.advance(30, until=self.suspects_running_node))
            self.write(self.names[1 - one], 1, 10)
            self.assert_converges()
