"""
Keeps a routed read from missing a write that was answered before its commit.

A primary answers ``SET a 1`` early, and then gets an HTTP GET of ``a``.  The durable
state would show the old value, and the applied state a write that may yet be lost.  So
the read waits for the commit.  Only the steps of clients that accept early answers read
the applied state.

Rule: R55, early answers.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
from attrs import define

from twisted_kvs.commands.meter import RunLater, RunLong
from twisted_kvs.core.causality import join
from twisted_kvs.core.errors import Overloaded, StorageFull
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.core.messages.results import Rejected, Result
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.requests.early_answers.at_primary import LACKS_EARLY, EarlyAnswers
from twisted_kvs.requests.freshness.catch_up_check import CatchUpCheck
from twisted_kvs.requests.read_state import APPLIED, UNCHANGED
from twisted_kvs.requests.request import TOO_BUSY, KeyRequest, Postponed
from twisted_kvs.requests.store_reads.durable_reads import DurableReads
from twisted_kvs.requests.store_reads.queries import LocalQueries
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer


@define(eq=False, repr=False, slots=False)
class EarlyReads:
    """Answers routed reads that accept early answers, or arrive after one was given."""

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _catch_up_check: CatchUpCheck
    _standing: OwnStanding
    _queries: LocalQueries
    _early_answers: EarlyAnswers
    _durable_reads: DurableReads

    async def fetch_unsettled(self, request: KeyRequest) -> Rejected | None:
        """
        Pull the writes that a read's clients have seen in early answers; return a
        rejection if they are lost.

        :raises Postponed: if they are missing, but their nodes may only be slow.
        """
        if not request.options.unsettled:
            return None
        return await self._early_answers.fetch(request)

    def concern(self, request: KeyRequest) -> bool:
        """Whether a request must go through ``read``, because of early answers."""
        return request.options.accepts_early or bool(self._early_answers.pending)

    async def read(self, request: KeyRequest) -> Result:
        """Answer a read at once if it may, and otherwise after a commit."""
        return await self._query_early(request) or await self._read_committed(request)

    async def _query_early(self, request: KeyRequest) -> Result | None:
        """Run steps without waiting for a commit; None if they must wait."""
        early, options = self._early_answers, request.options
        if not (options.accepts_early or options.steps):
            return None
        await self._queries.wait_for_turn(request)
        self._catch_up_check.check(request)
        if not early.has(options.unsettled, options.placement.site):
            raise Postponed(LACKS_EARLY)
        state = APPLIED if early.applied_for(options) else UNCHANGED
        if state is APPLIED or (early.pending and options.steps):
            with suppress(RunLater, RunLong):
                return self._standing.mark_if_stale(self._queries.query(request, state))
        return None

    async def _read_committed(self, request: KeyRequest) -> Result:
        """Commit the writes that were answered early, then read the durable state."""
        early, seen = self._early_answers, request.options.unsettled
        is_needless = early.is_durable(seen) or (
            request.operation is Operation.GET
            and not self._replica.antichains.is_pending(request.key)
        )
        left_s = request.starts_by - self._runtime.now()
        if not (is_needless or await self._committer.commit_within(left_s)):
            if not (request.options.accepts_early or request.waits):
                stale = await self._durable_reads.read(request)
                return msgspec.structs.replace(stale, fresh=False)
            if not (error := self._committer.commit_error):
                raise Overloaded(TOO_BUSY)
            if replied := await self._query_early(request):
                return replied
            if early.is_stranded(request.options.placement.site):
                message = f"{error.means}: its last writes cannot be committed"
                return Rejected.of(StorageFull(message))
        if seen:
            if not request.options.steps:
                await early.wait_for_copy(seen)
            vector, lamport = request.payload
            payload = Payload(join(vector, seen), lamport)
            request = msgspec.structs.replace(request, payload=payload)
        return await self._durable_reads.read(request)
