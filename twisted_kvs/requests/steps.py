"""Makes requests of the steps of clients: a read or a write (R30)."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.messages.requests import Needs, Operation, RequestOptions, Write
from twisted_kvs.core.messages.results import Changed, Rejected, Replied, Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.replication.primary import PrimaryOrder

from .reads import ReadRequests
from .routing.forwarding import Forwarder
from .write.writes import WriteRequests


class Routing(Struct, frozen=True, gc=False):
    """How steps are run; those with the same way can share a request."""

    needs: Needs
    ordered: bool
    """Whether the replica that decides is asked, although no decision is needed."""
    recent: bool = False
    """Whether the replica first asks the members for what they have acknowledged."""


class StepRequests:
    """Runs steps, here or at another replica."""

    def __init__(
        self,
        runtime: Runtime,
        primary_order: PrimaryOrder,
        *,
        forwarder: Forwarder,
        reads: ReadRequests,
        writes: WriteRequests,
    ) -> None:
        self._runtime = runtime
        self._forwarder = forwarder
        self._primary_order = primary_order
        self._reads = reads
        self._writes = writes

    def travel(self, routing: Routing) -> bool:
        """Return whether steps will probably be sent to another node."""
        if routing.ordered or routing.needs is Needs.DECISION:
            return not (self._primary_order.is_primary and self._reads.answers_alone)
        return not self._reads.answers_alone

    def may_mix(self) -> bool:
        """Return whether steps that need a decision will probably not be refused."""
        return self._primary_order.answers

    async def run(
        self,
        plans: Sequence[StepPlan],
        routing: Routing,
        payload: Payload,
        client_left: Callable[[], bool] | None = None,
    ) -> Replied | Changed:
        """
        Run steps in their order, at least the first one; see ``run_steps``.

        :param plans: unless there is only one, they write at most ``WRITES_MAX`` keys.
        :param client_left: returns whether one of their clients may have given up.
        :raises KVSError: if nothing was written, or with ``Unanswered`` maybe nothing.
        """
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
        return result

    async def run_one(
        self,
        plan: StepPlan,
        conditions: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions,
    ) -> Result:
        """
        Run the step of a client that has a payload, and maybe an id, of its own.

        :param conditions: they only check; ``at`` of a rejection names one of them.
        """
        until = self._runtime.now() + self._runtime.settings.request_s
        await self._forwarder.ready()
        checked = {write.key for write in conditions}
        others = [Write(key) for key in dict.fromkeys(plan.keys) if key not in checked]
        routing = Routing(plan.needs, ordered=plan.needs is not Needs.READS)
        options = replace(options, steps=(plan.step,))
        keys = (*conditions, *others)
        return await self._send(keys, routing, payload, options, until=until)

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
        options = replace(
            options,
            decided=routing.needs is Needs.DECISION,
            once=routing.needs is Needs.MERGES,
            # A read that the primary has begun is in the order, however late it ends.
            ordered=routing.ordered and not (reads and self._primary_order.is_primary),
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
