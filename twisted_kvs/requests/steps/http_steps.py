"""
Runs the step of an HTTP request: a Redis command, such as a push to a list.

Rules: R39, sites; R43, pops.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.replies import SENT_BACK, Popped, Reply, unpack_reply
from twisted_kvs.commands.steps import StepPlan
from twisted_kvs.core.messages.options import WHOLE_CLUSTER, RequestOptions
from twisted_kvs.core.messages.requests import StepKind, Write
from twisted_kvs.core.messages.results import Replied, Result, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.queues.confirmations import OnReplySent
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.requests.site_rules import SiteRules
from twisted_kvs.runtime.environment import Runtime

from .running import StepRunner
from .sending import Routing, StepBatch, StepSender


@dataclass(slots=True)
class _HttpClient:
    """An HTTP request with one step."""

    request: Callable[[Routing, Payload], Deferred[Result]]
    past: Payload
    result: Result | None = None
    settle: OnReplySent | None = None

    def send(
        self, batch: StepBatch, routing: Routing, budget: Budget
    ) -> Deferred[list[Reply]]:
        return self.request(routing, self.past).addCallback(self._store_result)

    def _store_result(self, result: Result) -> list[Reply]:
        self.result, self.past = result, result.payload
        if isinstance(result, Replied):
            return [SENT_BACK.get(b"".join(result.replies))]
        if isinstance(result, WriteOutcome):
            return [unpack_reply(result.replies[0])]
        return [None]

    def takes_pops(self) -> bool:
        return True

    def when_sent(self, outcome: Popped, settle: OnReplySent) -> None:
        self.settle = settle


@define(eq=False, repr=False, slots=False)
class HttpSteps:
    """Runs steps for clients that bring their own causal payload."""

    _runtime: Runtime
    _sites: Sites
    _site_rules: SiteRules
    _forwarder: Forwarder
    _step_sender: StepSender
    _steps: StepRunner

    async def run(
        self,
        plan: StepPlan,
        conditions: tuple[Write, ...],
        payload: Payload,
        options: RequestOptions,
    ) -> tuple[Result, OnReplySent | None]:
        """
        Run a step for an HTTP client, which has its own payload and maybe an id.

        :param conditions: checks that write nothing; ``at`` of a rejection names one.
        :returns: the result; if it has pops, also the callback that confirms them.
        """
        budget = Budget.begin(self._runtime.settings, self._runtime.now(), waits=False)
        await self._forwarder.ready()
        checked = {write.key for write in conditions}
        others = [key for key in dict.fromkeys(plan.keys) if key not in checked]
        ordered = plan.needs is not StepKind.READS
        # Conditions go to the cluster's primary, so that only one client of all sites
        # can win.
        is_local = ordered and not conditions and plan.needs is not StepKind.DECISION
        rule = self._site_rules.of([plan])
        site = self._sites.own if is_local and rule.is_local else WHOLE_CLUSTER
        routing = Routing(needs=plan.needs, ordered=ordered, site=site)
        if rule.needs_majority:
            routing = Routing(needs=plan.needs, ordered=True, majority=True)
        options = replace(options, steps=self._step_sender.steps_of([plan], routing))

        def request(routing: Routing, past: Payload) -> Deferred[Result]:
            sending = self._step_sender.send(
                [plan],
                routing,
                budget,
                past,
                options,
                keys=others,
                conditions=conditions,
            )
            return sending.addCallback(self._step_sender.learn_reads)

        client = _HttpClient(request, payload)
        await self._steps.run(client, StepBatch.of(plan), routing, budget)
        assert client.result is not None
        return client.result, client.settle
