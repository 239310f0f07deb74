"""Asks and watches a simulated cluster, which is checked after every time step."""

from __future__ import annotations

import math
from collections.abc import Callable
from unittest import TestResult

from twisted.python.monkey import MonkeyPatcher
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.settings import Settings
from twisted_kvs.node import Node
from twisted_kvs.operators.view_changes import ViewResult
from twisted_kvs.replication.failover.handover import Handover
from twisted_kvs.runtime import wall_clock
from twisted_kvs.simulation.checks.clocks import ClockChecks
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import Client
from twisted_kvs.web.api import Answer


class ClusterCase(SynchronousTestCase):
    """
    Asks and watches a cluster that is checked after every time step.

    Time passes only when a test says so::

        self.start(4, k=3)  # names[0] to names[2] are replicas, names[3] is a proxy
        client = self.client()
        client.put(self.names[0], "key", "value")
        self.simulation.injector.partition(0b0001)  # the first node against all others
        self.cluster.advance(5)  # seconds
        self.simulation.injector.heal()
        self.assertEqual(client.get(self.names[3], "key"), "value")

    ``simulation`` injects the faults, ``cluster`` has nodes, disks and network, and
    ``node(0)`` is a real ``Node``.
    """

    older = False
    """Whether the nodes run the program of the last release."""

    def run(self, result: TestResult | None = None) -> None:
        """
        Let go of the cluster afterwards: trial keeps all tests, and disks are files.
        """
        super().run(result)
        for name in [name for name in vars(self) if not name.startswith("_")]:
            delattr(self, name)

    def start(self, nodes: int = 4, k: int = 3, **tuned: object) -> Simulation:
        """Start a healthy cluster."""
        settings = Settings(**tuned)  # type: ignore[arg-type] # fields of Settings
        self.simulation = Simulation(settings, nodes=nodes, k=k, older=self.older)
        self.cluster = self.simulation.cluster
        self.names = self.simulation.names
        return self.simulation

    def keep_stalled_primary(self) -> None:
        """Let a primary whose disk stalls find no successor that can commit."""

        async def cannot(*_: object) -> bool:
            return False

        self.patch(Handover, "_can_commit", cannot)

    def trust_own_clocks(self) -> None:
        """Let no node correct its time, as if it had never heard two other members."""
        self.patch(wall_clock, "CLOCK_SLACK_US", math.inf)
        self.patch(ClockChecks, "on_time_step", lambda _: None)

    def client(self) -> Client:
        """Make a client without history."""
        return self.cluster.client()

    def node(self, index: int) -> Node:
        """Return a node that runs."""
        return self.cluster.nodes[self.names[index]]

    def nodes(self) -> list[Node]:
        """Return all nodes that run."""
        return list(self.cluster.nodes.values())

    def pause(self, worker: str, *nodes: Node) -> Callable[[], None]:
        """Stop a worker's rounds at these nodes, or all; return what resumes them."""
        workers = [node.workers.by_name[worker] for node in nodes or self.nodes()]
        patches = MonkeyPatcher(*[(one, "beat", None) for one in workers])
        patches.patch()
        return patches.restore

    def payload(self, client: Client) -> Payload:
        """Decode a client's causal payload."""
        return self.node(0).payloads.decode(client.token)

    def change_view(
        self, at: int, kind: str, name: Name, *, force: bool = False
    ) -> ViewResult:
        """Add or remove a member."""
        self.simulation.events["view change asked"] += 1
        timeline = self.simulation.testbed.timeline
        return self.cluster.wait(
            timeline.change_view(self.node(at), kind, name, force=force)
        )

    def replicas(self, at: Name) -> list[Name]:
        """Ask a node for the replicas."""
        return list(self.cluster.nodes[at].members.replicas())

    def dot(self, answer: Answer) -> str:
        """Return which node minted a write."""
        return dict(answer.headers)["KVS-Dot"].partition("#")[0]
