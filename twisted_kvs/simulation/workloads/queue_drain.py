"""
Ends the job queues of a healed cluster: pops what is left, and runs the checkers.

Rules: R42, sequences and rows; R44, blocked clients; R50, consumer groups.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from twisted_kvs.core.crdt.sequences.consumer_groups import GROUP_ROW
from twisted_kvs.core.keys.rows import RECEIPTS, ROWS, head_of, rows_of
from twisted_kvs.simulation.checks.consumer_groups import ConsumerGroupChecks
from twisted_kvs.simulation.checks.promises import PUSH_QUEUE_MIN
from twisted_kvs.simulation.checks.queues import SERVED_S, SERVED_TRIPS, QueueChecks
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.lost_rows import lost_elements
from twisted_kvs.simulation.excuses.promises import DISK_RETRY_S, SETTLED_S
from twisted_kvs.simulation.model.jobs import LINE, MOVED, QUEUE, SCORED, Act
from twisted_kvs.simulation.testbed import POLL_S, Testbed
from twisted_kvs.simulation.violation import Violation, checking
from twisted_kvs.simulation.world.cluster import Process

from .queue_clients import QueueClients, Script, call_of
from .stream_clients import StreamClients

CLEANUP_S = 40.0
"""The longest wait for a healed cluster to undo unanswered pops, or to sweep rows."""
_LISTS = QUEUE, LINE, MOVED


class QueueDrain:
    """The last operations of a history with job queues."""

    def __init__(
        self, testbed: Testbed, workers: QueueClients, streams: StreamClients
    ) -> None:
        self.testbed, self.workers, self.streams = testbed, workers, streams
        self.cluster, self.names = testbed.cluster, testbed.names

    def conclude(self) -> None:
        """
        Let the clients finish, empty the queues and streams, and judge all calls.

        :raises Violation: if a promise for queues was broken.
        """
        monitor, trip_s = self.testbed.monitor, self.cluster.network.round_trip_s
        self.streams.finish()
        self.workers.finish(linger_s=SERVED_S + SERVED_TRIPS * trip_s)
        self.cluster.advance(POLL_S + trip_s)
        self._await(lambda: self._obstacle() or self._stored_key(RECEIPTS, seals=False))
        self._compare_replicas()
        self._await(self._unstable_head)
        self.workers.connect(self.testbed.primary(), self._drain())
        for key in self.streams.deletes:
            self.streams.connect(self.testbed.primary(), self.streams.drain(key))
        self.workers.finish()
        self.streams.finish()
        if self.cluster.settings.push_queue_versions_max < PUSH_QUEUE_MIN:
            # Allow for a round of gossip: such small buffers drop most pushes.
            trip_s += self.cluster.settings.gossip_interval_s
        records = [(QueueChecks, self.workers.calls)]
        for key in self.streams.deletes:
            calls = [call for call in self.streams.calls if call.key == key]
            records.append((ConsumerGroupChecks, calls))
        for checks, calls in records if monitor.is_strict else ():
            checks(
                calls,
                monitor.verdicts,
                faults=monitor.faults,
                log=monitor.jobs,
                evicted_at=monitor.facts.removed_at,
                round_trip_s=trip_s,
                sites=self.cluster.sites,
            ).check()
        monitor.verdicts.count("queues: nothing left")
        self._await(lambda: self._stored_key(ROWS + RECEIPTS, seals=True))
        for key, deletes in self.streams.deletes.items():
            monitor.verdicts.count("queues: groups, nothing left")
            prefix = rows_of(key) + ("" if deletes else GROUP_ROW)
            self._await(partial(self._rows_left, prefix))

    def _await(self, obstacle: Callable[[], object]) -> None:
        """
        Wait until ``obstacle`` returns nothing; after ``CLEANUP_S`` it is a violation.
        """
        for _ in range(round(CLEANUP_S / POLL_S)):
            if not obstacle():
                return
            self.cluster.advance(POLL_S)
        raise Violation("queues", f"after {CLEANUP_S:g} s without faults: {obstacle()}")

    def _replicas(self) -> list[Process]:
        return [p for p in self.cluster.processes if p.node.members.is_replica]

    def _obstacle(self) -> str | None:
        """Return why the cluster is not ready for the final reads; None if it is."""
        nodes, timeline = self.cluster.nodes.values(), self.testbed.timeline
        if timeline.find([Cause.FULL_DISK], since=timeline.now - DISK_RETRY_S):
            return "a node may not have noticed that its disk has room again"
        roles = {(n.members.replicas(), *n.primary_order.queue()[:1]) for n in nodes}
        if len(roles) > 1:
            return "the nodes disagree on the replicas or the primary"
        if any(
            node.requests.routing.in_flight.count
            or len(node.requests.writing.pop_server.room)
            for node in nodes
        ):
            return "a node keeps a request, or a client that has left"
        behind = [p.name for p in self._replicas() if not self.testbed.has_all(p.node)]
        return f"{behind} lack writes" if behind else None

    def _stored_key(self, kinds: str, *, seals: bool) -> str | None:
        """
        Describe an internal key of a queue that a replica stores; None if there is
        none.

        :param kinds: the first characters of the keys: ``ROWS``, ``RECEIPTS`` or both.
        :param seals: whether to report a key that has only its seal (tombstone) left.
        """
        for process in self._replicas():
            for row in process.disk.rows():
                key, is_kept = row.key, seals or row.value
                if key[0] in kinds and is_kept and head_of(key) in (*_LISTS, SCORED):
                    return f"{process.name} keeps {key!r}"
        return None

    def _rows_left(self, prefix: str) -> list[tuple[str, str]]:
        return [
            (process.name, row.key)
            for process in self._replicas()
            for row in process.disk.rows()
            if row.key.startswith(prefix)
        ]

    def _unstable_head(self) -> str | None:
        """
        Describe the head of a list that names lost elements and is not stable; None if
        there is none.

        A head is stable once all members have reported it.  Only then does a pop remove
        such elements.
        """
        oracle = self.testbed.monitor.oracle
        for process in self._replicas():
            for key in _LISTS:
                is_stable = process.node.replica.is_stable
                if lost_elements(process, key, oracle) and not is_stable(key):
                    return f"the head of {key} is not stable at {process.name}"
        return None

    def _compare_replicas(self) -> None:
        """Check that all replicas show the same lists, and that LLEN counts them."""
        shown: dict[str, object] = {}

        def read(process: Process) -> Script:
            yield call_of(Act.READ, QUEUE, "READONLY")
            for key in self._used_keys(_LISTS):
                length = yield call_of(Act.READ, key, f"LLEN {key}")
                items = yield (call := call_of(Act.READ, key, f"LRANGE {key} 0 -1"))
                self.testbed.verdicts.count("queues: replicas")
                with checking("queues"):
                    assert length == len(call.jobs), f"LLEN is {length}: {call}"
                    assert shown.setdefault(key, items) == items, f"differs: {call}"

        for process in self._replicas():
            self.workers.connect(self.names.index(process.name), read(process))
        self.workers.finish()

    def _drain(self) -> Script:
        timeline = self.testbed.timeline
        # Delete the list, so that the sweeper must remove its rows; but not near a
        # fault, where that would excuse a loss.
        if not timeline.find(Cause, since=timeline.now - SETTLED_S - POLL_S):
            yield call_of(Act.TAKE, QUEUE, f"LRANGE {QUEUE} 0 -1", f"DEL {QUEUE}")
        for key in self._used_keys((*_LISTS, SCORED)):
            pop = "ZPOPMIN" if key == SCORED else "LPOP"
            yield (call := call_of(Act.POP, key, f"{pop} {key} 1000"))
            if call.error:
                raise Violation("queues", f"an error in a healed cluster: {call}")

    def _used_keys(self, keys: Iterable[str]) -> list[str]:
        words = {w for call in self.workers.calls for c in call.commands for w in c}
        return [key for key in keys if key.encode() in words]
