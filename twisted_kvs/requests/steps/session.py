"""
The session that all Redis clients of a node share, since they send no causal payload.

Each client sees what any of them has seen or written, even if another node answers.
Clients that keep a pool of connections need that.

A step is a command or transaction that a replica runs atomically.  The commands of one
turn of the reactor share a request if they write, or go to another node (R59).

Rules: R24, lists; R28, lost writes; R49, late elements; R54, direct reads;
R59, shared requests.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import cast

from twisted.internet.defer import Deferred, ensureDeferred, fail

from twisted_kvs.commands.replies import OK, Reply, unpack_in_slices, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import EMPTY, Name, VersionVector, including, join
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.forwards import GETS_MAX, DirectAnswer
from twisted_kvs.core.messages.options import Placement, ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection, StepKind, Write
from twisted_kvs.core.messages.results import (
    Listed,
    Rejected,
    Replied,
    Result,
    WriteOutcome,
)
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.freshness.session_past import SessionPast
from twisted_kvs.requests.read_state import (
    DECLINED,
    Declined,
)
from twisted_kvs.requests.reads import ReadRequests
from twisted_kvs.requests.request import ClientLeft, KeyRequest
from twisted_kvs.requests.shortcuts.direct_reads import DirectReads, found_by_get
from twisted_kvs.requests.write.writes import WriteRequests

from .barriers import Barriers
from .routes import StepRoutes
from .sending import Routing, StepBatch
from .shared_requests import Done, HasLeft, Part, SharedRequests
from .step_requests import StepRequests

LONG_REPLY_BYTES = 128 * 1024
"""Longer replies are decoded in a turn that has time for them."""
# Attributes of an enum are slow before Python 3.12.
_PUT, _BATCH, _READS = Operation.PUT, Operation.BATCH, StepKind.READS


class RedisSession(SessionPast):
    """Runs the commands of a node's Redis clients, and remembers what they saw."""

    def __init__(
        self,
        door: Door,
        on_lost: Callable[[], None],
        *,
        reads: ReadRequests,
        writes: WriteRequests,
        steps: StepRequests,
        routes: StepRoutes,
        barriers: Barriers,
        direct: DirectReads,
    ) -> None:
        """:param on_lost: closes all connections, because early answers were lost."""
        super().__init__(door.replica)
        self._runtime = runtime = door.runtime
        self._door = door
        self._reads, self._writes = reads, writes
        self._requests, self._direct_reads = steps, direct
        self._routes, self._barriers = routes, barriers
        self.written: VersionVector = EMPTY
        """For WAIT: a vector that covers the writes of the clients' commands, whichever
        node has made them."""
        self._pending_early = door.early_answers.pending
        """Not empty while early answers wait for their commit."""
        self._unsettled = door.unsettled
        self._unsettled.on_settled.append(self._learn_settled)
        self._unsettled.on_lost += self._forget_written, on_lost
        is_early = bool(runtime.settings.redis_commit_ms)
        self._gets: list[tuple[str, Callable[[bytes | Declined | None], None]]] = []
        """The GETs for the primary: those under way, then those of the next message."""
        self._direct_routing = Routing(_READS, True, site=runtime.settings.site)
        """The routing of the steps that may be a direct read."""
        self._steps: SharedRequests[Routing, StepPlan] = SharedRequests(
            runtime.now,
            postpone=self._postpone,
            send=self._send,
            is_eager=is_early,
            again=routes.again,
        )
        self.sets: SharedRequests[None, Write] = SharedRequests(
            runtime.now,
            postpone=self._postpone if is_early else writes.coalescer.call_before_flush,
            send=self._write,
            is_eager=is_early,
        )
        """Takes the unconditional SETs that this node writes itself."""
        self._forwarded_sets: SharedRequests[None, Write] = SharedRequests(
            runtime.now, postpone=self._postpone, send=self._write, is_eager=True
        )
        """Takes the lone SETs for a healthy primary."""

    def settle_within(self, limit_s: float) -> Deferred[bool]:
        """
        Wait until all writes that clients have seen are durable; False on timeout.
        """
        return self._unsettled.settle_within(limit_s)

    async def export(self) -> Payload:
        """Return a payload with which a client goes on at another node."""
        await self._unsettled.settle(self._unsettled.vector)
        self._catch_up()
        return self.past

    async def adopt(self, packed: Payload) -> bool:
        """Join another node's session; return whether its writes have arrived."""
        payload, members = self._replica.durable.expand(packed), self._door.members
        if members.sites.own or not members.is_replica:
            # Wait before joining the payload, or the node's other clients would wait.
            arrived = await self._barriers.barrier(payload)
            self.learn(payload)
            return arrived is not None
        self.learn(payload)
        await self._reads.wait_for(payload)
        return self._catch_up()

    def _catch_up(self) -> bool:
        return self._door.serves and self.advance()

    def known_writes(self) -> VersionVector:
        """Return the writes that this node has stored, or has shown to its clients."""
        durable = self._replica.durable
        return join(durable.expand(self.past).vector, durable.vv)

    def without_lost(self, vector: VersionVector) -> VersionVector:
        """Leave out the writes that the cluster has given up (R28)."""
        return below(vector, self._replica.durable.cuts)

    def _learn_settled(self, vector: VersionVector) -> None:
        self.learn(Payload(vector, 0))
        self.written = join(self.written, vector)

    def _forget_written(self) -> None:
        self.written = EMPTY  # The clients that wrote are disconnected.

    def send(
        self, batch: StepBatch, routing: Routing, has_left: Callable[[], bool]
    ) -> Deferred[list[Reply]]:
        """
        Send one client's steps, which run in their order, at least the first one.

        It is no coroutine, because that would add a tenth to the cost of a step.

        :param has_left: returns whether the client may have given up.
        :returns: the outcome of each step that has run; see ``run_steps``.
        """
        is_write = routing.needs is not _READS
        if is_write and has_left():
            return fail(ClientLeft())
        is_local_read = not (is_write or self._routes.goes_elsewhere(routing))
        # Share a message if other requests are running: waiting for them costs less.
        should_share = self._door.in_flight.count and self._routes.goes_elsewhere(
            routing
        )
        if (
            routing.alone
            or is_local_read
            or not self._door.has_shortcuts
            or (not should_share and self._steps.sends_alone(routing))
        ):
            return self._send(routing, batch.plans, has_left if is_write else None)
        outcomes: Deferred[list[Reply]] = Deferred()
        # A Deferred takes a failure for a result, too.
        done = cast(Done, outcomes.callback)
        left = has_left if is_write else None
        self._steps.add(routing, Part(batch.plans, batch.keys, batch.size, left, done))
        return outcomes

    def sets_for(self, write: Write) -> SharedRequests[None, Write] | None:
        """Return the queue for a client's single SET; None if the SET needs a step."""
        if not self._door.is_settable(write.key):
            return None
        if self._door.may_set(self):
            return self.sets
        # A SET with a TTL needs a step, so that the primary starts the TTL.
        is_direct = not write.expires and self._direct_reads.primary()
        return self._forwarded_sets if is_direct else None

    def set(self, sets: SharedRequests[None, Write], part: Part[Write]) -> None:
        """Execute one client's single SET, in a shared request if many are active."""
        should_share = sets is self._forwarded_sets and self._door.in_flight.count
        if (should_share or not sets.sends_alone(None)) and sets.share(None, part):
            return
        try:
            writing = self._write(None, part.items, part.has_left)
        except KVSError:
            writing = fail()
        writing.addBoth(part.done)

    def primary_for(self, key: str) -> Name | None:
        """Return the node that may get a single GET as a direct read, if any."""
        return self._direct_reads.primary() if self._door.is_plain(key) else None

    def get(
        self, primary: Name, key: str, done: Callable[[bytes | Declined | None], None]
    ) -> None:
        """
        Ask the primary for a key's value with a direct read (R54).

        :param done: gets the stored value; None if the key has none, and ``DECLINED``
            if the GET must be routed.
        """
        self._gets.append((key, done))
        if len(self._gets) == 1:
            self._send_gets(primary)

    def _send_gets(self, primary: Name | None) -> None:
        gets = self._gets[: GETS_MAX if primary else None]

        def answered(answer: DirectAnswer | Declined) -> None:
            replies = self._replies(answer)
            values: list[bytes | Declined | None] = [DECLINED] * len(gets)
            if replies is not DECLINED and len(replies) == len(gets):
                values = list(map(found_by_get, replies))
            del self._gets[: len(gets)]
            if self._gets:
                self._send_gets(self._direct_reads.primary())
            for (_, done), value in zip(gets, values, strict=True):
                done(value)

        if primary is None:
            answered(DECLINED)
        else:
            keys = [key for key, _ in gets]
            self._direct_reads.ask(primary, self.past, keys, (), answered)

    def _replies(self, answer: DirectAnswer | Declined) -> list[bytes] | Declined:
        if answer is DECLINED:
            return DECLINED
        self.learn(self._replica.durable.expand(Payload(answer.vector, answer.lamport)))
        return DECLINED if answer.is_declined else answer.replies

    def _postpone(self, call: Callable[[], None]) -> bool:
        # Postpone even if this node is idle: the steps may go to another node, and then
        # sharing a request pays.
        if not self._writes.coalescer.call_before_flush(call):
            self._runtime.clock.callLater(0, call)
        return True

    def _send(
        self,
        routing: Routing,
        plans: Sequence[StepPlan],
        client_left: HasLeft | None = None,
    ) -> Deferred[list[Reply]]:
        def request() -> Deferred[list[Reply]]:
            return self._requests.request(
                plans, routing, self.past, client_left, early=True
            ).addCallback(self.outcomes)

        def answered(answer: DirectAnswer | Declined) -> None:
            if (replies := self._replies(answer)) is DECLINED:
                request().chainDeferred(outcomes)
            elif sum(map(len, replies)) > LONG_REPLY_BYTES:
                ensureDeferred(self._unpack_long(replies)).chainDeferred(outcomes)
            else:
                outcomes.callback(list(map(unpack_reply, replies)))

        is_direct = routing == self._direct_routing
        primary = self._direct_reads.primary() if is_direct else None
        if primary is None or not all(map(_is_simple, plans)):
            return request()
        outcomes: Deferred[list[Reply]] = Deferred()
        keys, steps = [one.keys[0] for one in plans], [one.step for one in plans]
        self._direct_reads.ask(primary, self.past, keys, tuple(steps), answered)
        return outcomes

    def outcomes(
        self, result: Replied | WriteOutcome
    ) -> list[Reply] | Deferred[list[Reply]]:
        """Add the result of a request to the session, and return its outcomes."""
        self._learn_result(result)
        if sum(map(len, result.replies)) > LONG_REPLY_BYTES:
            return ensureDeferred(self._unpack_long(result.replies))
        return list(map(unpack_reply, result.replies))

    async def _unpack_long(self, replies: list[bytes]) -> list[Reply]:
        await self._runtime.turn.wait_for_time()
        return await self._runtime.in_slices(
            lambda pause: [unpack_in_slices(one, pause) for one in replies]
        )

    def _write(
        self, _: None, writes: Sequence[Write], client_left: HasLeft | None
    ) -> Deferred[list[Reply]]:
        """Make one request of SETs, all or none; the last one of each key counts."""
        last = tuple({write.key: write for write in writes}.values())
        operation = _BATCH if len(last) > 1 else _PUT
        sites, losses = self._door.members.sites, self._unsettled.losses
        seen, is_ordered = self._unsettled.for_request(), not sites.is_solitary
        options = RequestOptions(
            early=seen, placement=Placement(ordered=is_ordered, site=sites.own)
        )
        writing = self._writes.change(
            operation, last, self.past, options, waits=True, client_left=client_left
        )
        return writing.addCallback(self._written, losses, len(writes))

    def write_and_read(
        self,
        writes: tuple[Write, ...],
        client_left: Callable[[], bool],
        read: Callable[[], None],
    ) -> Deferred[list[Reply]]:
        """
        Execute fast-path SETs that GETs follow: all or none, never at another node.

        :param read: answers the GETs; called just before the writes are executed.
        """
        runtime, now = self._runtime, self._runtime.now()
        self._door.in_flight.check()
        request = KeyRequest(
            operation=_BATCH,
            keys=[write.key for write in writes],
            writes=writes,
            options=RequestOptions(
                early=self._unsettled.for_request(),
                placement=Placement(site=self._direct_routing.site),
            ),
            payload=self.past,
            deadline=now + runtime.settings.request_s,
            waits_until=now + runtime.settings.redis_wait_s,
            client_left=client_left,
            read_first=read,
        )
        losses = self._unsettled.losses
        return self._writes.coalescer.execute(request).addCallback(
            self._written, losses
        )

    def _written(self, result: Result, losses: int, count: int = 0) -> list[Reply]:
        self._unsettled.learn(result, losses)
        if not (
            isinstance(result, WriteOutcome) and result.early and self._pending_early
        ):
            self._catch_up()
            self._learn_result(result)
        return [OK] * count

    async def page(self, selection: Selection, routing: Routing) -> Listed:
        """Return a page of a listing that includes all writes seen by clients (R24)."""
        options = RequestOptions(
            max_staleness_s=0.0 if routing.recent else None,
            read=ReadOptions(selection=selection),
            placement=Placement(
                ordered=routing.ordered and self._routes.goes_elsewhere(routing),
                site=routing.site,
            ),
        )
        await self._unsettled.settle(self._unsettled.vector)
        page = await self._reads.route_read(
            Operation.KEYS, "", self.past, options, waits=True
        )
        self._learn_result(page)
        assert isinstance(page, Listed), page
        return page

    def _learn_result(self, result: Result) -> None:
        self.learn(result.payload)
        if isinstance(result, Rejected):
            raise result.error
        if isinstance(result, WriteOutcome) and result.executed and not result.early:
            self.written = including(self.written, result.executed.last)


def _is_simple(plan: StepPlan) -> bool:
    """Whether a step reads one key, and leaves no record of that (R49)."""
    if len(plan.keys) != 1 or plan.uses_indexes():
        return False
    # Exclude GET: it gets here only if its direct read was declined, or if it shares
    # the cost of routing with other commands.
    return all(name != b"get" for name, _, _ in plan.step.commands)
