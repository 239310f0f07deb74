"""
Runs the steps (Redis commands or transactions) of a write request within one turn of
the reactor, and batches their writes.  ``long_writes.py`` takes a step that needs more
time.

Rules: R44, blocked clients; R48, ordered keys and ids; R49, late elements; R57, steps.
"""

from __future__ import annotations

from typing import TypeVar

from attrs import define
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.commands.node_state.step_context import StepContext
from twisted_kvs.commands.steps import run_steps
from twisted_kvs.core.reply_room import LONG_REPLY_BYTES
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.execution.long_steps import LongSteps
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.queues.blocked_pops import BlockedPopServer
from twisted_kvs.runtime.environment import Runtime

from .batch import OpenBatch, values_of
from .batcher import Batcher
from .owner_writes import OwnerWrites
from .step_contexts import StepContexts

_T = TypeVar("_T")


@define(eq=False, repr=False, slots=False)
class StepWrites:
    """Turns the Redis commands of a request into the values of a batch."""

    _runtime: Runtime
    _catch_up_check: CatchUpCheck
    _pop_server: BlockedPopServer
    _long_steps: LongSteps
    _step_contexts: StepContexts
    _owner_writes: OwnerWrites
    _batcher: Batcher

    def add(self, accepted: Accepted) -> bool:
        """
        Run a request's Redis commands on the in-memory state, and add their writes to a
        batch; return whether they write anything.
        """
        # Check again: this node may have become a proxy while the request waited.
        self._catch_up_check.check(accepted.request)
        pop_server, batch = self._pop_server, self._batcher.begin(accepted.request)
        context = self._step_contexts.of(accepted.request, batch)
        try:
            has_writes = self._run(accepted, batch, context)
        except Exception:
            if context.list_reads is not None:
                context.list_reads.undo()
            pop_server.take_served(accepted.request)(Failure())
            raise
        if (size := sum(map(len, accepted.replies))) > LONG_REPLY_BYTES:
            self._runtime.reply_room.hold(size)
            accepted.result.addBoth(self._release, size)
        if pop_server.room.served:
            # Send the outcomes of the blocked clients when this request has its result.
            site = accepted.request.options.placement.site
            accepted.serves_other_sites = pop_server.serves_beyond(site)
            result, accepted.result = accepted.result, Deferred()
            accepted.result.addBoth(pop_server.take_served(accepted.request))
            accepted.result.chainDeferred(result)
        return has_writes

    def _release(self, result: _T, size: int) -> _T:
        self._runtime.reply_room.release(size)
        return result

    def _run(self, accepted: Accepted, batch: OpenBatch, context: StepContext) -> bool:
        request = accepted.request
        accepted.replies, edits = run_steps(
            request.options.steps,
            context,
            self._runtime.turn.piece(),
            is_alone=self._long_steps.may_become_long(request),
        )
        if context.growth:
            self._owner_writes.claim(context.growth, request.options)
        accepted.record_list_reads(context.list_reads)
        accepted.makes_ids = context.makes_ids
        accepted.makes_entry_ids = context.makes_entry_ids
        batch.classify(edits.items())
        accepted.values = values_of(edits.items())
        return self._batcher.add(batch, accepted)
