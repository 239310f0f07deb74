"""
The session that all Redis clients of a node share, since they send no causal payload.

They see what any of them has seen or written, also when another node answers.  Clients
that keep a pool of connections need that.

A step is a command or transaction that a replica runs atomically.  The steps of one
turn of the reactor share a request if they write, or go to another node (R30).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec import Struct
from twisted.internet.defer import Deferred, ensureDeferred, fail
from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Reply, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import EMPTY, VersionVector, including, join, leq
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.messages.requests import (
    Needs,
    Operation,
    RequestOptions,
    Selection,
    Write,
)
from twisted_kvs.core.messages.results import Changed, Listed, Rejected, Replied, Result
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.versions import Version, visible
from twisted_kvs.requests.api import NodeApi
from twisted_kvs.requests.request import ClientLeft, KeyRequest
from twisted_kvs.requests.steps import Routing, StepBatch
from twisted_kvs.requests.write.coalescer import LONG_WAIT_S

LONG_REPLY_BYTES = 128 * 1024
"""Longer replies are decoded in a turn that has time for them."""
# Attributes of an enum are slow before Python 3.12.
_PUT, _BATCH, _READS = Operation.PUT, Operation.BATCH, Needs.READS


class _ClientSteps(Struct):
    """One client's commands in a shared request, and the Deferred for their replies."""

    batch: StepBatch
    has_left: Callable[[], bool]
    outcomes: Deferred[list[Reply]]


@dataclass(slots=True)
class _Leaving:
    """A request that collects the steps of one turn before it is sent."""

    since: float
    batch: StepBatch = field(default_factory=StepBatch)
    waiting: list[_ClientSteps] = field(default_factory=list)

    def any_has_left(self) -> bool:
        return any(one.has_left() for one in self.waiting)


