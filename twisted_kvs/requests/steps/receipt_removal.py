"""
Makes the write that confirms pops: it removes their receipts, the stored records from
which the primary would undo them.  ``queues/confirmations.py`` decides when.

Rule: R43, pops.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from attrs import define
from twisted.internet.defer import Deferred

from twisted_kvs.commands.table import CONFIRM
from twisted_kvs.core.errors import KVSError, NotServing, Removed
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, StepKind
from twisted_kvs.core.messages.results import Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.budget import Budget
from twisted_kvs.requests.early_answers.settling import Settler
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.routing.forwarding import Forwarder
from twisted_kvs.runtime.environment import Runtime

from .node_steps import plan_own
from .sending import Routing, StepSender


@define(eq=False, repr=False, slots=False)
class ReceiptRemover:
    """Removes receipts at a replica, after the pops that have written them."""

    _runtime: Runtime
    _primary_order: PrimaryOrder
    _forwarder: Forwarder
    _step_sender: StepSender
    _settler: Settler

    async def remove(self, receipts: list[str], pops: Callable[[], Payload]) -> None:
        """
        Remove the receipts of answered pops, even at a removed node.

        :param pops: returns a payload that covers the pops; it may grow meanwhile.
        """
        runtime, settings = self._runtime, self._runtime.settings
        limit_s, plan = settings.request_s, plan_own(CONFIRM, receipts, settings)
        options = RequestOptions(steps=(plan.step,))
        seen = self._settler.seen()

        # Bypass ``StepRequests``, whose barriers would wait for other writes.
        def send() -> Deferred[Result]:
            routing = Routing(needs=StepKind.WRITES, ordered=True)
            budget = Budget.begin(settings, runtime.now(), waits=True)
            return self._step_sender.send([plan], routing, budget, pops(), options)

        with suppress(Removed):
            await self._forwarder.ready()
            await self._settler.send_confirmation(seen, send)
            return
        request = KeyRequest(
            operation=Operation.STEPS,
            keys=(),
            options=options,
            payload=pops(),
            deadline=runtime.now() + limit_s,
        )
        # Ask the primary first: only it has the receipts that it has not committed yet.
        primary = self._primary_order.first
        for name in sorted(self._forwarder.targets(), key=lambda one: one != primary):
            with suppress(KVSError):
                with_id = self._forwarder.with_id(request)
                if (await self._forwarder.ask(name, with_id, limit_s)).fresh:
                    return
        raise NotServing("no replica has taken the confirmation of pops")
