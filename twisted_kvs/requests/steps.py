"""
Turns Redis commands into read or write requests, and routes them (R30).

A *step* is one command that uses keys, or the commands of one transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.command import Command, RedisCall
from twisted_kvs.commands.replies import Popped, Reply, pack_reply, unpack_reply
from twisted_kvs.commands.steps import LEAVE_SITE, StepPlan
from twisted_kvs.commands.steps import plan as plan_step
from twisted_kvs.commands.table import CONFIRM
from twisted_kvs.core.errors import KVSError, NotServing, Removed
from twisted_kvs.core.messages.requests import (
    WRITES_MAX,
    Needs,
    Operation,
    RequestOptions,
    Write,
)
from twisted_kvs.core.messages.results import Changed, Rejected, Replied, Result
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.replication.primary import PrimaryOrder

from .queues.confirmations import Confirmations
from .reads import ReadRequests
from .request import KeyRequest
from .routing.forwarding import Forwarder
from .routing.policy import RETRY_S
from .write.writes import WriteRequests

SHARED_BYTES_MAX = 256 * 1024
"""Limit for the arguments of steps that share a request."""


class Routing(Struct, frozen=True, gc=False):
    """
    Where and how Redis commands are run; commands with equal routing can share a
    request.
    """

    needs: Needs
    ordered: bool
    """Whether the Redis commands of a request are sent to the primary, which puts them
    into one order, even if they are not conditional writes."""
    recent: bool = False
    """Whether the replica pulls all writes that the other members have acknowledged
    before it runs the Redis commands, so that these see no stale data."""
    site: str = ""
    """The site (data centre) whose own primary runs the Redis commands; empty: the
    primary of the whole cluster runs them (R39)."""


class StepBatch(Struct):
    """Steps that fit into one request."""

    plans: list[StepPlan] = []
    keys: int = 0
    size: int = 0
    needs: Needs = Needs.READS
    """What the most demanding step needs, which decides how the batch is routed."""

    def add(self, other: StepBatch) -> bool:
        """Append another batch if it fits or this one is empty; return whether so."""
        keys, size = self.keys + other.keys, self.size + other.size
        if self.plans and (keys > WRITES_MAX or size > SHARED_BYTES_MAX):
            return False
        self.plans += other.plans
        self.keys, self.size = keys, size
        if other.needs is not self.needs:
            self.needs = max(self.needs, other.needs)
        return True

    @classmethod
    def of(cls, plan: StepPlan) -> StepBatch:
        """Return a batch that holds only the given step."""
        size = 0
        for _, words, _ in plan.step.commands:
            size += sum(map(len, words))
        return cls([plan], len(plan.keys), size, plan.needs)


class StepRequests:
    """
    Runs steps (Redis commands or transactions), at this node or at another replica.
    """

    def __init__(
        self,
        runtime: Runtime,
        primary_order: PrimaryOrder,
        *,
        sites: Sites,
        forwarder: Forwarder,
        reads: ReadRequests,
        writes: WriteRequests,
    ) -> None:
        self._runtime = runtime
        self._forwarder = forwarder
        self._primary_order = primary_order
        self._sites = sites
        self._reads = reads
        self._writes = writes
        self.confirmations = Confirmations(runtime, self._confirm)

    def travel(self, routing: Routing) -> bool:
        """
        Return whether Redis commands with this routing will probably be sent to another
        node.
        """
        if routing.ordered or routing.needs is Needs.DECISION:
            order = self._primary_order.of(routing.site)
            return not (order.is_primary and self._reads.answers_alone)
        return not self._reads.answers_alone

    def may_mix(self) -> bool:
        """
        Return whether a Redis pipeline may send different kinds of commands, such as
        reads and conditional writes, in one request.  It may while the primary answers;
        without one, a conditional write could get the whole request refused.
        """
        return self._primary_order.of(self._sites.own).answers

    async def run(
        self,
        plans: Sequence[StepPlan],
        routing: Routing,
        payload: Payload,
        client_left: Callable[[], bool] | None = None,
    ) -> Replied | Changed:
        """
        Run steps (Redis commands or transactions) in their order, at least the first
        one; see ``run_steps``.

        :param plans: unless there is only one, they write at most ``WRITES_MAX`` keys.
        :param client_left: returns whether one of their clients may have given up.
        :raises KVSError: if nothing was written, or with ``Unanswered`` maybe nothing.
        """
        leaves_site = routing.site != self._sites.own
        if leaves_site:
            # The cluster's primary must not undo a write that this site has finished.
            payload = await self.barrier(payload) or payload
        until = self._runtime.now() + self._runtime.settings.request_s
        # A node that has just started learns meanwhile which replica is the primary.
        await self._forwarder.ready()
        staleness_s = 0.0 if routing.recent else None
        options = RequestOptions(
            steps=tuple([one.step for one in plans]), max_staleness_s=staleness_s
        )
        keys = tuple(map(Write, dict.fromkeys([k for one in plans for k in one.keys])))
        if len(keys) == 1 and any(one.uses_others for one in plans):
            keys = ()  # Else the replica would wait only for the writes of this key.
        result = await self._send(
            keys,
            routing,
            payload,
            options,
            until=until,
            waits=True,
            client_left=client_left,
        )
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, Replied | Changed), result
        if leaves_site:
            # After the reply, all Redis clients of this node would wait for its writes.
            await self.bring_to_site(result.payload)
        return result

    async def run_own(
        self,
        command: Command[Any, Any],
        calls: list[list[str]],
        *,
        recent: bool = False,
    ) -> list[Reply]:
        """
        Run an internal command of the job queues (one of ``NODE_COMMANDS``) at the
        cluster's primary, once for each list of arguments in ``calls``; return the
        replies of the calls that have run.
        """
        plans = [self._plan_own(command, call) for call in calls]
        routing = Routing(plans[0].needs, True, recent)
        result = await self.run(plans, routing, EMPTY_PAYLOAD)
        return list(map(unpack_reply, result.replies))

    def _plan_own(self, command: Command[Any, Any], call: list[str]) -> StepPlan:
        limit = self._runtime.settings.value_bytes_max
        words = [word.encode() for word in call]
        return plan_step([RedisCall(command, words, limit, 0)], {}, None)

    async def _confirm(self, receipts: list[str], past: Payload) -> None:
        """
        Confirm pops whose replies have reached their clients: delete their receipts
        (the stored copies of the popped elements), so that the primary does not put the
        elements back.  Works even if this node was removed from the cluster (R43).
        """
        limit_s = self._runtime.settings.request_s
        options = RequestOptions(steps=(self._plan_own(CONFIRM, receipts).step,))
        with suppress(Removed):
            await self._forwarder.ready()
            # Without the barriers of ``run``, for which a stopping node has no time.
            routing, until = Routing(Needs.WRITES, True), self._runtime.now() + limit_s
            await self._send((), routing, past, options, until=until, waits=True)
            return
        request = KeyRequest(
            operation=Operation.STEPS,
            writes=(),
            options=options,
            payload=past,
            deadline=self._runtime.now() + limit_s,
        )
        for name in self._forwarder.targets():
            with suppress(KVSError):
                with_id = self._forwarder.with_id(request)
                if (await self._forwarder.ask(name, with_id, limit_s)).fresh:
                    return
        raise NotServing("no replica has taken the confirmation of pops")

    async def bring_to_site(self, past: Payload) -> None:
        """
        Wait until this node's site has the writes of a Redis command or transaction
        that the cluster's primary has run, even if a slow disk delays them; give up if
        that primary cannot supply them (R39).
        """
        runtime, at_primary = self._runtime, RequestOptions(ordered=True)
        until = runtime.now() + runtime.settings.failover_s
        while not await self.barrier(past) and runtime.now() < until:
            if not await self._read_nothing(past, at_primary):
                return
            await deferLater(runtime.clock, RETRY_S)

    async def barrier(self, past: Payload) -> Payload | None:
        """
        Wait until the primary of this node's site (data centre) has the writes that the
        causal payload ``past`` names, so that later commands there see them (R39).

        :returns: a causal payload with all writes that the primary has; None if some
            are missing.
        """
        options = RequestOptions(
            ordered=not self._sites.is_solitary, site=self._sites.own
        )
        return await self._read_nothing(past, options)

    async def _read_nothing(
        self, past: Payload, options: RequestOptions
    ) -> Payload | None:
        with suppress(KVSError):
            found = await self._reads.look(
                Operation.QUERY, "", past, options, waits=True
            )
            return found.payload if found.fresh else None
        return None

    async def run_one(
        self,
        plan: StepPlan,
        conditions: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions,
    ) -> tuple[Result, Callable[[bool], None] | None]:
        """
        Run one step (Redis command or transaction) for an HTTP client, which has its
        own causal payload and maybe an idempotency key.

        :param conditions: checks that write nothing; ``at`` of a rejection names one of
            them.
        :returns: the result; if it has pops, also a function to call with whether the
            answer has left (R43).
        """
        until = self._runtime.now() + self._runtime.settings.request_s
        await self._forwarder.ready()
        checked = {write.key for write in conditions}
        others = [Write(key) for key in dict.fromkeys(plan.keys) if key not in checked]
        ordered = plan.needs is not Needs.READS
        # The conditions of HTTP clients are exclusive in the whole cluster (R39).
        stays = ordered and not conditions and plan.needs is not Needs.DECISION
        routing = Routing(plan.needs, ordered, site=self._sites.own if stays else "")
        options = replace(options, steps=(plan.step,))
        keys = (*conditions, *others)
        held = self.confirmations.begin()
        try:
            result = await self._send(keys, routing, payload, options, until=until)
            if isinstance(result, Changed) and result.replies == [
                pack_reply(LEAVE_SITE)
            ]:
                routing = Routing(Needs.DECISION, True)
                result = await self._send(
                    keys, routing, result.payload, options, until=until
                )
        finally:
            self.confirmations.end(held)
        if routing.needs is Needs.DECISION and isinstance(result, Changed):
            for outcome in map(unpack_reply, result.replies):
                if isinstance(outcome, Popped):
                    settle = self.confirmations.hold(outcome.receipts, result.payload)
                    return result, settle
        return result, None

    def _send(
        self,
        keys: tuple[Write, ...],
        routing: Routing,
        payload: Payload,
        options: RequestOptions,
        *,
        until: float,
        waits: bool = False,
        client_left: Callable[[], bool] | None = None,
    ) -> Deferred[Result]:
        reads = routing.needs is Needs.READS
        order = self._primary_order.of(routing.site)
        decided = routing.needs is Needs.DECISION
        options = replace(
            options,
            decided=decided,
            origin=self._runtime.me if decided else None,
            once=routing.needs is Needs.MERGES,
            # A read that the primary has begun is in the order, however late it ends.
            ordered=routing.ordered and not (reads and order.is_primary),
            site=routing.site,
        )
        if reads:
            return self._reads.query(
                keys, payload, options, deadline=until, waits=waits
            )
        return self._writes.change(
            Operation.STEPS,
            keys,
            payload,
            options,
            deadline=until,
            waits=waits,
            client_left=client_left,
        )
