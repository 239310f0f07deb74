"""
A write request while this node executes it.

Rules: R22, repeated requests; R44, blocked clients; R48, ordered keys and ids;
R49, late elements.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twisted_kvs.commands.node_state.list_reads import RequestReads
from twisted_kvs.core.errors import SlowDisk
from twisted_kvs.core.messages.requests import ListRead
from twisted_kvs.core.messages.results import Result
from twisted_kvs.requests.request import KeyRequest

NewValue: TypeAlias = tuple[str, bytes | None, int]
"""One value to write: the key, the value or None for a delete, and its expiry time (0:
never)."""


class Accepted(Struct):
    """A write request whose execution has begun, with the values to write."""

    request: KeyRequest
    result: Deferred[Result]
    digest: bytes
    """
    Distinguishes the request from another one with the same id; see ``digest_of``.
    """
    is_from_owner: bool
    """Whether the request has ``OwnerOptions``."""
    has_lists: bool
    """A copy of ``KeyRequest.has_lists``, which would look at each value again."""
    values: list[NewValue] = []
    blind_deletes: int = 0
    """How many of the last ``values`` delete a key that has no value here.  The answer
    says 404 for them."""
    replies: list[bytes] = []
    """The replies of the request's steps."""
    list_reads: dict[str, ListRead] | None = None
    makes_ids: bool = False
    """Whether its commands have made an id, which this node must never make again."""
    makes_entry_ids: bool = False
    """Whether its ``XADD`` has chosen an id that no other entry may have."""
    serves_other_sites: bool = False
    """Whether its commands have unblocked a client at another site."""

    def record_list_reads(self, reads: RequestReads | None) -> None:
        """
        Keep the records of the request's list reads for its result, and undo them if
        the request fails.

        A record says which elements a client has seen, so that a later ``LTRIM`` spares
        the others.  A trim that has failed must not use up the record.
        """
        if reads is None or not reads.made:
            return

        def undo(failure: Failure) -> Failure:
            reads.undo(self.request.options.id if failure.check(SlowDisk) else "")
            return failure

        reads.await_commit()
        # Undo first, in a new Deferred: the errbacks of the old one rerun the steps.
        self.list_reads, result, self.result = reads.made, self.result, Deferred()
        self.result.addErrback(undo).chainDeferred(result)
