"""
One simulation run with job queues (R42 to R44).

The oracle (the model of all writes) and its checkers are off.  They examine every key
after every step, and lists have many internal keys: one for each chunk of elements (a
row), and one for each record of a pop (a receipt).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from twisted_kvs.core.rows import RECEIPTS, ROWS

from .checks.lists import SERVED_S, SERVED_TRIPS, ListChecks
from .checks.monitor import PUSHES
from .excuses.events import Cause
from .excuses.fault_log import FaultLog
from .excuses.promises import DELAYS, DISK_RETRY_S, NO_TURN, SETTLED_S
from .excuses.stored_jobs import StoredJobs
from .fault_kinds import Op
from .faults.queue_faults import QueueFaults
from .model.jobs import LINE, MOVED, QUEUE, SCORED, Act
from .simulation import LOOK_S, Simulation
from .violation import Violation, checking
from .workloads.queue_clients import QueueClients, Script, call_of
from .world.cluster import Process

TIDY_S = 40.0
"""The longest wait, in seconds, for a healed cluster to settle: to put back the
elements of unanswered pops, or to remove the unused internal keys of lists."""
_LISTS = QUEUE, LINE, MOVED


class QueueSimulation(Simulation):
    """
    A simulation run with producers, consumers and faults that checks the guarantees of
    job queues.
    """

    def _start(self, seconds: float) -> None:
        cluster, timeline = self.cluster, self.testbed.timeline
        self.workers = QueueClients(self.testbed, self.clients)
        self.queue_faults = QueueFaults(self.testbed, self.injector, self.workers)
        self._faults, self.stored = FaultLog(timeline), StoredJobs(cluster)
        self._more_parts = self.workers, self.queue_faults
        cluster.committing = lambda name, commit: None
        cluster.started, cluster.ends = timeline.started, self._ends
        cluster.minted = self.stored.minted
        super()._start(seconds)

    def _ends(self, process: Process, keep_disk: bool) -> None:
        self.testbed.timeline.ends(process, keep_disk)
        self.workers.lost_with(process)

    def _look(self) -> None:
        self.testbed.timeline.stepped()
        self._faults.look()
        self.stored.look()
        self.workers.look()
        self.group_splits.look()

    def run(
        self,
        history: Iterable[Op],
        planned: Iterable[str] = (),
        *,
        brief: bool = False,
        afterwards: Sequence[Op] = (),
    ) -> Simulation:
        """
        Simulate the operations in ``history``, end all faults, empty the job queues,
        and check the replies that producers and consumers got.

        :param afterwards: what clients do at the end, when no fault excuses anything.
        :raises Violation: if a guarantee was broken.
        """
        timeline, trip_s = self.testbed.timeline, self.cluster.network.round_trip_s
        for op in history:
            self.step(op)
        self._repair()
        if afterwards:
            faults, settled_s = (*NO_TURN, *DELAYS), SETTLED_S + 2 * LOOK_S
            self._await(lambda: timeline.find(faults, since=timeline.now - settled_s))
            for op in afterwards:
                self.step(op)
        self.workers.finish(linger_s=SERVED_S + SERVED_TRIPS * trip_s)
        self.cluster.advance(LOOK_S + trip_s)
        self._await(lambda: self._unsettled() or self._left(RECEIPTS, seals=False))
        self._compare_replicas()
        self.workers.connect(self.queue_faults.primary(), self._drain())
        self.workers.finish()
        if self.cluster.settings.push_queue_versions_max < PUSHES:
            # Such small queues drop most pushes, so writes travel by gossip.
            trip_s += self.cluster.settings.gossip_interval_s
        ListChecks(
            self.workers.calls,
            self.testbed.verdicts,
            faults=self._faults,
            stored=self.stored,
            round_trip_s=trip_s,
        ).check()
        self.testbed.verdicts.judges("lists: nothing left")
        self._await(lambda: self._left(ROWS + RECEIPTS, seals=True))
        return self

    def _await(self, obstacle: Callable[[], object]) -> None:
        """
        Let time pass until ``obstacle`` returns a false value; raise ``Violation`` with
        its result if that takes longer than ``TIDY_S``.
        """
        for _ in range(round(TIDY_S / LOOK_S)):
            if not obstacle():
                return
            self.cluster.advance(LOOK_S)
        raise Violation("lists", f"after {TIDY_S:g} s without faults: {obstacle()}")

    def _replicas(self) -> list[Process]:
        return [p for p in self.cluster.processes if p.node.members.is_replica]

    def _unsettled(self) -> str | None:
        """
        Return why the healed cluster is not yet ready for the final reads of the job
        queues; None if it is ready.
        """
        nodes, known = self.cluster.nodes.values(), self.testbed.known()
        timeline = self.testbed.timeline
        if timeline.find([Cause.FULL_DISK], since=timeline.now - DISK_RETRY_S):
            return "a node may not have noticed that its disk has room again"
        if (
            len({(n.members.replicas(), *n.primary_order.queue()[:1]) for n in nodes})
            > 1
        ):
            return "the nodes disagree on the replicas or the primary"
        if any(node.in_flight.count or len(node.dispatcher.room) for node in nodes):
            return "a node keeps a request, or a client that has left"
        behind = [p.name for p in self._replicas() if not self._has_all(p.node, known)]
        return f"{behind} lack writes" if behind else None

    def _left(self, kinds: str, *, seals: bool) -> str | None:
        """
        Check Redis lists for leaks: describe an internal key that a replica still
        stores; None if there is none.

        :param kinds: the first characters of the keys to look for: ``ROWS`` for chunks
            of elements, ``RECEIPTS`` for records of pops.
        :param seals: whether the tombstone of such a key counts as a leak, too.
        """
        for process in self._replicas():
            for row in process.disk.content.rows:
                if row.version.key[0] in kinds and (seals or row.version.value):
                    return f"{process.name} keeps {row.version.key!r}"
        return None

    def _compare_replicas(self) -> None:
        """
        Check that all replicas show the same lists, and that LLEN agrees with LRANGE.
        """
        shown: dict[str, object] = {}

        def read() -> Script:
            yield call_of(Act.READ, QUEUE, "READONLY")
            for key in self._used(_LISTS):
                length = yield call_of(Act.READ, key, f"LLEN {key}")
                listed = yield (call := call_of(Act.READ, key, f"LRANGE {key} 0 -1"))
                self.testbed.verdicts.judges("lists: replicas")
                with checking("lists"):
                    assert length == len(call.jobs), f"LLEN is {length}: {call}"
                    assert shown.setdefault(key, listed) == listed, f"differs: {call}"

        for process in self._replicas():
            self.workers.connect(self.names.index(process.name), read())
        self.workers.finish()

    def _drain(self) -> Script:
        timeline = self.testbed.timeline
        # A delete leaves the rows to the sweeper; near a fault it would excuse a loss.
        if not timeline.find(Cause, since=timeline.now - SETTLED_S - LOOK_S):
            yield call_of(Act.TAKE, QUEUE, f"LRANGE {QUEUE} 0 -1", f"DEL {QUEUE}")
        for key in self._used((*_LISTS, SCORED)):
            pop = "ZPOPMIN" if key == SCORED else "LPOP"
            yield (call := call_of(Act.POP, key, f"{pop} {key} 1000"))
            if call.error:
                raise Violation("lists", f"an error in a healed cluster: {call}")

    def _used(self, keys: Iterable[str]) -> list[str]:
        named = {w for call in self.workers.calls for c in call.commands for w in c}
        return [key for key in keys if key.encode() in named]
