"""
Sends steps (Redis commands or transactions) to their primary, and keeps them in order
with the other commands of their site.

Each site has its own primary, but some commands go to the primary of the whole cluster.
With ``KVS_REDIS_LOCAL``, those with a condition do.  Here the cluster's primary is at
site A, 250 ms away, and all clients are at site B, where ``k`` has a value::

    DEL k             runs at B; the delete is still on its way to A
    SET k back XX     runs at A, which still has k: OK, and the deleted key is back

The other direction fails, too::

    SET k new NX      runs at A: OK
    GET k             runs at B, before the write has arrived: nil

The causal payload of the sending node is not enough, because the other command may come
through another node of site B.  So a request that leaves its site passes two barriers,
which are empty reads at B's primary (``barriers.py``).  The first adds all writes of B
to the payload, so A waits for the ``DEL``, and the ``SET XX`` returns nil.  The second
holds the reply back until B has the new write, so the ``GET`` returns ``new``.  A
request for the site's own primary passes no barrier.

``SessionSteps`` calls ``request`` for the commands of Redis clients, and ``NodeSteps``
for the node's own.  The test is ``test_a_condition_sees_its_site`` in
``resp/test_sites.py``.  All cases: ``docs/internals/protocol/sites.md``.

Rule: R39, sites.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred, fail

from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.messages.options import OwnerOptions, RequestOptions
from twisted_kvs.core.messages.results import Rejected, Replied, Result, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.early_answers.settling import Settler, Terms
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.runtime.environment import Runtime

from .barriers import Barriers
from .sending import Routing, StepSender


@define(eq=False, repr=False, slots=False)
class StepRequests:
    """Sends steps after the writes that they must follow, and checks the result."""

    _runtime: Runtime
    _forwarder: Forwarder
    _step_sender: StepSender
    _barriers: Barriers
    _settler: Settler

    def request(
        self,
        plans: Sequence[StepPlan],
        routing: Routing,
        payload: Payload,
        client_left: Callable[[], bool] | None = None,
        *,
        budget: Budget | None = None,
        needs_commit: bool = True,
    ) -> Deferred[Replied | WriteOutcome]:
        """
        Make one request of steps, for Redis clients or for this node itself.

        :param plans: the steps.  If there are several, they write at most
            ``WRITES_MAX`` keys.
        :param client_left: returns whether one of their clients may have given up.
        :param budget: by default a new one, of a client that waits.
        :param needs_commit: whether the answer may show only durable writes.
        :raises KVSError: if nothing was written.  ``Unanswered`` means that the steps
            may have run.
        """
        is_local, runtime = not self._barriers.are_needed(routing.site), self._runtime
        if budget is None:
            budget = Budget.begin(runtime.settings, runtime.now(), waits=True)
        terms = self._settler.terms_for_steps(
            is_local=is_local,
            ordered=routing.ordered,
            needs_commit=needs_commit or routing.majority,
        )

        def send(payload: Payload) -> Deferred[Replied | WriteOutcome]:
            pulls = routing.recent and not budget.has_pulled
            options = RequestOptions(
                steps=self._step_sender.steps_of(plans, routing),
                max_staleness_s=0.0 if pulls else None,
                owner=OwnerOptions(is_owner=routing.is_owner),
            )
            return self._step_sender.send(
                plans,
                routing,
                budget,
                payload,
                terms.add_to(options),
                keys=_named_keys(plans),
                client_left=client_left,
            ).addCallback(self._answered, terms, budget)

        if terms.must_wait() or not (is_local and self._forwarder.is_ready):
            return ensureDeferred(
                self._after_waits(send, payload, terms, budget, is_local=is_local)
            )
        # Avoid a coroutine, which would add a tenth to the cost of a step.
        try:
            return send(payload)
        except Exception:
            return fail()

    async def _after_waits(
        self,
        send: Callable[[Payload], Deferred[Replied | WriteOutcome]],
        payload: Payload,
        terms: Terms,
        budget: Budget,
        *,
        is_local: bool,
    ) -> Replied | WriteOutcome:
        payload = await self._settler.prepare(terms, payload)
        if not is_local:
            # Include this site's writes, so that the cluster's primary undoes none of
            # them.
            payload = await self._barriers.barrier(payload) or payload
        began = self._runtime.now()
        # A node that has just started learns meanwhile which replica is the primary.
        await self._forwarder.ready()
        budget.spend(min(self._runtime.now() - began, self._runtime.settings.request_s))
        result = await send(payload)
        if not is_local:
            # Fetch the writes before the reply.  After it, all Redis clients of this
            # node would wait for them.
            await self._barriers.bring_to_site(result.payload)
        return result

    def _answered(
        self, result: Result, terms: Terms, budget: Budget
    ) -> Replied | WriteOutcome:
        budget.has_pulled = True
        self._settler.learn(result, terms)
        if isinstance(result, Rejected):
            raise result.error
        assert isinstance(result, (Replied, WriteOutcome)), result
        self._step_sender.learn_reads(result)
        return result


def _named_keys(plans: Sequence[StepPlan]) -> Sequence[str]:
    """Return the keys to name in the request for some steps."""
    names, has_more = list[str](), False
    for plan in plans:
        if is_named := plan.names_keys():
            names += plan.keys
        has_more |= plan.uses_others or not is_named
    keys = tuple(dict.fromkeys(names))
    # Name no key if the steps use more than the one named: the replica would wait only
    # for the writes of that key.
    return () if has_more and len(keys) == 1 else keys
