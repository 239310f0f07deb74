"""
The session that all Redis clients of a node share, since they send no causal payload.

They see what any of them has seen or written, also when another node answers.  Clients
that keep a pool of connections need that.

Steps that go to another node in the same turn of the reactor share one request (R30).
So do those that change merging values.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twisted_kvs.commands.replies import Reply, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import EMPTY, VersionVector, including, join, leq
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.outcomes import Frontier
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.requests import (
    WRITES_MAX,
    Needs,
    Operation,
    RequestOptions,
    Selection,
    Write,
)
from twisted_kvs.core.results import Changed, Listed, Rejected, Result
from twisted_kvs.core.versions import Version, visible
from twisted_kvs.node import Node
from twisted_kvs.requests.steps import Way

SHARED_BYTES_MAX = 256 * 1024
"""Limit for the arguments of steps that share a request."""
LONG_REPLY_BYTES = 128 * 1024
"""Longer replies are encoded in a turn of their own."""


@dataclass(slots=True)
class Bundle:
    """Steps that fit into one request."""

    plans: list[StepPlan] = field(default_factory=list)
    keys: int = 0
    size: int = 0

    def add(self, other: Bundle) -> bool:
        """Add steps if there is room; return whether there was."""
        keys, size = self.keys + other.keys, self.size + other.size
        if self.plans and (keys > WRITES_MAX or size > SHARED_BYTES_MAX):
            return False
        self.plans += other.plans
        self.keys, self.size = keys, size
        return True

    @classmethod
    def of(cls, plan: StepPlan) -> Bundle:
        """Return one step."""
        size = sum([sum(map(len, words)) for _, words, _ in plan.step.commands])
        return cls([plan], len(plan.keys), size)


_Leaving: TypeAlias = tuple[Bundle, list[Deferred[list[Reply] | None]]]


class RedisSession:
    """Reads and writes for the clients of one port."""

    def __init__(self, node: Node) -> None:
        self._node, self._replica = node, node.replica
        self.past: Payload = EMPTY_PAYLOAD
        """Covers all that the clients have seen."""
        self.written: VersionVector = EMPTY
        """Covers what steps have written for them, at whichever node."""
        self._covering: Frontier | None = None
        """A durable state that covers ``past``."""
        self._leaving: dict[Way, _Leaving] = {}
        """What is sent at the end of this turn, and the clients that wait for it."""

    def answers_alone(self) -> bool:
        """
        Return whether ``show`` may be used in this turn of the reactor.

        This node serves, and has all that the clients have seen.
        """
        durable = self._replica.durable
        if not self._node.reads.answers_alone:
            return False
        if durable is not self._covering:
            # If VV is closed, it covers whatever this node shows in this turn.
            if durable.closed is not durable.vv or not leq(
                self.past.vector, durable.vv
            ):
                return False
            self.past = Payload(durable.vv, durable.lamport)
            self._covering = durable
        return True

    def show(self, key: str, *, wall_us: int) -> Version | None:
        """Return what a key shows, only if this node answers alone."""
        return visible(self._replica.chains.durable(key), wall_us=wall_us)

    def learn(self, payload: Payload) -> None:
        """Let the clients see all that a payload covers."""
        covering = self._covering
        if covering is None or not leq(payload.vector, covering.vv):
            vector, lamport = self.past
            self.past = Payload(
                join(vector, payload.vector), max(lamport, payload.lamport)
            )
            self._covering = None

    async def run(self, bundle: Bundle, way: Way) -> list[Reply]:
        """
        Run the steps of one client in their order, at least the first one.

        :returns: the outcome of each one that has run; see ``run_steps``.
        """
        # Steps that change one merging value decode it once, and make one version.
        while way.needs is Needs.MERGES or self._node.steps.travel(way):
            outcomes = await self._share(bundle, way)
            if outcomes is None:
                break
            if outcomes:
                return outcomes
        return await self._send(bundle.plans, way)

    def _share(self, bundle: Bundle, way: Way) -> Deferred[list[Reply] | None]:
        """
        Return the outcomes; empty if the steps of other clients have left no room.

        None: they must run alone.
        """
        leaving = self._leaving.get(way)
        if leaving is None or not leaving[0].add(bundle):
            leaving = self._leaving[way] = Bundle(), []
            leaving[0].add(bundle)
            self._node.runtime.clock.callLater(0, self._leave, way, leaving)
        shared, waiting = leaving
        own = slice(len(shared.plans) - len(bundle.plans), len(shared.plans))
        waiting.append(Deferred())
        return waiting[-1].addCallback(lambda outcomes: outcomes and outcomes[own])

    def _leave(self, way: Way, leaving: _Leaving) -> None:
        if self._leaving.get(way) is leaving:
            del self._leaving[way]

        def answered(outcomes: list[Reply] | Failure | None) -> None:
            if isinstance(outcomes, Failure) and outcomes.check(ValueDamaged):
                outcomes = None  # No step has run, and only the first one is to blame.
            for waiting in leaving[1]:
                if isinstance(outcomes, Failure):
                    waiting.errback(outcomes)
                else:
                    waiting.callback(outcomes)

        ensureDeferred(self._send(leaving[0].plans, way)).addBoth(answered)

    async def _send(self, plans: Sequence[StepPlan], way: Way) -> list[Reply]:
        result = await self._node.steps.run(plans, way, self.past)
        self.learn(result.payload)
        if isinstance(result, Changed) and result.executed:
            self.written = including(self.written, result.executed.last)
        if sum(map(len, result.replies)) > LONG_REPLY_BYTES:
            await deferLater(self._node.runtime.clock, 0)
        return [unpack_reply(packed) for packed in result.replies]

    async def write(self, writes: tuple[Write, ...]) -> None:
        """
        Write values at this node, all or nothing; only if it answers alone.

        :raises KVSError: if nothing was written, or maybe nothing.
        """
        operation = Operation.BATCH if len(writes) > 1 else Operation.PUT
        result = await self._node.writes.change(operation, writes, self.past)
        self.answers_alone()
        self._take(result)

    async def page(self, selection: Selection, way: Way) -> Listed:
        """Return a page of keys (R24)."""
        options = RequestOptions(
            selection=selection,
            ordered=way.ordered and self._node.steps.travel(way),
            max_staleness_s=0.0 if way.recent else None,
        )
        page = await self._node.reads.look(Operation.KEYS, "", self.past, options)
        self._take(page)
        assert isinstance(page, Listed), page
        return page

    def _take(self, result: Result) -> None:
        self.learn(result.payload)
        if isinstance(result, Rejected):
            raise result.error
