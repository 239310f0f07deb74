"""
Answers a write request that writes nothing now: a retry, a rejected request, or one
that changes nothing.

Say that ``SET lock me NX`` fails because of a write whose commit then fails.  An answer
at once would report a lock that has never existed.  So the answer waits until
everything that it depends on is durable.

Rules: R3, write; R9, delete; R22, repeated requests; R23, the primary;
R49, late elements.
"""

from __future__ import annotations

from functools import partial

import msgspec
from attrs import define
from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.python.failure import Failure

from twisted_kvs.core.causality import VersionVector, actor_name, join
from twisted_kvs.core.errors import ConditionFailed, DiskFull, KVSError
from twisted_kvs.core.messages.requests import Executed, Operation
from twisted_kvs.core.messages.results import Rejected, Result, WriteOutcome
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.site_rules import SiteRules
from twisted_kvs.requests.store_reads.durable_reads import DurableReads
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .acks import PendingAcks, as_slow_disk
from .batch import split_payload, with_unusable
from .retries import Retries, Unchanged, Unwritten


@define(eq=False, repr=False, slots=False)
class UnwrittenAnswers:
    """Gives the requests that write nothing their result."""

    _runtime: Runtime
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _standing: OwnStanding
    _door: Door
    _durable_reads: DurableReads
    _site_rules: SiteRules
    _pending_acks: PendingAcks
    _retries: Retries

    def check_keys(self, request: KeyRequest) -> None:
        """Check the keys: a request that writes nothing still reveals their state."""
        for key in () if request.options.steps else request.keys:
            self._door.check_key(key)

    def answer(self, accepted: Accepted, outcome: Unwritten) -> Deferred[Result]:
        """
        Return a request's result, once the state that has decided it is durable.

        There is nothing to wait for if a DELETE has found no value: it is a read of the
        durable state, which may show a new value later.
        """
        request = accepted.request
        if request.operation is Operation.DELETE and isinstance(outcome, Unchanged):
            return succeed(self._durable_reads.show(request.key, request.payload))
        payload, unusable = split_payload(self._replica, request.payload)

        async def result() -> Result:
            if isinstance(outcome, KVSError):
                return self._rejected(request, outcome, payload, unusable)
            if isinstance(outcome, Executed):
                return await self._repeated(request, outcome, payload, unusable)
            seen = self._seen(request, payload, repeated=False)
            return WriteOutcome(
                executed=None,
                payload=with_unusable(seen, unusable),
                fresh=self._standing.is_fresh and not unusable,
                copies=0,
                replies=outcome.replies,
                list_reads=accepted.list_reads,
            )

        durable = self._committer.durable(self._replica.last_commit)
        answering: Deferred[Result] = durable.addCallbacks(
            lambda _: ensureDeferred(result()),
            partial(self._rolled_back, accepted, outcome),
        )
        limit_s = max(
            self._runtime.settings.request_s, request.waits_until - self._runtime.now()
        )
        return answering.addTimeout(limit_s, self._runtime.clock, as_slow_disk)

    def _rejected(
        self,
        request: KeyRequest,
        error: KVSError,
        payload: Payload,
        unusable: VersionVector,
    ) -> Rejected:
        replica, keys = self._replica, request.keys
        seen = with_unusable(replica.seen(keys, payload), unusable)
        if not isinstance(error, ConditionFailed):
            # No ETag: the client may not even have the right to read.
            return Rejected.of(error, seen)
        wall_us = self._runtime.wall_us()
        etag = replica.etag(keys[error.at or 0], wall_us=wall_us, durable=True)
        failed = Rejected.of(error, seen, etag)
        return msgspec.structs.replace(failed, fresh=self._standing.is_fresh)

    async def _repeated(
        self,
        request: KeyRequest,
        earlier: Executed,
        payload: Payload,
        unusable: VersionVector,
    ) -> WriteOutcome:
        copies = await self._pending_acks.copies(request, earlier.first)
        self._site_rules.list_reads.redo(earlier.id)
        seen = self._seen(request, payload, repeated=True)
        is_fresh = self._standing.is_fresh or self._was_fresh(earlier)
        return WriteOutcome(
            executed=earlier,
            payload=with_unusable(seen, unusable),
            fresh=is_fresh and not unusable,
            copies=copies,
            repeated=True,
            replies=earlier.replies or [],
            list_reads=earlier.list_reads,
        )

    def _seen(
        self, request: KeyRequest, payload: Payload, *, repeated: bool
    ) -> Payload:
        """Return a payload that covers the state that a request has seen."""
        seen = self._replica.seen(request.keys, payload, repeated=repeated)
        if not request.options.steps:
            return seen
        # Cover all writes: a script reads keys that the request does not name.
        return Payload(join(seen.vector, self._replica.durable.closed), seen.lamport)

    def _was_fresh(self, executed: Executed) -> bool:
        """
        Whether a caught-up replica has executed a request or has its writes, so that
        the answer to a retry needs no stale mark.
        """
        if (name := actor_name(executed.first[0])) != self._runtime.me:
            # After a restart the record comes from the disk, and proves no contact.
            return self._replica_set.of(name).release is not None
        holders = self._replica_set.holders(executed.first)
        return any(name in holders for name in self._replica_set.serving_peers())

    def _rolled_back(
        self, accepted: Accepted, outcome: Unwritten, failure: Failure
    ) -> Failure | Deferred[Result]:
        failure.trap(DiskFull)
        self._retries.rolled_back()
        dot = outcome.first if isinstance(outcome, Executed) else None
        if (
            dot
            and self._replica.idle
            and (known := self._retries.find(accepted.request))
        ):
            # The first try was acknowledged although its commit has failed.
            return self.answer(accepted, known)
        return Failure(self._pending_acks.after_rollback(dot, failure.value))