class RedisSession:
    """
    The causal session that all Redis clients of a node share; runs their commands.
    """

    def __init__(self, node: NodeApi) -> None:
        self._node, self._replica = node, node.replica
        self._reads = node.replica.recent_reads
        self.past: Payload = EMPTY_PAYLOAD
        """Covers every write that any of the clients has seen or made."""
        self.written: VersionVector = EMPTY
        """Covers the writes of the clients' commands, at whichever node; for WAIT."""
        self._last_written = EMPTY_PAYLOAD
        self._covering: Frontier | None = None
        """A durable state that covers ``past``; while it is current, reads compare no
        version vectors."""
        self._leaving: dict[Routing, _Leaving] = {}

    def answers_alone(self) -> bool:
        """
        Return whether reads may use the local store in this turn of the reactor.

        They may if this node has caught up, and has all that its clients have seen.
        """
        durable = self._replica.durable
        if not self._node.reads.answers_alone:
            return False
        if durable is not self._covering:
            # A causally closed version vector covers all that this turn shows.
            if durable.closed is not durable.vv or not leq(
                self.past.vector, durable.vv
            ):
                return False
            self.past = Payload(durable.vv, durable.lamport)
            self._covering = durable
        return True

    def show(self, key: str, *, wall_us: int) -> Version | None:
        """Return a key's visible durable version; call only if ``answers_alone``."""
        version = visible(self._replica.antichains.durable(key), wall_us=wall_us)
        if self._reads and version:
            self._reads.note(key, wall_us)
        return version

    def show_applied(self, key: str, *, wall_us: int) -> Version | None:
        """
        Return a key's visible version as a write sees it, with uncommitted changes.
        """
        version = visible(self._replica.antichains.applied(key), wall_us=wall_us)
        if self._reads and version:
            self._reads.note(key, wall_us)
        return version

    def learn(self, payload: Payload) -> None:
        """
        Join a causal payload into the session, so that later reads see its writes.
        """
        covering = self._covering
        if covering is None or not leq(payload.vector, covering.vv):
            vector, lamport = self.past
            self.past = Payload(
                join(vector, payload.vector), max(lamport, payload.lamport)
            )
            self._covering = None

    def send(
        self, batch: StepBatch, routing: Routing, has_left: Callable[[], bool]
    ) -> Deferred[list[Reply]]:
        """
        Send one client's steps, which run in their order, at least the first one.

        It is no coroutine, because that would add a tenth to the cost of a step.

        :param has_left: returns whether the client may have given up.
        :returns: the outcome of each one that has run; see ``run_steps``.
        """
        writes = routing.needs is not _READS
        if writes and has_left():
            return fail(ClientLeft())
        if not (writes or self._node.steps.travel(routing)):
            return ensureDeferred(self._send(batch.plans, routing))
        leaving = full = self._leaving.get(routing)
        if leaving is None or not leaving.batch.add(batch):
            leaving = self._leaving[routing] = _Leaving(self._node.runtime.now())
            leaving.batch.add(batch)
            if full is None:
                self._node.runtime.clock.callLater(0, self._end_turn, routing)
        outcomes: Deferred[list[Reply]] = Deferred()
        leaving.waiting.append(_ClientSteps(batch, has_left, outcomes))
        if full is not None and full is not leaving:
            # The budget of this turn must see how long many steps take.
            self._leave(routing, full)
        return outcomes

    def _end_turn(self, routing: Routing) -> None:
        leaving = self._leaving.pop(routing)
        if self._node.runtime.now() - leaving.since > LONG_WAIT_S:
            self._regroup(routing, leaving.waiting, len(leaving.waiting))
        else:
            self._leave(routing, leaving)

    def _regroup(
        self, routing: Routing, waiting: list[_ClientSteps], size: int
    ) -> None:
        """
        Send the steps again, ``size`` clients at a time; fail the writes of clients
        that have given up.
        """
        for at in range(0, len(waiting), size):
            leaving = _Leaving(self._node.runtime.now())
            for one in waiting[at : at + size]:
                if routing.needs is not _READS and one.has_left():
                    one.outcomes.errback(ClientLeft())
                else:
                    leaving.batch.add(one.batch)
                    leaving.waiting.append(one)
            if leaving.waiting:
                self._leave(routing, leaving)

    def _leave(self, routing: Routing, leaving: _Leaving) -> None:
        waiting = leaving.waiting

        def answered(outcomes: list[Reply]) -> None:
            end, served = 0, []
            for one in waiting:
                start, end = end, end + len(one.batch.plans)
                if own := outcomes[start:end]:
                    served.append((one.outcomes, own))
            # Resend the rest in requests that fit into a turn, so that all are queued
            # at the primary before the next commands of the served clients.
            self._regroup(routing, waiting[len(served) :], len(served))
            for deferred, own in served:
                deferred.callback(own)

        def failed(failure: Failure) -> None:
            if len(waiting) > 1 and failure.check(ValueDamaged, ClientLeft):
                # No step has run, and not all clients are to blame.
                self._regroup(routing, waiting, 1)
                return
            for one in waiting:
                one.outcomes.errback(failure)

        sending = self._send(leaving.batch.plans, routing, leaving.any_has_left)
        ensureDeferred(sending).addCallbacks(answered, failed)

    async def _send(
        self,
        plans: Sequence[StepPlan],
        routing: Routing,
        client_left: Callable[[], bool] | None = None,
    ) -> list[Reply]:
        result = await self._node.steps.request(plans, routing, self.past, client_left)
        return await self.outcomes(result)

    async def outcomes(self, result: Replied | Changed) -> list[Reply]:
        """Add the result of a request to the session, and return its outcomes."""
        self.learn(result.payload)
        if isinstance(result, Changed) and result.executed:
            self.written = including(self.written, result.executed.last)
        if sum(map(len, result.replies)) > LONG_REPLY_BYTES:
            await self._node.runtime.turn.keep()
        return list(map(unpack_reply, result.replies))

    def write(
        self, writes: tuple[Write, ...], client_left: Callable[[], bool]
    ) -> Deferred[None]:
        """
        Write the SETs of the fast path, all or none; call only if ``answers_alone``.

        :raises KVSError: if nothing was written, or maybe nothing.
        """
        operation = _BATCH if len(writes) > 1 else _PUT
        sites = self._node.members.sites
        options = RequestOptions(ordered=not sites.is_solitary, site=sites.own)
        return self._node.writes.change(
            operation, writes, self.past, options, waits=True, client_left=client_left
        ).addCallback(self._written)

    def write_and_read(
        self,
        writes: tuple[Write, ...],
        client_left: Callable[[], bool],
        read: Callable[[], None],
    ) -> Deferred[None]:
        """
        Execute fast-path SETs that GETs follow: all or none, never at another node.

        :param read: answers the GETs; called just before the writes are executed.
        """
        node, now = self._node, self._node.runtime.now()
        node.in_flight.check()
        request = KeyRequest(
            operation=_BATCH,
            writes=writes,
            payload=self.past,
            deadline=now + node.settings.request_s,
            waits_until=now + node.settings.redis_wait_s,
            client_left=client_left,
            read_first=read,
        )
        return node.writes.coalescer.execute(request).addCallback(self._written)

    def _written(self, result: Result) -> None:
        # The clients of one turn get the same payload.
        if result.payload is not self._last_written:
            self._last_written = result.payload
            self.answers_alone()
            self._take(result)

    async def page(self, selection: Selection, routing: Routing) -> Listed:
        """Return a page of keys, with all that the clients have seen (R24)."""
        options = RequestOptions(
            selection=selection,
            ordered=routing.ordered and self._node.steps.travel(routing),
            max_staleness_s=0.0 if routing.recent else None,
            site=routing.site,
        )
        reads = self._node.reads
        page = await reads.look(Operation.KEYS, "", self.past, options, waits=True)
        self._take(page)
        assert isinstance(page, Listed), page
        return page

    def _take(self, result: Result) -> None:
        self.learn(result.payload)
        if isinstance(result, Rejected):
            raise result.error
