"""One gossip exchange, message by message: the case in ``gossip/exchange.py``."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import actor_name
from twisted_kvs.metrics import Outcome


class ExchangeTests(ClusterCase):
    """Two replicas, A and B."""

    def counters(self, node: int) -> list[int]:
        """Return a node's version vector as the counters of A and B."""
        vv = self.node(node).replica.durable.vv
        by_name = {actor_name(actor): counter for actor, counter in vv.items()}
        return [by_name[name] for name in self.names]

    def exchange(self) -> Outcome:
        """Let A start an exchange with B, and wait for its end."""
        gossip = self.node(0).replication.gossip
        return self.cluster.wait(ensureDeferred(gossip.exchange_with(self.names[1])))

    def test_one_exchange_repairs_both_nodes(self) -> None:
        self.start(2, k=2)
        a, b = self.names
        for node, key in (a, "a1"), (a, "a2"), (a, "a3"), (b, "b1"), (b, "b2"):
            self.client().put(node, key, "old")
        self.cluster.advance(1)
        self.cluster.network.cut(a, b)
        for node, key in (a, "tea"), (a, "milk"), (b, "rice"), (b, "salt"):
            self.client().put(node, key, "new")
        self.cluster.advance(10)  # The pushes of these writes are given up.
        self.cluster.network.heal()
        self.assertEqual([self.counters(0), self.counters(1)], [[5, 2], [3, 4]])

        self.assertIs(self.exchange(), Outcome.EXCHANGED)
        self.assertEqual([self.counters(0), self.counters(1)], [[5, 4], [5, 4]])
        self.assertEqual(self.client().get(b, "tea"), "new")
        self.assertEqual(self.client().get(a, "rice"), "new")
        self.assertIs(self.exchange(), Outcome.EQUAL)
