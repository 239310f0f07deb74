"""
Chooses the state that a shortcut shows, so that it agrees with early answers.

A primary answers ``SET a 1`` before its commit.  The client then sends ``GET a``, and
the durable state would show the old value.  So the GET shows the applied state, and its
writes become unsettled at the client's node.  A read whose client accepts no early
answers is declined instead, and its routed request waits for the commit.

Rules: R20, retired actors; R54, direct reads; R55, early answers.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.core.causality import VersionVector, leq
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.messages.forwards import DirectAnswer, DirectRead
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.requests.read_state import (
    APPLIED,
    DECLINED,
    DURABLE,
    Declined,
    ReadState,
)
from twisted_kvs.runtime.environment import Runtime

from .at_primary import EarlyAnswers
from .unsettled import UnsettledWrites


@define(eq=False, repr=False, slots=False)
class EarlyShortcuts:
    """Says which state a shortcut may show, and records what its clients then saw."""

    _runtime: Runtime
    _replica: Replica
    _early_answers: EarlyAnswers
    _unsettled: UnsettledWrites

    def __attrs_post_init__(self) -> None:
        settings = self._runtime.settings
        self._pending = self._early_answers.pending
        self.sets_name_their_past = bool(settings.redis_commit_ms)
        """Whether a SET needs no check of the state: its request names the uncommitted
        writes that clients have seen, and the executor checks them."""

    # At the node that reads its store.

    def state_for_session(self) -> ReadState | Declined:
        """
        Return the state for a read of this node's Redis clients.  Any uncommitted
        writes of that state are recorded as unsettled.
        """
        seen = self._unsettled.vector
        if not (self._pending or seen):
            return DURABLE  # Nearly every GET ends here, so it saves the call below.
        state = self._state_after(seen, self._runtime.key_rules.home)
        if state is APPLIED:
            self._unsettled.add(self._replica.applied_vv)
        return state

    def state_for_request(self, options: RequestOptions) -> ReadState | Declined:
        """Return the state for the steps of a request."""
        if not options.accepts_early:
            return DECLINED if self._pending else DURABLE
        return self._state_after(options.unsettled, options.placement.site)

    def state_for_peer(self, read: DirectRead) -> ReadState | Declined:
        """Return the state for a direct read."""
        if read.early is None:  # Its clients accept no early answers.
            return DECLINED if self._pending else DURABLE
        seen = read.early and self._expanded(read.early)
        return self._state_after(seen, read.site)

    def _state_after(self, seen: VersionVector, site: str) -> ReadState | Declined:
        """
        Return the state for clients that accept early answers.

        :param seen: their unsettled writes, which the state must include.
        """
        if not self._pending:
            is_durable = not seen or leq(seen, self._replica.durable.vv)
            return DURABLE if is_durable else DECLINED
        applied = self._early_answers.for_read(site)
        if applied and (applied is seen or self._early_answers.has(seen, site)):
            return APPLIED
        return DECLINED

    def is_outdated_on_disk(self, key: str) -> bool:
        """Whether the durable state may lack an acknowledged write of a key."""
        return bool(self._pending) and self._replica.antichains.is_pending(key)

    # At the node that sends a direct read.

    def allow_direct_reads(self) -> bool:
        """
        Whether a direct read can name the unsettled writes.  It cannot if this node
        accepts no early answers, but has learned of such writes from other nodes.
        """
        return not self._unsettled.vector or self._unsettled.for_request() is not None

    def for_direct_read(self) -> WireVector | None:
        """Return ``DirectRead.early`` for this node's clients."""
        return self._unsettled.for_request()

    def learn(self, answer: DirectAnswer) -> None:
        """Record the uncommitted writes that an answer shows as unsettled."""
        if answer.early:
            self._unsettled.add(self._expanded(answer.early))

    def _expanded(self, vector: VersionVector) -> VersionVector:
        """
        Expand the markers that abbreviate retired actors in a vector.
        ``Messenger.read`` does that for other messages, but direct reads and their
        answers skip it.
        """
        return self._replica.durable.retired.unpack(vector)
