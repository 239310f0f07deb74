"""
A cluster in one process: real nodes, simulated disks, one clock and one network.

One seed decides everything.  Time passes only in ``advance`` and ``wait``.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar, overload

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Seeds
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.state import Commit, ReplicaState
from twisted_kvs.core.settings import Settings
from twisted_kvs.groups.processes.layout import first_view
from twisted_kvs.links.linked_keys import LinkOwner
from twisted_kvs.node import Node
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.service.configuration.variables import DRAIN_DEFAULT_S
from twisted_kvs.service.lifecycle import STOP_S, KVSService, Parts
from twisted_kvs.slots import SlotRange
from twisted_kvs.storage.api import START
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

from .clocks import ProcessClock, SimulatedClock, WatchedClock
from .disk import SimulatedDisk
from .lifecycle import SimulatedGossip, SimulatedPorts, assemble
from .lua import SimulatedLua
from .network import Network
from .placement import GroupPayloads, Placement

_T = TypeVar("_T")
STEP_S = 0.001
EPOCH_US = 1_700_000_000_000_000
STOPPED_S = DRAIN_DEFAULT_S + STOP_S
"""Seconds within which a process ends after it was told to stop."""
SECRETS = Secrets((DEFAULT_SECRET,))


class Died(AssertionError):
    """A node failed fatally, or an operation did not end in time."""


@dataclass(slots=True, eq=False)
class Process:
    """One running process of a node, with its clock, disk and ports."""

    name: Name
    boot_id: int
    node: Node
    clock: ProcessClock
    disk: SimulatedDisk
    service: KVSService
    ports: SimulatedPorts
    gossip: SimulatedGossip
    foreign: frozenset[str]
    """The keys of other groups."""
    paused_at: float | None = None
    """Since when the process is suspended; None if it runs."""
    frozen: bool = False
    """Whether its clock stands still during the suspension, as in a paused VM."""
    busy_until: float = 0.0
    """Until when CPU work blocks the process; 0 if none does."""

    @property
    def slot_range(self) -> SlotRange:
        return self.disk.slot_range


class Client:
    """A blocking client for tests, which sends its latest causal payload each time."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self.token = ""
        self.stale = False

    def put(self, at: Name, key: str, value: object) -> Answer:
        """PUT a value as JSON at the node ``at``; keep the answer's causal payload."""
        node = self._cluster.nodes[at]
        payload = node.payloads.decode(self.token)
        json = msgspec.json.encode(value)
        return self._take(Answers(node).put(key, json, payload))

    def delete(self, at: Name, key: str) -> Answer:
        """Delete a key; keep the payload of the answer, also of a 404."""
        node = self._cluster.nodes[at]
        payload = node.payloads.decode(self.token)
        return self._take(Answers(node).delete(key, payload))

    def get(self, at: Name, key: str) -> str | None:
        """Read a key; None if there is no such key."""
        node = self._cluster.nodes[at]
        payload = node.payloads.decode(self.token)
        answer = self._take(Answers(node).get(key, payload))
        if answer.status == 404:
            return None
        value: str = msgspec.json.decode(answer.body)["value"]
        return value

    def _take(self, waiting: Answer | Deferred[Answer]) -> Answer:
        answer = self._cluster.wait(waiting)
        headers = dict(answer.headers)
        self.stale = "KVS-Stale" in headers
        self.token = headers["KVS-Causal-Payload"]
        return answer


