"""
The checks of a write request that only the primary may execute: that this node still is
the primary, and that the request's conditions hold.

Rules: R23, the primary; R33, changes of CRDTs.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.errors import (
    MAYBE_EXECUTED,
    ConditionFailed,
    KVSError,
    NotPrimary,
    NotServing,
    StorageFull,
    Unanswered,
)
from twisted_kvs.core.messages.requests import Operation, meets
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.freshness.finished_writes import FinishedWrites
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.requests.second_tries import SecondTries
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer


@define(eq=False, repr=False, slots=False)
class PrimaryChecks:
    """Decides whether the primary executes a request."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _committer: Committer
    _standing: OwnStanding
    _primary_order: PrimaryOrder
    _finished_writes: FinishedWrites
    _is_local: Callable[[str], bool]
    _second_tries: SecondTries

    def refusal(self, request: KeyRequest, *, may_ask: bool) -> KVSError | None:
        """
        Return the error with which the primary rejects a request, if there is one.

        :raises NotPrimary: if another replica has taken over.
        :raises MustAskMembers: if it ``may_ask``, and a condition could miss a write.
        """
        order = self._primary_order.of(request.options.placement.site)
        if self._committer.is_low_on_space:
            order.reconsider()
        # With a full disk nothing is written, and the client gets the disk's error.
        if not (order.is_primary or self._committer.is_failing):
            raise NotPrimary(f"{self._members.me} is not the primary any more")
        is_repeat = request.unanswered_at is not None
        if is_repeat and self._second_tries.is_too_late(request):
            return Unanswered(MAYBE_EXECUTED)
        if request.conditional:
            if may_ask and self._depends_on_members(request):
                self._finished_writes.check_asked(request)
            return self._check_repeat(request) or self._check_conditions(request)
        return None

    def _depends_on_members(self, request: KeyRequest) -> bool:
        """Whether a condition is about a key that any member may have written."""
        return not request.options.owner.is_owner and any(
            write.expects is not None and not self._is_local(write.key)
            for write in request.writes
        )

    def is_final(self, request: KeyRequest, error: KVSError) -> bool:
        """
        Whether an error says that a write is too large for the primary's disk.  No
        other replica has more room then.
        """
        return (
            isinstance(error, StorageFull)
            and request.needs_primary
            and not self._committer.falls_behind
        )

    def _check_repeat(self, request: KeyRequest) -> Unanswered | None:
        """
        Return an error if this node cannot rule out that an earlier, unanswered try of
        a request was executed.

        The request's id would show that, but ids expire, and are lost when any node
        restarts.  Say that the primary stores a ``SETNX lock me``, restarts before it
        answers, and then passes the write on to this node without the id.  The retry
        would get 0, so its client would hold the lock without knowing it.
        """
        sent_at = request.unanswered_at
        is_known = sent_at is None or self._second_tries.remembers(sent_at)
        return None if is_known else Unanswered(MAYBE_EXECUTED)

    def _check_conditions(self, request: KeyRequest) -> ConditionFailed | None:
        """
        Check a request's conditions against this node's in-memory state, which includes
        uncommitted writes.

        :returns: the error if a condition does not hold.
        :raises NotServing: if this node may lack writes.
        """
        if not self._standing.serves:
            raise NotServing(
                "this node reaches no replica that serves, so it cannot check a "
                "condition; ask another node"
            )
        wall_us = self._runtime.wall_us()
        for at, write in enumerate(request.writes):
            if write.expects is None:
                continue
            etag = self._replica.etag(write.key, wall_us=wall_us)
            if not meets(etag, write.expects):
                present = "another value" if write.expects else "a value"
                found = present if etag else "no value"
                message = f"the condition does not hold: the key has {found}"
                if request.operation is Operation.BATCH:
                    message = f"writes[{at}]: {message}"
                return ConditionFailed(message, at=at)
        return None
