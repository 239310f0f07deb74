"""
HTTP clients: they change nodes, keep their causal payload, and retry.

The ``Monitor`` checks every answer.

Rules: R3, write; R21, batches; R22, repeated requests; R24, lists.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Iterable
from random import Random

from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name, actor_name, covers, lacking
from twisted_kvs.core.errors import KVSError, error_of
from twisted_kvs.core.gc.bulk_seals import BULK_KEYS_MIN
from twisted_kvs.core.messages.options import NO_OPTIONS, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Hidden, Operation, Selection, Write
from twisted_kvs.node import Node
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.checks.sessions import OpenRequest, Session
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import CONVERGE_S, STALE
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.world.cluster import STEP_S, Process
from twisted_kvs.simulation.world.inspection import describe
from twisted_kvs.simulation.world.placement import SPARE_KEYS
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

from .feed_readers import Readers

WAIT_TIME_STEPS_MAX = 1000
PATIENCE_S = 1.5
"""Seconds after which a client without an answer tries the next node."""


class Clients:
    """The operations of HTTP clients."""

    def __init__(self, testbed: Testbed, *, keys: int, clients: int) -> None:
        self.testbed = testbed
        self.cluster, self.names, self.at = testbed.cluster, testbed.names, testbed.at
        self.events, self.monitor = testbed.events, testbed.monitor
        self.keys = [f"k{i}" for i in range(keys)]
        self.sessions = [Session() for _ in range(clients)]
        self.observe: Callable[[str], None] | None = None
        """Receives a line of the trace for each operation, request and answer."""
        self.converged_at = -math.inf
        """When the cluster was last seen to have converged, after all faults."""
        self.readers = Readers(testbed, self._tell)
        self.serial = 0
        self._id_count = 0

    def may_be_stale(
        self, sent: float, at: Process, writers: Iterable[Name]
    ) -> Cause | None:
        """
        Return the excuse, if any, for a stale answer.  At a proxy, any fault is an
        excuse: the proxy may have become a replica that still catches up.

        :param writers: the nodes whose writes the answer needs.
        """
        timeline = self.testbed.timeline
        since = max(sent - CONVERGE_S, math.nextafter(self.converged_at, math.inf))
        is_replica = timeline.has_all_data(at, since=since)
        clients = [at.name, *writers] if is_replica else []
        return timeline.find(STALE, since=since, clients=clients)

    def _tell(self, line: str) -> None:
        if self.observe is not None:
            self.observe(line)

    def next_serial(self) -> int:
        """Return a number that no client has used in a value or TTL."""
        self.serial += 1
        return self.serial

    def _new_value(self) -> bytes:
        return b'"%d"' % self.next_serial()

    @operation
    def advance(self, milliseconds: int) -> None:
        self.cluster.advance(milliseconds / 1000)

    @operation
    def put(self, client: int, node: int, key: int) -> None:
        write = Write(self.key(key), self._new_value())
        self._ask(client, self.at(node), Operation.PUT, write)

    @operation
    def put_with_ttl(self, client: int, node: int, key: int, seconds: int) -> None:
        """A client writes a value that expires soon."""
        self.cache(client, node, self.key(key), ttl_s=seconds)

    @operation
    def put_padded(self, node: int, key: int, seconds: int, size: int) -> None:
        """A client writes a value with a TTL that may count as large, and waits."""
        self.cache(node, node, self.key(key), ttl_s=seconds, size=size)
        self.until_answered(self.sessions[node % len(self.sessions)])

    def cache(
        self, client: int, node: int, key: str, *, ttl_s: int, size: int = 0
    ) -> None:
        """A client writes a value with a TTL, padded to ``size`` bytes."""
        write = Write(key, f'"{self.next_serial():.<{size}}"'.encode(), ttl_s=ttl_s)
        self._ask(client, self.at(node), Operation.PUT, write)

    @operation
    def get(self, client: int, node: int, key: int) -> None:
        self._ask(client, self.at(node), Operation.GET, Write(self.key(key)))

    @operation
    def list(self, client: int, node: int, key: int) -> None:
        """A client lists the keys: all if ``key`` is 0, else those after that key."""
        selection = Selection(after=self.key(key) if key else "")
        self._ask(
            client,
            self.at(node),
            Operation.KEYS,
            options=RequestOptions(read=ReadOptions(selection=selection)),
        )

    @operation
    def get_with_max_staleness(self, client: int, node: int, key: int) -> None:
        """A client reads, and limits how stale the answer may be."""
        options = RequestOptions(max_staleness_s=key)
        write = Write(self.key(key))
        self._ask(client, self.at(node), Operation.GET, write, options=options)

    @operation
    def delete(self, client: int, node: int, key: int) -> None:
        self._ask(client, self.at(node), Operation.DELETE, Write(self.key(key)))

    @operation
    def repeat(self, client: int, node: int) -> None:
        """A client sends an earlier write again with the same request id."""
        at = self._node_at(self.at(node))
        idle = [s for s in self.sessions if s.last_write and s.request is None]
        if idle and at is not None:
            session = idle[client % len(idle)]
            assert session.last_write is not None
            self._send(session, at, *session.last_write)

    @operation
    def delete_and_compact(self, client: int, key: int) -> None:
        """A client reads and deletes a key; the nodes get time to compact that."""
        self.get(client, client, key)
        self.advance(60)
        self.delete(client, client, key)
        self.advance(4000)

    @operation
    def batch(self, client: int, node: int, key: int) -> None:
        """A client writes all keys in one atomic batch, and sometimes deletes one."""
        names = [*self.keys, SPARE_KEYS[0]]
        writes = []
        for at, name in enumerate(names):
            self.serial += 1
            is_delete = at == key % len(names) and self.serial % 3 == 0
            value = None if is_delete else f'"{self.serial}"'.encode()
            writes.append(Write(name, value))
        self._ask(client, self.at(node), Operation.BATCH, *writes)

    def fill_and_flush(self, client: int, node: int) -> None:
        """
        A client writes and deletes so many keys that compaction seals them in bulk.
        """
        extra = range(len(self.keys), BULK_KEYS_MIN)
        names = [*self.keys, *[f"flushed{number}" for number in extra]]
        self.serial += len(names)
        writes = [
            Write(one, b'"%d"' % (self.serial - n)) for n, one in enumerate(names)
        ]
        for batch in writes, [Write(one, None) for one in names]:
            self._ask(client, self.at(node), Operation.BATCH, *batch)
            self.until_answered(self.sessions[client])

    @operation
    def import_siblings(self, client: int, node: int, key: int) -> None:
        """A client imports all keys in one batch, one with losing siblings."""
        name, writes = self.key(key), []
        for one in self.keys:
            self.serial += 1
            deletes = one == name and self.serial % 3 == 0
            writes.append(Write(one, None if deletes else f'"{self.serial}"'.encode()))
        hidden = Hidden(self._new_value()), Hidden()
        options = RequestOptions(hidden={name: hidden})
        self._ask(client, self.at(node), Operation.BATCH, *writes, options=options)

    @operation
    def use_any_group(self, client: int, node: int, draw: int) -> None:
        """A client uses a key that a split may move to another group."""
        rng = Random(draw)
        self.serial += 1
        key = rng.choice(("k1", "k2", *SPARE_KEYS[:2]))
        kind = rng.choice(
            (Operation.PUT, Operation.PUT, Operation.DELETE, Operation.GET)
        )
        value = f'"{self.serial}"'.encode() if kind is Operation.PUT else None
        self._ask(client, self.at(node), kind, Write(key, value))

    @operation
    def compare_and_set(self, client: int, node: int, key: int) -> None:
        """A client writes a key if it still has the ETag last read."""
        session, name = self.sessions[client % len(self.sessions)], self.key(key)
        etag = session.etags.get(name)
        write = Write(name, self._new_value(), (etag,) if etag else ())
        self._ask(client, self.at(node), Operation.PUT, write)

    @operation
    def race_compare_and_set(self, client: int, key: int) -> None:
        """Clients at all nodes write one key at once, if it has the same ETag."""
        node = self._node_at(self.at(0))
        if node is None:
            return
        name = self.key(key)
        etag = node.replica.etag(name, wall_us=node.runtime.wall_us())
        for index, at in enumerate(self.names):
            write = Write(name, self._new_value(), (etag,) if etag else ())
            self._ask(client + index, at, Operation.PUT, write)

    @operation
    def concurrent_requests(self, client: int, node: int, key: int) -> None:
        """Two clients write and read at two nodes, almost at once."""
        for offset in range(2):
            self.put(client + offset, node + offset, key)
            self.advance(2)
            self.get(client + offset, node + 1 - offset, key)

    @operation
    def write_at_same_time(self, client: int, node: int, key: int) -> None:
        """Two clients write at two nodes at the same moment."""
        self.put(client, node, key)
        self.put(client + 1, node + 1, key)

    @operation
    def read_in_one_turn(self, client: int, node: int, key: int) -> None:
        """All clients read at one node at the same moment, not all the same key."""
        for offset in range(len(self.sessions)):
            self.get(client + offset, node, key + offset)

    @operation
    def write_in_one_turn(self, client: int, node: int, draw: int) -> None:
        """All clients make random writes at one node in one reactor turn."""
        rng, names = Random(draw), [*self.keys, *SPARE_KEYS]
        if draw % 2:
            # In a partition, their payloads then name different missing writes.
            for offset, session in enumerate(self.sessions):
                self.put(offset, node + 1 + offset % 2, offset)
                self.until_answered(session)
        for offset in range(len(self.sessions)):
            operation, writes = Operation.PUT, []
            for name in rng.sample(names, rng.choice((1, 1, 1, 2))):
                value = self._new_value()
                ways = Write(name, value), Write(name, value, ttl_s=5), Write(name)
                writes += rng.choices((*ways, Write(name, value, ())), (4, 2, 1, 1))
            if len(writes) > 1:
                operation = Operation.BATCH
            elif writes[0].value is None:
                operation = Operation.DELETE
            self._ask(client + offset, self.at(node), operation, *writes)

    @operation
    def read_own_write(self, client: int, node: int, key: int) -> None:
        """A client writes at one node, then reads at all others without a pause."""
        session = self.sessions[client % len(self.sessions)]
        self.until_answered(session)
        self.put(client, node, key)
        for offset in range(1, len(self.names)):
            self.until_answered(session)
            self.get(client, node + offset, key)

    def finish(self) -> None:
        """
        Wait for the answer of each client, at most ``WAIT_TIME_STEPS_MAX`` ms for each.
        """
        for session in self.sessions:
            self.until_answered(session)

    def until_answered(self, session: Session) -> None:
        for _ in range(WAIT_TIME_STEPS_MAX):
            if session.request is None:
                return
            self.cluster.advance(STEP_S)

    @operation
    def write_at_all_nodes(self, key: int) -> None:
        """Clients with new sessions write one key at every node, to make siblings."""
        for index in range(len(self.names)):
            self.forget(index)
            self.put(index, index, key)

    @operation
    def forget(self, client: int) -> None:
        """A client begins a new session."""
        index = client % len(self.sessions)
        if self.sessions[index].request is None:
            self.sessions[index] = Session()

    @operation
    def watch(self, reader: int, node: int, waits: bool) -> None:
        """A reader of the feed disconnects, and resumes at ``node`` if that runs."""
        self.readers.move(reader, self._node_at(self.at(node)), waits=waits)

    def key(self, number: int) -> str:
        return self.keys[number % len(self.keys)]

    def narrow(self, foreign: Container[str]) -> None:
        """Stop using the keys of other groups, except in ``use_any_group``."""
        self.keys[:] = [key for key in self.keys if key not in foreign]

    def _ask(
        self,
        client: int,
        at: Name,
        operation: Operation,
        *writes: Write,
        options: RequestOptions = NO_OPTIONS,
    ) -> None:
        node = self._node_at(at)
        free = [s for s in self.sessions if s.request is None]
        if free and (process := node and self.cluster.process(node)):
            # After a split, leave out the keys of other groups.
            writes = tuple(w for w in writes if w.key not in process.foreign) or writes
            session = self.sessions[client % len(self.sessions)]
            if session.request is not None:
                session = free[client % len(free)]
            # Every other client gives its writes an id, and keeps it when it retries.
            if not operation.reads and self.sessions.index(session) % 2:
                self._id_count += 1
                options = replace(options, id=f"client-{self._id_count}")
            self._send(session, process.node, operation, writes, options)

    def _node_at(self, at: Name) -> Node | None:
        """Return the node that gets a request: one of twins at random; None if down."""
        nodes = [self.cluster.nodes[at]] if at in self.cluster.nodes else []
        if at in self.cluster.twins:
            nodes.append(self.cluster.twins[at].node)
        if len(nodes) < 2:
            return nodes[0] if nodes else None
        return self.cluster.rng.choice(nodes)

    def _send(
        self,
        session: Session,
        node: Node,
        operation: Operation,
        writes: tuple[Write, ...],
        options: RequestOptions,
    ) -> None:
        process = self.cluster.process(node)
        assert process is not None
        if any(write.key in process.foreign for write in writes):
            return  # The request goes to another group, or is refused for its slots.
        request = OpenRequest(
            session=session,
            process=process,
            operation=operation,
            writes=writes,
            options=options,
            sent=self.cluster.clock.seconds(),
            since=self.cluster.clock.seconds(),
            given=session.payload,
            payload_text=session.payload_text,
            had=node.replica.durable.vv,
            may_be_stale=None,
            forwards=None,
        )
        session.request = request
        if options.id:
            session.last_write = operation, writes, options
        hidden = (options.hidden or {}).items()
        siblings = [Write(key, one.value) for key, some in hidden for one in some]
        self.monitor.idempotency.sent((*writes, *siblings), options.id)
        for write in writes:
            if write.expects is not None and write.value is not None:
                self.monitor.conditions[write.value] = write.expects
        if self.observe is not None:
            listing = ", ".join(
                f"{w.key}={(w.value or b'-').decode():.20}" for w in writes
            )
            action = f"{operation.lower()} {listing}"
            client = self.sessions.index(session)
            self.observe(f"  client {client} asks {node.me}: {action}")
        self.testbed.deliver(process, lambda: self._arrive(request))

    def _arrive(self, request: OpenRequest) -> None:
        waiting = maybeDeferred(self._operate, request)
        waiting.addBoth(self._on_answer, request).addErrback(self.testbed.failed)

    def _operate(self, request: OpenRequest) -> Deferred[Answer]:
        node, payload = request.node, request.node.payloads.decode(request.payload_text)
        operation, options = request.operation, request.options
        if not operation.reads:
            return Answers(node).change(operation, request.writes, payload, options)
        if node.replication.standing.serves and not self.cluster.settings.spread:
            request.forwards = self.cluster.network.forwards[node.me]
        if operation is Operation.KEYS:
            return Answers(node).list_entries(operation, "", payload, options)
        answer = Answers(node).get(request.key, payload, options)
        return answer if isinstance(answer, Deferred) else succeed(answer)

    def _on_answer(self, result: Answer | Failure, request: OpenRequest) -> None:
        is_running = self.cluster.process(request.node) is not None
        if request.session.request is not request or not is_running:
            return  # Too late: the client has given up, or its node has died.
        request.session.request = None
        if self.observe is not None:
            self.observe(f"  {request.node.me} answers: {describe(result)}")
        error = None
        if isinstance(result, Answer) and result.status >= 500:
            # A refusal that the primary has returned, and not raised.
            refusal = error_of(dict(result.headers)["KVS-Error"])
            result = Failure(refusal(result.body.decode()))
        if isinstance(result, Failure):
            result.trap(KVSError)
            error = result.value
            self.events[f"answered {type(error).__name__}"] += 1
        needs = _needs(request) | Requires.IN_A_SECOND
        if self.monitor.reads.is_large(request):
            needs |= Requires.LARGE_RESULT
        self.monitor.refusals.check(
            request.node.me,
            error,
            sent=request.sent,
            needs=needs,
            what=request.operation,
        )
        if not isinstance(result, Failure):
            needed = request.given.vector.items()
            new = [actor_name(dot[0]) for dot in needed if not covers(request.had, dot)]
            if request.operation is Operation.KEYS:
                # A page of a listing also needs the writes that its keys come after.
                durable = request.node.replica.durable
                new += map(actor_name, lacking(durable.clock, durable.vv))
            if request.options.max_staleness_s is not None:
                new += request.node.members.peers  # Any of them may have taken writes.
            request.may_be_stale = self.may_be_stale(request.sent, request.process, new)
            self.monitor.answered(request, result)

    def try_again(self, request: OpenRequest) -> None:
        """Let a client that got no answer send its request again, to the next node."""
        request.session.request = None
        self.events["tried again"] += 1
        start = self.names.index(request.node.me) + 1
        for name in (*self.names[start:], *self.names[:start]):
            node = self.cluster.nodes.get(name)
            if node is not None and node is not request.node:
                self._send(
                    request.session,
                    node,
                    request.operation,
                    request.writes,
                    request.options,
                )
                return

    def on_process_end(self, process: Process) -> None:
        """Let the clients that wait for a dead process give up, or retry elsewhere."""
        for session in self.sessions:
            request = session.request
            if request is not None and request.node is process.node:
                session.request = None
                self.events["request lost with its node"] += 1
                # Every other client tries again.
                if self.sessions.index(session) % 2:
                    self.try_again(request)

    def is_asked(self, process: Process) -> bool:
        """Return whether a client waits for an answer of this process."""
        requests = [s.request for s in self.sessions if s.request is not None]
        return any(request.node is process.node for request in requests)

    def resumed(self, process: Process, paused_s: float) -> None:
        """Extend the time limits of the requests that wait for a resumed process."""
        for session in self.sessions:
            if session.request is not None and session.request.node is process.node:
                session.request.since += paused_s


def _needs(request: OpenRequest) -> Requires:
    needs = Requires.NOTHING if request.operation.reads else Requires.DISK
    if any(write.expects is not None for write in request.writes):
        needs = Requires.DECISION | Requires.NEAR_PRIMARY
    if request.session.groups > request.process.slot_range.groups:
        needs |= Requires.MORE_GROUPS
    return needs
