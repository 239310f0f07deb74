"""A simulated cluster that gives early answers."""

from __future__ import annotations

from typing import Any

from twisted_kvs.metrics import Fallback
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

from .sites_case import SitesCase

WINDOW_S = 0.4


class EarlyCase(SitesCase):
    """Three replicas and a proxy, with a client at each; the first is the primary."""

    def begin(self, nodes: int = 4, sites: str = "", **tuned: Any) -> None:
        tuned["redis_commit_ms"] = int(WINDOW_S * 1000)
        if sites:
            self.spread(sites, 20, k=len(sites), **tuned)
        else:
            self.start(nodes, min(nodes, 3), **tuned)
            self.cluster.advance(3)
            self.lines = [self.connect(at) for at in range(nodes)]
        for line in self.lines:
            self.assertEqual(line.ask("SET", "k", "old"), "OK")
        self.cluster.advance(8)
        self.injector, self.disk = (
            self.simulation.injector,
            self.cluster.disks[self.names[0]],
        )
        self.hold_gossip()

    def hold_gossip(self, seconds: float = 1.0) -> None:
        """Each round of gossip would start a commit."""
        for process in self.cluster.processes:
            process.gossip.due_at = self.cluster.clock.seconds() + seconds

    def write_early(
        self, at: int, command: str = "SET k new", primary: int = 0
    ) -> None:
        before = self.node(primary).replica.durable.vv
        self.lines[at].ask(*command.split())
        self.assertEqual(self.node(primary).replica.durable.vv, before)
        self.assertTrue(self.node(primary).requests.local.early_answers.pending)

    def assert_waits(self, command: str, why: Fallback) -> None:
        self.lines[0].ask(*command.split(), limit_s=5)
        self.assertFalse(self.node(0).requests.local.early_answers.pending)
        self.assertEqual(self.node(0).requests.local.early_answers.fallbacks[why], 1)

    def assert_closed(self, line: SimulatedRedisClient) -> None:
        self.assertTrue(self.cluster.advance(8, until=lambda: line.closed))
        self.assertEqual(line.received(), [])

    def assert_everywhere(self, value: bytes) -> None:
        self.cluster.advance(8)
        for at in range(len(self.names)):
            line = self.connect(at)
            line.ask("READONLY")
            self.assertEqual(line.ask("GET", "k"), value)
