"""
What the parts of a simulation share: the cluster, its monitor, and the table of
operations.

An operation is a method with small numbers as arguments.  They are taken modulo the
number of nodes, clients or keys, so that any history can be run and shrunk.

Rule: R28, lost writes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import cycle
from typing import Any, TypeVar

from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name, VersionVector
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.settings import Settings
from twisted_kvs.node import Node

from .checks.monitor import Monitor
from .model.oracle import joined
from .violation import Violation
from .world.cluster import Died, Process, SimulatedCluster
from .world.disk import SimulatedDisk
from .world.redis_client import SimulatedRedisClient
from .world.sites import Sites

DISK_S = (0.0002, 0.003)
"""Shortest and longest time of a commit in a healthy cluster."""
POLL_S = 0.25
"""Seconds between two polls of a cluster that is to converge."""
OPERATIONS: dict[str, Callable[..., Any]] = {}
"""The methods marked ``@operation``, by name."""

_Method = TypeVar("_Method", bound=Callable[..., Any])


def operation(method: _Method) -> _Method:
    """Register a method as an operation that histories call by name."""
    assert method.__name__ not in OPERATIONS, f"two operations {method.__name__}"
    OPERATIONS[method.__name__] = method
    return method


class Testbed:
    """A cluster with its monitor and node names, shared by workloads and faults."""

    def __init__(
        self,
        settings: Settings | None,
        *,
        seed: int,
        nodes: int,
        k: int,
        sites: Sites | None = None,
        beside: SimulatedCluster | None = None,
    ) -> None:
        """Prepare a healthy cluster of ``nodes`` nodes, the first ``k`` as replicas."""
        self.seed = seed
        self.cluster = SimulatedCluster(
            seed, k=k, settings=settings, disk_s=DISK_S, beside=beside
        )
        self.subnet = f"10.0.{len(self.cluster.world) - 1}"
        self.events: Counter[str] = Counter()
        """Counts events by name, such as the faults that have had an effect."""
        self.monitor = Monitor(self.cluster, self.events)
        self.timeline, self.verdicts = self.monitor.timeline, self.monitor.verdicts
        self.names = [parse_name(f"{self.subnet}.{i + 9}:8080") for i in range(nodes)]
        self.new_nodes: list[Name] = []
        """The nodes that were added after the start of the cluster."""
        self.pauses: Counter[int] = Counter()
        """How often each process was suspended, by boot id, so that a client can tell
        whether a pause fell into its request."""
        self._sites = sites
        self.locate()

    def locate(self) -> None:
        """Assign the machines to their sites, if there are any."""
        if sites := self._sites:
            self.cluster.locate(
                dict(zip(self.names, cycle(sites.letters))),
                round_trip_s=sites.round_trip_ms / 1000,
                named=sites.named,
            )

    def at(self, index: int) -> Name:
        return self.names[index % len(self.names)]

    def process_of(self, name: Name) -> Process | None:
        """Return a node's process, not its twin; None if it does not run."""
        node = self.cluster.nodes.get(name)
        return None if node is None else self.cluster.process(node)

    def awake(self, index: int) -> Process | None:
        """Return a node's process; None if it is down or suspended."""
        process = self.process_of(self.at(index))
        return process if process is not None and process.paused_at is None else None

    def proxies(self) -> list[Name]:
        """Return the running nodes that are members, but no replicas."""
        nodes = self.cluster.nodes
        running = [(name, nodes[name].members) for name in self.names if name in nodes]
        return [name for name, one in running if not (one.is_replica or one.removed)]

    def connect(self, process: Process) -> SimulatedRedisClient:
        """Return a new Redis connection to a process."""
        return SimulatedRedisClient(self.cluster, process.ports.redis)

    def deliver(self, process: Process, arrive: Callable[[], None]) -> None:
        """Call ``arrive`` now; if the process is suspended, when it resumes."""
        if not self.cluster.network.queue_if_suspended(process.boot_id, arrive):
            arrive()

    def primary(self, otherwise: int = 0) -> int:
        """Return the index of a node that acts as the primary."""
        nodes, names = self.cluster.nodes, self.names
        leading = [n for n in names if n in nodes and nodes[n].primary_order.is_primary]
        return names.index(leading[0]) if leading else otherwise

    def has_all(self, node: Node) -> bool:
        """Return whether a replica serves, and has all that any running node has."""
        durable, others = node.replica.durable, self.cluster.nodes.values()
        # Ask all nodes for cuts, the counters above which writes were given up as lost.
        # If the process that made a cut has ended, only proxies may know the cut.
        lost = {actor for other in others for actor in other.replica.durable.cuts}
        has_writes = durable.vv == self.joined_vv() and lost <= durable.cuts.keys()
        return has_writes and node.replication.standing.serves

    def joined_vv(self) -> VersionVector:
        """Return the join of the durable version vectors of all running nodes."""
        nodes = self.cluster.nodes.values()
        return joined(*(node.replica.durable.vv for node in nodes))

    def disks(self, name: Name) -> list[SimulatedDisk]:
        """Return the disks of a node and of its twin."""
        disks = [self.cluster.disks[name]] if name in self.cluster.disks else []
        twin = self.cluster.twins.get(name)
        return disks if twin is None else [*disks, twin.disk]

    def failed(self, failure: Failure) -> None:
        """Record the failure of a Deferred, which this or the next time step raises."""
        error = failure.value
        if not isinstance(error, Violation):
            error = Died(failure.getTraceback())
        self.cluster.errors.append(error)