class SimulatedCluster:
    """Nodes that tests can kill, restart, pause and partition."""

    def __init__(
        self,
        seed: int,
        *,
        k: int = 3,
        settings: Settings | None = None,
        disk_s: tuple[float, float] = (0.0002, 0.003),
        beside: SimulatedCluster | None = None,
    ) -> None:
        """
        :param disk_s: shortest and longest time that a commit takes.
        :param beside: another cluster, such as the other end of a link.  Time passes
            for both together.
        """
        self.rng = random.Random(seed)
        self.clock: SimulatedClock = beside.clock if beside else SimulatedClock()
        self.world: list[SimulatedCluster] = beside.world if beside else []
        """All clusters that have this clock."""
        self.world.append(self)
        self.network = Network(self.clock, self.rng)
        self.settings = settings or Settings()
        self.k = k
        self.nodes: dict[Name, Node] = {}
        self.disks: dict[Name, SimulatedDisk] = {}
        self.processes: list[Process] = []
        """The running processes, twins too, in the order of their starts."""
        self.twins: dict[Name, Process] = {}
        self.disk_s = disk_s
        self.expired_us = 0
        """The latest time that the TTLs of any process have gone by."""
        self.skewed: set[Name] = set()
        """The nodes whose wall clock ``set_skew`` has ever made wrong."""
        self.skew_us: dict[Name, int] = {}
        self.set_back: dict[Name, list[tuple[float, float]]] = {}
        """When the wall clock of each node was set back, and by how many seconds."""
        self.latest_us: dict[Name, int] = {}
        """The latest time that the wall clock of each node has shown."""
        self.own_settings: dict[Name, Settings] = {}
        """The settings of each node that is not started with the cluster's."""
        self.k_given: dict[Name, int] = {}
        """The K of each node that is started with another K than the cluster's."""
        self.speaks: dict[Name, int] = {}
        """The protocol version of each node that is started with an older release."""
        self.seeds: dict[Name, tuple[Name, ...]] = {}
        """The seeds (``KVS_JOIN``) of each node that joins the cluster by itself."""
        self.groups: dict[Name, int] = {}
        """``KVS_GROUPS`` of each machine that is started with it."""
        self.sites: dict[Name, str] = {}
        """The site (``KVS_SITE``) of each node that is started with one."""
        self.placement = Placement(seed)
        self.errors: list[Exception] = []
        """Fatal errors and failed checks; the first one is raised by the time step
        in which it came."""
        self._clear_hooks()

    def _clear_hooks(self) -> None:
        self.after_step: Callable[[], None] = lambda: None
        self.committing: Callable[[Name, Commit], None] = lambda name, commit: None
        """Called when a node begins a commit."""
        self.started: Callable[[Process], None] = lambda process: None
        self.minted: Callable[..., None] = lambda process, batch, before: None
        """Called with a process, a batch of writes that it has made, and the siblings
        that their keys had before."""
        self.ends: Callable[[Process, bool], None] = lambda process, keep_disk: None
        """Called just before a process ends, with whether its disk is kept."""

    def locate(
        self, sites: Mapping[Name, str], *, round_trip_s: float, named: bool = True
    ) -> None:
        """
        Put machines at sites that are ``round_trip_s`` seconds apart.

        :param named: whether their nodes get ``KVS_SITE`` from their next start on.
        """
        self.network.locations.update(sites)
        self.network.round_trip_s = round_trip_s
        if named:
            self.sites.update(sites)

    def start(
        self, names: Iterable[Name], *, view: Iterable[Name] | None = None
    ) -> None:
        """
        Start nodes with ``K`` and ``VIEW``, which is ``names`` by default.  A node that
        ran before keeps its disk.
        """
        started = list(names)
        members = tuple(started if view is None else view)
        for name in started:
            self._start(name, members, self.k_given.get(name, self.k))

    def start_alone(self, name: Name) -> None:
        """Start a node without ``VIEW`` and ``K``, as one that is still to be added."""
        self._start(name, (), None)

    def start_twin(
        self, name: Name, *, view: Iterable[Name], disk: SimulatedDisk | None
    ) -> None:
        """:param disk: a copy of another disk; None for an empty one."""
        disk = disk or self._new_disk(name)
        k = self.k_given.get(name, self.k)
        self.twins[name] = self._run(name, tuple(view), k, disk=disk, beside=True)

    def _start(self, name: Name, view: Sequence[Name], k: int | None) -> None:
        disk = self.disks.get(name)
        if disk is None:
            disk = self.disks[name] = self._new_disk(name)
        beside = name in self.twins
        self.nodes[name] = self._run(name, view, k, disk=disk, beside=beside).node

    def _new_disk(self, name: Name) -> SimulatedDisk:
        return SimulatedDisk(
            self.clock,
            self.rng,
            delay_s=self.disk_s,
            on_commit=lambda commit: self.committing(name, commit),
        )

    def _settings_of(self, name: Name) -> Settings:
        settings = self.own_settings.get(name, self.settings)
        if name not in self.sites:
            return settings
        return replace(settings, site=self.sites[name])

    def _run(
        self,
        name: Name,
        view: Sequence[Name],
        k: int | None,
        *,
        disk: SimulatedDisk,
        beside: bool,
    ) -> Process:
        boot_id = self.rng.getrandbits(64)
        clock = ProcessClock(self.clock)
        slot_range = self.placement.slot_range(self.groups.get(name, 1))
        foreign = self.placement.foreign(slot_range.groups)
        holds = (lambda key: key not in foreign) if foreign else None
        if holds is not None and disk.slot_range != slot_range:
            disk.narrow(name, slot_range, holds)
        disk.clock = clock

        def fatal(failure: Failure) -> None:
            error = failure.value
            if not isinstance(error, AssertionError):  # Those come from checkers.
                error = Died(f"{name}: {failure.getTraceback()}")
            self.errors.append(error)

        settings = self._settings_of(name)
        runtime = Runtime(
            me=name,
            boot_id=boot_id,
            settings=settings,
            clock=clock,
            wall_clock=WatchedClock(
                lambda: self.wall_us(name), clock.seconds, partial(self._went_by, name)
            ),
            cpu_s=lambda: clock.worked_s,
            rng=random.Random(self.rng.getrandbits(64)),
            speaks=self.speaks.get(name, PROTOCOL_VERSION),
            holds=holds,
            key_owner=LinkOwner(settings),
        )
        self.network.keys[boot_id] = SECRETS.labelled(slot_range.label).peer_keys
        transport = self.network.transport(name, boot_id, clock)
        gossip = SimulatedGossip()
        opened: list[SimulatedPorts] = []

        def make_parts(stored: ReplicaState | None) -> Parts:
            node = Node(
                runtime,
                storage=disk,
                stored=stored,
                transport=transport,
                payloads=GroupPayloads(slot_range, SECRETS),
                first_view=first_view(view, slot_range, k),
                replica_count=k,
                fatal=fatal,
                seeds=Seeds(self.seeds.get(name, ())),
                on_minted=lambda batch, before: self.minted(process, batch, before),
                lua=SimulatedLua(
                    lambda seconds: self.work(process, seconds), self.settings
                ),
            )
            opened.append(SimulatedPorts(node, self.network, beside=beside))
            return assemble(opened[0], gossip, transport)

        service = KVSService(
            disk, make_parts, directory_given="", drain_s=DRAIN_DEFAULT_S, clock=clock
        )
        service.startService()
        gossip.due_at = self.clock.seconds() + self.rng.random() * 0.5
        [ports] = opened
        process = Process(
            name, boot_id, ports.node, clock, disk, service, ports, gossip, foreign
        )
        self.processes.append(process)
        self.started(process)
        return process

    @property
    def is_divided(self) -> bool:
        """Whether running processes have different numbers of groups."""
        return bool(self.groups) and len({p.slot_range for p in self.processes}) > 1

    def true_us(self) -> int:
        """Return the time that a right wall clock shows."""
        return EPOCH_US + int(self.clock.seconds() * 1_000_000)

    def wall_us(self, name: Name) -> int:
        """Return a node's wall clock: virtual time plus the node's skew."""
        now = self.true_us() + self.skew_us.get(name, 0)
        self.latest_us[name] = max(now, self.latest_us.get(name, 0))
        return now

    def _went_by(self, name: Name, wall_us: int) -> None:
        if wall_us > self.latest_us[name]:
            self.latest_us[name] = wall_us
        if wall_us > self.expired_us:
            self.expired_us = wall_us

    def set_skew(self, name: Name, skew_us: int) -> None:
        back_s = (self.skew_us.get(name, 0) - skew_us) / 1_000_000
        if back_s > 0:
            self.set_back.setdefault(name, []).append((self.clock.seconds(), back_s))
        self.skew_us[name] = skew_us
        if skew_us:
            self.skewed.add(name)

    def process(self, node: Node) -> Process | None:
        """Return the process of a node; None if it does not run."""
        return next((p for p in self.processes if p.node is node), None)

    def kill(self, name: Name, *, keep_disk: bool = True) -> None:
        """
        Kill a process, as by ``kill -9``: nothing more leaves the node.

        Chance decides whether the commit under way becomes durable; no other node
        learns of that commit.

        :param keep_disk: False: the machine is lost, with everything that it has not
            sent yet.
        """
        process = self.process(self.nodes.pop(name))
        assert process is not None
        self._end(process, keep_disk=keep_disk)
        if not keep_disk:
            del self.disks[name]

    def stop(self, process: Process, *, drains: bool = True) -> Deferred[None]:
        """
        Tell a process to stop, as by SIGTERM; ``kill`` it when this fires.

        :param drains: False: as with ``KVS_DRAIN_S=0``.
        """
        if not drains:
            process.service.end_drain()
        return process.service.stopService()

    def kill_twin(self, name: Name) -> None:
        """Kill a node's twin, and lose its disk."""
        self._end(self.twins.pop(name), keep_disk=False)

    def _end(self, process: Process, *, keep_disk: bool) -> None:
        self.ends(process, keep_disk)
        if keep_disk:
            self.network.silence(process.name, process.boot_id)
        else:
            self.network.unplug(process.name, process.boot_id)
        self.processes.remove(process)
        process.node.halt()
        if keep_disk:
            if self.rng.random() < 0.5:
                process.disk.finish_commit()
            process.disk.crash()
        # Let all timeouts of the dead process expire, so that its operations end.
        process.clock.run_out()

    def work(self, process: Process, seconds: float) -> None:
        """Block a process: its timers and messages wait, while other nodes go on."""
        process.clock.work(seconds)
        process.busy_until = self.clock.seconds() + process.clock.lead_s
        self.network.busy_until[process.name] = process.busy_until
        self.network.pause(process.boot_id)

    def pause(self, process: Process, *, frozen: bool = False) -> None:
        """
        Suspend a process: no timer fires, no message arrives, no commit ends.

        :param frozen: whether its virtual machine is paused, and so its clock, too.
        """
        if process.paused_at is None:
            process.paused_at, process.frozen = self.clock.seconds(), frozen
            self.network.pause(process.boot_id)

    def resume(self, process: Process) -> bool:
        """
        Resume a process.  What came meanwhile arrives at once, and its timers are late.

        :returns: whether it has missed anything.
        """
        assert process.paused_at is not None
        if process.frozen:
            passed_s = self.clock.seconds() - process.paused_at
            process.clock.record_freeze(passed_s)
            process.gossip.due_at += passed_s
        process.paused_at = None
        missed = process.clock.due() or process.gossip.due_at <= self.clock.seconds()
        before = self.network.traffic.trace
        # An event loop may see messages or timers first.
        if self.rng.random() < 0.5:
            self.network.resume(process.boot_id)
            process.clock.run_due()
        else:
            process.clock.run_due()
            self.network.resume(process.boot_id)
        return missed or before != self.network.traffic.trace

    def advance(
        self, seconds: float, *, until: Callable[[], bool] = lambda: False
    ) -> bool:
        """
        Let time pass; nodes gossip at their intervals.

        :param until: checked after every time step; ends the wait early.
        :returns: whether ``until`` has ended it.
        :raises Died: if a node failed fatally.
        """
        end = self.clock.seconds() + seconds
        while self.clock.rightNow < end - STEP_S / 2:
            self.clock.advance(self._step_s(end))
            for cluster in self.world:
                cluster._run_due(self.clock.rightNow)
            for cluster in self.world:
                if cluster.errors:
                    raise cluster.errors[0]
                cluster.after_step()
            if until():
                return True
        return False

    def _run_due(self, now: float) -> None:
        for process in tuple(self.processes):
            if process.paused_at is None and process.busy_until <= now:
                if process.busy_until:
                    process.busy_until = 0.0
                    self.network.resume(process.boot_id)
                calls, behind_s = process.clock.calls, process.clock.behind_s
                if calls and calls[0].time + behind_s <= now:
                    process.clock.run_due()
                if process.gossip.due_at <= now:
                    self._beat(process, now)

    def _beat(self, process: Process, now: float) -> None:
        jitter = self.rng.uniform(0.8, 1.2)
        process.gossip.due_at = now + self.settings.gossip_interval_s * jitter
        process.node.beat()

    def _step_s(self, end: float) -> float:
        """Return the time to the next timer or other event, at least ``STEP_S``."""
        coming = end
        if self.clock.calls:
            coming = min(coming, self.clock.calls[0].time)
        for process in [one for cluster in self.world for one in cluster.processes]:
            if process.paused_at is None and process.busy_until:
                coming = min(coming, process.busy_until)
            elif process.paused_at is None:
                calls, behind_s = process.clock.calls, process.clock.behind_s
                if calls and calls[0].time + behind_s < coming:
                    coming = calls[0].time + behind_s
                if process.gossip.due_at < coming:
                    coming = process.gossip.due_at
        return max(STEP_S, coming - self.clock.rightNow)

    @overload
    def wait(self, waiting: Answer | Deferred[Answer]) -> Answer: ...
    @overload
    def wait(self, waiting: Deferred[_T], *, limit_s: float = ...) -> _T: ...

    def wait(self, waiting: object, *, limit_s: float = 1.0) -> object:
        """
        Let time pass until an operation ends, and return its result.

        :raises Died: if it does not end in time; otherwise whatever the operation
            raises.
        """
        if not isinstance(waiting, Deferred):
            return waiting
        results: list[object] = []
        waiting.addBoth(results.append)
        began = self.clock.seconds()
        while not results:
            if (waited_s := self.clock.seconds() - began) > limit_s:
                raise Died(f"an operation did not end within {limit_s} s")
            # A long wait, as for a drain, skips the time steps in which nothing is due.
            left_s = limit_s - waited_s if waited_s > 1 else 0
            self.advance(left_s + STEP_S, until=lambda: bool(results))
        result = results[0]
        if isinstance(result, Failure):
            result.raiseException()
        return result

    def client(self) -> Client:
        return Client(self)

    def versions(self, name: Name) -> dict[str, str | None]:
        """Return what a local read gives for each key on a disk; None if deleted."""
        shown: dict[str, str | None] = {}
        snapshot = self.disks[name].snapshot()
        rows, _ = snapshot.missing({}, START, versions_max=10**9, bytes_max=10**12)
        snapshot.close()
        for key in sorted({version.key for version in rows}):
            read = self.nodes[name].replica.read(key, EMPTY_PAYLOAD)
            shown[key] = None
            if read.version is not None and read.version.value is not None:
                shown[key] = msgspec.json.decode(read.version.value)
        return shown

    def converged(self) -> bool:
        """Return whether all replicas have the same durable version vector."""
        replicas = [n for n in self.nodes.values() if n.members.is_replica]
        return all(
            n.replica.durable.vv == replicas[0].replica.durable.vv for n in replicas
        )
