"""
What excuses a broken promise: the events of ``docs/guide/guarantees.md``, and their
causes.

``Timeline`` records what the simulator has done to a cluster, to which node, and when.
A checker asks it for a cause, and tells ``Verdicts`` the answer::

    cause = timeline.find([Cause.FULL_DISK], since=sent, node=name)
    if verdicts.judges("answers", cause):
        assert not refused

Invariant: only an act of the simulator begins an excuse.  The state of a node may end
one, so a faulty node cannot turn off its own check.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from enum import Enum, StrEnum

from twisted.internet.defer import Deferred

from twisted_kvs.core.causality import Name, actor_name
from twisted_kvs.core.protocol import PROTOCOL_VERSION
from twisted_kvs.node import Node
from twisted_kvs.requests.view import ViewResult
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.disk import SimulatedDisk

STALL_S = 1.0
"""A process or a message that stands still for longer counts as a partition."""
SLOW_S = 0.05
"""A disk or a network is slow if a commit or a message may take longer."""
CATCH_UP_S = 1.0
"""A new replica of a healthy cluster has all data after this."""
TAKEOVER_S = 5.0
"""For so long after an act the primary may change."""


class Event(StrEnum):
    """The events that weaken a promise, by their names in the guarantees."""

    PARTITION = "partition"
    MEMBERSHIP_CHANGE = "membership change"
    OVERLOAD = "overload"
    LOST_WRITE = "lost write"
    STALE_NODE = "stale node"
    CLOCK_ERROR = "clock error"
    REPEATED_REQUEST = "repeated request"


class Cause(Enum):
    """One thing that the simulator does, and the event that it counts as."""

    CUT = Event.PARTITION, "a link is cut"
    NEW_CUT = Event.PARTITION, "a link breaks or heals"
    LOST_MESSAGE = Event.PARTITION, "a message is lost or damaged, not by a cut"
    STALL = Event.PARTITION, "a process or a message stands still for over a second"
    DEATH = Event.PARTITION, "a process is killed, and not started again at once"
    KILL = Event.PARTITION, "a process is killed"
    DOWN = Event.PARTITION, "a node does not run"
    START = Event.PARTITION, "a node that was down starts"
    SPLIT = Event.PARTITION, "machines have different numbers of groups"
    VIEW_CHANGE = Event.MEMBERSHIP_CHANGE, "the members, their order or K change"
    OLD_VIEW_CHANGE = Event.MEMBERSHIP_CHANGE, "the same, beside the last release"
    REMOVED = Event.MEMBERSHIP_CHANGE, "a node was removed, and is not back everywhere"
    NOT_ADDED = Event.MEMBERSHIP_CHANGE, "a new node has not been added yet"
    JOINING = Event.MEMBERSHIP_CHANGE, "the same, for a node with seeds"
    ROLLBACK = Event.MEMBERSHIP_CHANGE, "a node is put back to the last release"
    NEW_REPLICAS = Event.MEMBERSHIP_CHANGE, "no replica has run as one for a second"
    LAST_REPLICA_STOPS = Event.PARTITION, "the same, while a node stops or is down"
    SLOW_TAKEOVER = Event.OVERLOAD, "a disk is slow while the primary may change"
    STOP = Event.OVERLOAD, "a process is told to stop, and still runs"
    OLD_STOP = Event.OVERLOAD, "the same, for a process of the last release"
    FULL_DISK = Event.OVERLOAD, "a disk is full"
    SLOW_DISK = Event.OVERLOAD, "a disk is slow"
    SLOW_NETWORK = Event.OVERLOAD, "messages are slow"
    PAUSE = Event.OVERLOAD, "a process is suspended"
    BUSY = Event.OVERLOAD, "many clients run slow scripts"
    LOST_DISK = Event.LOST_WRITE, "a machine is lost with its disk"
    OLD_DISK = Event.STALE_NODE, "a node starts from a copy of its disk"
    RAN_ALONE = Event.STALE_NODE, "a node that has written on its own is added"
    TWIN = Event.STALE_NODE, "a second process runs under a name"
    WRONG_CLOCK = Event.CLOCK_ERROR, "a wall clock is wrong"
    DUPLICATE = Event.REPEATED_REQUEST, "the network delivers a request twice"

    @property
    def event(self) -> Event:
        event: Event = self.value[0]
        return event


_CHANGES = (
    *(Cause.STOP, Cause.START, Cause.KILL, Cause.VIEW_CHANGE, Cause.FULL_DISK),
    *(Cause.CUT, Cause.LOST_MESSAGE, Cause.PAUSE, Cause.TWIN, Cause.SPLIT),
)
"""These can change the primary."""


class Verdicts:
    """Counts the cases that each checker has judged, and those that it has excused."""

    def __init__(self) -> None:
        self.counts: Counter[tuple[str, Event | None]] = Counter()
        """By checker and event; None: judged."""

    def judges(self, checker: str, excuse: Cause | Event | None = None) -> bool:
        """
        Count one case, and return whether the checker must judge it.

        A case is excused if a wrong result would pass, also if the result is right.

        :param checker: its name, or ``"name: part"`` for a part with its own excuses.
        """
        self.counts[checker, excuse.event if isinstance(excuse, Cause) else excuse] += 1
        return excuse is None


class Timeline:
    """Knows when the simulator last did something to each node of one cluster."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        """Watch ``cluster`` from its beginning; call ``stepped`` after every step."""
        self._cluster = cluster
        self._last: dict[Cause, dict[Name | None, float]] = {c: {} for c in Cause}
        """By cause and node; None: it has touched all nodes."""
        self._disks: set[SimulatedDisk] = set()
        self._speaks: dict[Name, int] = {}
        """The protocol version of the last process under each name."""
        self._paused_at: dict[Name, float] = {}
        """When the last pause of each node began."""
        self._down: set[Name] = set()
        self._killed: set[Name] = set()
        """Those that are down since this step."""
        self._stopping: set[Process] = set()
        self._new: set[Process] = set()
        """Processes that were started without a view, and have none yet."""
        self._removed: set[Name] = set()
        """Nodes whose removal an operator has ever asked for."""
        self._replica_since: dict[Process, float] = {}
        """The running processes that all views name among the first K members, since
        they have caught up."""
        self._cuts: set[tuple[Name, Name]] = set()
        self._lost = self._duplicated = 0

    @property
    def now(self) -> float:
        """The simulated time, in seconds."""
        return self._cluster.clock.seconds()

    def find(
        self, causes: Iterable[Cause], *, since: float, node: Name | None = None
    ) -> Cause | None:
        """
        Return the first of these causes that has happened or lasted since a moment.

        :param node: only a cause that has touched this node; None: any node.
        """
        self.look()
        for cause in causes:
            for name, at in self._last[cause].items():
                if at >= since and (node is None or name in (None, node)):
                    return cause
        return None

    def has_all_data(self, process: Process) -> bool:
        """Return whether a process has caught up as one of the first K members."""
        return process in self._replica_since

    def last_at(self, cause: Cause, node: Name) -> float:
        """Return when a cause has last touched a node; minus infinity if never."""
        times = self._last[cause]
        return max(times.get(node, -math.inf), times.get(None, -math.inf))

    def has_happened(self, cause: Cause, node: Name) -> bool:
        """Return whether a cause has ever touched a node."""
        return self.last_at(cause, node) > -math.inf

    def touched(self, cause: Cause, *, since: float) -> list[Name]:
        """Return the nodes that a cause has touched since then, by the last look."""
        return [name for name, at in self._last[cause].items() if name and at >= since]

    def awake_since(self, node: Name, since: float) -> float:
        """Return a moment, moved back by the length of a node's pause since then."""
        ended = self.last_at(Cause.PAUSE, node)
        return since if ended < since else since - (ended - self._paused_at[node])

    def note(self, cause: Cause, node: Name | None = None) -> None:
        """Record a cause at this moment, for one node or for all."""
        self._last[cause][node] = self._cluster.clock.rightNow

    def change_view(self, at: Node, kind: str, name: Name) -> Deferred[ViewResult]:
        """Let an operator add, remove or move a member, as ``Node.update_view``."""
        self.view_changes(name)
        if kind == "remove":
            self._removed.add(name)
        return at.update_view(kind, name)

    def view_changes(self, name: Name) -> None:
        """Record a change of the members or of K that concerns a node."""
        self.note(Cause.VIEW_CHANGE, name)
        if self._cluster.speaks:
            self.note(Cause.OLD_VIEW_CHANGE, name)

    def stops(self, process: Process) -> None:
        """Record that a process is told to stop; its end is then no death."""
        self._stopping.add(process)
        self.look()

    def started(self, process: Process) -> None:
        """Record a new process."""
        name, speaks = process.name, process.node.runtime.speaks
        if process.disk not in self._disks and process.disk.serial:
            self.note(Cause.OLD_DISK, name)
        self._disks.add(process.disk)
        if speaks < self._speaks.get(name, speaks):
            self.note(Cause.ROLLBACK, name)
        self._speaks[name] = speaks
        if name in self._down:
            self.note(Cause.START, name)
        if not process.node.members.view:
            self._new.add(process)

    def ends(self, process: Process, keep_disk: bool) -> None:
        """Record that a process is about to end."""
        self.look()
        if not keep_disk:
            self.note(Cause.LOST_DISK, process.name)
        if process not in self._stopping:
            self.note(Cause.KILL, process.name)
            self._killed.add(process.name)
        self._down.add(process.name)
        self._stopping.discard(process)
        self._new.discard(process)

    def stepped(self) -> None:
        """Record what has lasted through a step of time."""
        if self._down:
            self._down -= self._cluster.nodes.keys()
            for name in self._down:
                self.note(Cause.DOWN, name)
                if name in self._killed:
                    self.note(Cause.DEATH, name)
            self._killed.clear()
        self.look()
        self._look_at_replicas()

    def _look_at_replicas(self) -> None:
        """Record whether acts of the simulator have left no replica with all data."""
        now, last = self._cluster.clock.rightNow, self._last
        if max(last[Cause.SLOW_DISK].values(), default=-1.0) == now:
            changed_at = [at for c in _CHANGES for at in last[c].values()]
            if max(changed_at, default=0.0) > now - TAKEOVER_S:
                self.note(Cause.SLOW_TAKEOVER)
        if not (last[Cause.STOP] or last[Cause.DOWN] or last[Cause.VIEW_CHANGE]):
            if not self._replica_since:
                processes = self._cluster.processes
                first = [p for p in processes if p.name in p.node.members.first]
                self._replica_since = dict.fromkeys(first, -math.inf)
            return
        running = [p for p in self._cluster.processes if p not in self._new]
        firsts = {p.node.members.first for p in running if not p.node.members.removed}
        self._replica_since = {
            process: self._replica_since.get(process, now)
            for process in running
            if process not in self._stopping
            and (process in self._replica_since or process.node.standing.serves)
            and all(process.name in first for first in firsts)
        }
        if min(self._replica_since.values(), default=now) > now - CATCH_UP_S:
            self.note(Cause.NEW_REPLICAS)
            if self._down or self._stopping:
                self.note(Cause.LAST_REPLICA_STOPS)

    def look(self) -> None:
        """Record the causes that last at this moment."""
        cluster, note = self._cluster, self.note
        for process in cluster.processes:
            disk = process.disk
            if disk.full:
                note(Cause.FULL_DISK, process.name)
            if disk.delay_s[1] > SLOW_S:
                note(Cause.SLOW_DISK, process.name)
            if process.paused_at is not None:
                note(Cause.PAUSE, process.name)
                self._paused_at[process.name] = process.paused_at
                if cluster.clock.rightNow - process.paused_at > STALL_S:
                    note(Cause.STALL, process.name)
        for process in self._stopping:
            note(Cause.STOP, process.name)
            if process.node.runtime.speaks < PROTOCOL_VERSION:
                note(Cause.OLD_STOP, process.name)
        for name in cluster.twins:
            note(Cause.TWIN, name)
        for name, skew_us in cluster.skew_us.items():
            if skew_us:
                note(Cause.WRONG_CLOCK, name)
        if cluster.is_divided:
            note(Cause.SPLIT)
        self._look_at_network()
        if self._new or self._removed:
            self._look_at_views()

    def _look_at_network(self) -> None:
        faults, seen = self._cluster.network.faults, self._cluster.network.traffic
        if faults.cuts:
            self.note(Cause.CUT)
        if faults.cuts != self._cuts:
            self._cuts = set(faults.cuts)
            self.note(Cause.CUT)
            self.note(Cause.NEW_CUT)
        lost = seen.lost + seen.unplugged + seen.garbage + seen.refused
        if lost != self._lost:
            self.note(Cause.LOST_MESSAGE)
        if seen.duplicated != self._duplicated:
            self.note(Cause.DUPLICATE)
        self._lost, self._duplicated = lost, seen.duplicated
        if faults.delay_s[1] > SLOW_S or faults.reorder:
            self.note(Cause.SLOW_NETWORK)
            if faults.delay_s[1] > STALL_S:
                self.note(Cause.STALL)

    def _look_at_views(self) -> None:
        for process in tuple(self._new):
            self.note(Cause.NOT_ADDED, process.name)
            has_seeds = process.name in self._cluster.seeds
            if has_seeds:
                self.note(Cause.JOINING, process.name)
            if process.node.members.view:
                self._new.remove(process)
                self.view_changes(process.name)
                written = process.node.replica.applied.vv
                if process.name in map(actor_name, written):
                    self.note(Cause.RAN_ALONE, process.name)
        for name in self._removed:
            if any(p.node.members.view.removed(name) for p in self._cluster.processes):
                self.note(Cause.REMOVED, name)
