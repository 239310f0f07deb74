"""
Scenarios in which a flush meets the writes of a member that it has not reached.

Rules: R46, absent members; R65, clears.
"""

from __future__ import annotations

from random import Random

from attrs import define

from twisted_kvs.simulation.faults.injector import FaultInjector
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.flush_clients import FlushClients

from .evictions import EvictionScenarios


@define(eq=False, repr=False, slots=False)
class FlushScenarios:
    """Both sides of a partition write, and one or both flush."""

    _testbed: Testbed
    _injector: FaultInjector
    _clients: FlushClients
    _evictions: EvictionScenarios

    @operation
    def flush_apart(self, node: int, draw: int, restarts: bool) -> None:
        """A member is cut off; the sides write, evict and flush in a random order."""
        rng, cluster = Random(draw), self._testbed.cluster
        for side in node, node + 1:
            self._clients.write(side, rng)
        cluster.advance(rng.choice((0.05, 0.05, 3.0)))
        self._injector.cut_off(node)
        acts = ["write"] * 4 + ["flush"] * rng.choice((1, 1, 2, 3))
        acts += ["evict"] * cluster.settings.evicts + ["restart"] * restarts
        for act in rng.sample(acts, len(acts)):
            self._act(act, node + rng.randrange(2), rng)
            cluster.advance(rng.choice((0.002, 0.002, 0.05, 2.5)))
        self._injector.heal()
        for _ in range(2):
            cluster.advance(rng.choice((0.05, 0.6, 1.5)))
            self._clients.count_keys(node + rng.randrange(2))

    def _act(self, act: str, node: int, rng: Random) -> None:
        match act:
            case "write":
                self._clients.write(node, rng)
            case "flush" if rng.random() < 0.6:
                self._clients.flush(node, True)
            case "flush":
                self._clients.flush_between(node, rng.randrange(1000), True)
            case "evict":
                self._evictions.evict_all(node)
            case "restart":
                self._injector.restart(node)
