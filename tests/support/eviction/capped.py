"""Simulated clusters with a cap; without checkers, which are too slow for many keys."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.world.cluster import SimulatedCluster

CAP = 100_000
VALUE = "v" * 990
"""With its key, about a hundredth of the cap."""


class CappedCase(RedisCase):
    """Fills nodes that have room for a hundred values."""

    def start_capped(self, policy: str, nodes: int = 1, **tuned: Any) -> None:
        """Start up to three replicas; further nodes are proxies."""
        tuned = {"data_bytes_max": CAP, "eviction_policy": policy, **tuned}
        self.cluster, self.ports = SimulatedCluster(0, settings=Settings(**tuned)), {}
        self.names = [parse_name(f"10.0.0.{n + 1}:8080") for n in range(nodes)]
        self.cluster.start(self.names)
        self.cluster.advance(2)
        self.ask = self.connect().ask

    def fill(self, prefix: str, count: int, *options: str | int, at: int = 0) -> None:
        """Write new keys; each write must succeed."""
        line = self.connect(at)
        for number in range(count):
            reply = line.ask("SET", f"{prefix}{number:04}", VALUE, *options)
            self.assertEqual(reply, "OK")

    def held(self, prefix: str = "", *, at: int = 0) -> list[str]:
        """Return the keys with a value at a node, without reading them as a client."""
        stored = self.cluster.disks[self.names[at]].listed(prefix)
        return [
            key
            for key, siblings in stored
            if key.startswith(prefix) and not all(v.is_over(0) for v in siblings)
        ]

    def figures(self, at: int = 0) -> Any:
        """Return what the status of a node says about its data."""
        return msgspec.to_builtins(self.node(at).reports.status().data)

    def cut_off(self, at: int) -> None:
        """Partition one node from the others, and wait until all have noticed."""
        alone = self.names[at]
        self.cluster.network.partition([alone], [n for n in self.names if n != alone])
        self.cluster.advance(5)

    def heal(self) -> None:
        """End a partition, and check that the replicas agree and keep the cap."""
        self.cluster.network.heal()
        self.cluster.advance(15)
        self.assertTrue(self.cluster.converged())
        for at in range(min(len(self.names), 3)):
            self.assertEqual(self.held(at=at), self.held())
            self.assertLessEqual(self.figures(at)["bytes"], CAP)

    def restart(self, at: int, **tuned: Any) -> None:
        """Kill a node, and start it again with some other settings."""
        self.cluster.kill(self.names[at])
        self.cluster.settings = replace(self.cluster.settings, **tuned)
        self.cluster.start([self.names[at]], view=self.names)
        self.cluster.advance(3)
