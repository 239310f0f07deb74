"""
Makes a request of steps for Redis clients or for this node itself.

Steps for the cluster's primary leave this site.  Their request first collects the
writes of this site, and brings their own writes back before it ends (R39).

Rules: R39, sites; R55, early answers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred, fail

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.messages.options import LinkOptions, RequestOptions
from twisted_kvs.core.messages.results import Rejected, Replied, Result, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.early_answers.unsettled import UnsettledWrites
from twisted_kvs.requests.routing.forwarding import Forwarder

from .barriers import Barriers
from .sending import Routing, StepSender


@define(eq=False, repr=False, slots=False)
class StepRequests:
    """Sends steps after the writes that they must follow, and checks the result."""

    _runtime: Runtime
    _primary_order: PrimaryOrder
    _sites: Sites
    _forwarder: Forwarder
    _step_sender: StepSender
    _barriers: Barriers
    _unsettled: UnsettledWrites

    def request(
        self,
        plans: Sequence[StepPlan],
        routing: Routing,
        payload: Payload,
        client_left: Callable[[], bool] | None = None,
        *,
        early: bool = False,
    ) -> Deferred[Replied | WriteOutcome]:
        """
        Make one request of steps, for Redis clients or for this node itself.

        :param plans: the steps.  If there are several, they write at most
            ``WRITES_MAX`` keys.
        :param client_left: returns whether one of their clients may have given up.
        :param early: whether the clients take an answer before the commit (R55).
        :raises KVSError: if nothing was written.  ``Unanswered`` means that the steps
            may have run.
        """
        unsettled, is_local = self._unsettled, routing.site == self._sites.own
        is_ordered = routing.ordered or (
            self._sites.is_solitary and self._primary_order.is_primary
        )
        early = early and is_local and is_ordered and not routing.majority
        seen = unsettled.for_request() if early else None
        losses = unsettled.losses

        def send(payload: Payload, began: float) -> Deferred[Replied | WriteOutcome]:
            options = RequestOptions(
                steps=self._step_sender.steps_of(plans, routing),
                max_staleness_s=0.0 if routing.recent else None,
                early=seen,
                link=LinkOptions(is_owner=routing.is_owner),
            )
            return self._step_sender.send(
                _named_keys(plans),
                routing,
                payload,
                options,
                until=began + self._runtime.settings.request_s - routing.waited_s,
                waits=True,
                client_left=client_left,
            ).addCallback(self._answered, losses)

        to_settle = unsettled.vector if seen is None else EMPTY
        if to_settle or not (is_local and self._forwarder.is_ready):
            return ensureDeferred(self._after_waits(send, payload, to_settle, is_local))
        # Avoid a coroutine, which would add a tenth to the cost of a step.
        try:
            return send(payload, self._runtime.now())
        except Exception:
            return fail()

    async def _after_waits(
        self,
        send: Callable[[Payload, float], Deferred[Replied | WriteOutcome]],
        payload: Payload,
        to_settle: VersionVector,
        is_local: bool,
    ) -> Replied | WriteOutcome:
        if to_settle:
            payload = await self._unsettled.settle_into(payload, to_settle)
        if not is_local:
            # Include this site's writes, so that the cluster's primary undoes none of
            # them.
            payload = await self._barriers.barrier(payload) or payload
        began = self._runtime.now()
        # A node that has just started learns meanwhile which replica is the primary.
        await self._forwarder.ready()
        result = await send(payload, began)
        if not is_local:
            # Fetch the writes before the reply.  After it, all Redis clients of this
            # node would wait for them.
            await self._barriers.bring_to_site(result.payload)
        return result

    def _answered(self, result: Result, losses: int) -> Replied | WriteOutcome:
        self._unsettled.learn(result, losses)
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, (Replied, WriteOutcome)), result
        self._step_sender.learn_reads(result)
        return result


def _named_keys(plans: Sequence[StepPlan]) -> Sequence[str]:
    names, has_more = list[str](), False
    for plan in plans:
        if is_named := plan.names_keys():
            names += plan.keys
        has_more |= plan.uses_others or not is_named
    keys = tuple(dict.fromkeys(names))
    # Name no key if the steps use more than the one named: the replica would wait only
    # for the writes of that key.
    return () if has_more and len(keys) == 1 else keys
