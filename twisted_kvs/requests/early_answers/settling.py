"""
Keeps all that a node sends for its Redis clients after their unsettled writes.

A client gets an early answer to ``SET a 1``, and sends ``KEYS *``.  The causal payload
does not name the write, so the listing could lack ``a``.  Each request and message
therefore does one of two things.  It names the unsettled writes, which only the primary
of this site has.  Or it waits until they are settled, and then its payload covers them.

``Settler`` chooses between the two.  Its callers hand ``Seen`` and ``Terms`` back to
it, and read none of their fields.

Rules: R36, pub/sub and keyspace notifications; R39, sites; R43, pops;
R55, early answers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from attrs import define
from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred, succeed

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.sites import Sites
from twisted_kvs.core.causality import Name, VersionVector, join, leq
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import WHOLE_CLUSTER, Placement, RequestOptions
from twisted_kvs.core.messages.peer import Publish, Served
from twisted_kvs.core.messages.results import Rejected, Result, WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.request import KeyRequest

from .at_primary import EarlyAnswers
from .unsettled import UnsettledWrites


class Seen(Struct, frozen=True, gc=False):
    """The unsettled writes at one moment."""

    vector: VersionVector
    losses: int
    """``UnsettledWrites.losses`` at that moment.  If it has grown since, these writes
    are lost, and the clients that saw them are gone."""


class Terms(Seen, frozen=True, gc=False):
    """How one request follows the writes that were unsettled when it was made."""

    accepts_early: bool
    """If so, the request names them.  If not, they are settled before it is sent."""

    def add_to(self, options: RequestOptions) -> RequestOptions:
        """Return the options for a request on these terms."""
        return replace(options, early=self.vector) if self.accepts_early else options

    def must_wait(self) -> bool:
        """Return whether the request has to await ``Settler.prepare``."""
        return bool(self.vector) and not self.accepts_early


@define(eq=False, repr=False, slots=False)
class Settler:
    """Lets each request or message name the unsettled writes, or settles them first."""

    _runtime: Runtime
    _sites: Sites
    _primary_order: PrimaryOrder
    _unsettled: UnsettledWrites
    _early_answers: EarlyAnswers
    _barrier: Callable[[Payload, RequestOptions], Deferred[Result]]
    """``ReadRequests.barrier``, whose module imports this package."""

    def __attrs_post_init__(self) -> None:
        self.writes_wait_for_commit = not self._unsettled.is_wanted
        """Whether the writes of Redis clients are always answered after the commit."""
        self._pending = self._early_answers.pending
        self._at_last_beat, self._idle_check = self._unsettled.vector, succeed(True)

    def seen(self) -> Seen:
        """Return what a message that is sent later has to follow."""
        return Seen(self._unsettled.vector, self._unsettled.losses)

    # Requests.

    def terms_for_sets(self) -> Terms:
        """Return the terms for plain SETs, which are sent without ``prepare``."""
        unsettled = self._unsettled
        return Terms(unsettled.vector, unsettled.losses, unsettled.is_wanted)

    def terms_for_steps(self, *, site: str, ordered: bool, needs_commit: bool) -> Terms:
        """
        Return the terms for steps.  Only the primary of this site answers them early.

        :param needs_commit: whether the answer may show only durable writes.
        """
        unsettled, sites = self._unsettled, self._sites
        is_ordered = ordered or (sites.is_solitary and self._primary_order.is_primary)
        accepts_early = (
            unsettled.is_wanted
            and not needs_commit
            and is_ordered
            and site == sites.own
        )
        return Terms(unsettled.vector, unsettled.losses, accepts_early)

    async def prepare(self, terms: Terms, payload: Payload) -> Payload:
        """Settle what the terms of a request demand; return the payload to send."""
        if terms.must_wait():
            return await self._settle_into(payload, terms.vector)
        return payload

    def learn(self, result: Result, terms: Terms) -> None:
        """Note an early answer, or close the connections if writes are lost."""
        self._unsettled.learn(result, terms.losses)

    def awaits_own_commit(self, result: Result) -> bool:
        """
        Whether a result is an early answer, and this node's commit is still to come.
        A session can learn nothing from such a result.
        """
        return bool(self._pending and isinstance(result, WriteOutcome) and result.early)

    def follow(self, request: KeyRequest, result: WriteOutcome) -> KeyRequest:
        """Return a request that comes after all writes that a result has shown."""
        early = result.early or request.options.early
        return replace(request, payload=result.payload).with_options(early=early)

    async def leave_site(self, request: KeyRequest) -> KeyRequest:
        """
        Return a request that may go to the cluster's primary instead of this site's.

        :raises KVSError: if the writes that it names cannot be settled.
        """
        options = request.options
        if not options.accepts_early or options.placement.site == WHOLE_CLUSTER:
            return request
        payload = await self._settle_into(request.payload, options.unsettled)
        return replace(request, payload=payload).with_options(early=None)

    async def send_confirmation(
        self, seen: Seen, send: Callable[[], Awaitable[Result]]
    ) -> None:
        """
        Let ``send`` remove the receipts of pops, which may be unsettled.

        It is called a second time if the replica has lacked these writes.
        """
        order, vector = self._primary_order, seen.vector
        # The primary that has answered early has the receipts, committed or not.
        is_same = not vector or order.first == order.of(self._sites.own).first
        if not (is_same and leq(vector, (await send()).payload.vector)):
            # A replica that lacks the receipts must replace them all the same.
            await self.settle_all()
            await send()

    # Messages between nodes.

    async def cover_in_publish(
        self,
        make_batch: Callable[[Payload], Publish],
        past: Payload,
        *,
        seen: Seen,
        receiver: Name,
    ) -> Publish:
        """
        Return a batch of pub/sub messages that follows ``past`` and ``seen``.

        :param make_batch: returns the batch with a given causal payload.
        """
        if not seen.vector or seen.losses != self._unsettled.losses:
            return make_batch(past)
        if self._sites.of(receiver) == self._sites.own:
            return replace(make_batch(past), early=seen.vector)
        # Wait until these writes are durable: the primary of the receiver's site gets
        # them only after their commit.
        with suppress(KVSError):
            past = await self._settle_into(past, seen.vector)
        return make_batch(past)

    def learn_message(self, message: Publish | Served) -> None:
        """Note the writes that a message follows; call it before a client gets it."""
        self._unsettled.add(message.early)

    # Settling.

    async def settle(self, seen: VersionVector) -> None:
        """
        Wait until the primary has committed writes that clients saw in early answers.

        :param seen: the unsettled writes, as they are now or were earlier.
        :raises KVSError: ``WritesLost``, or why they cannot be committed.
        """
        if not seen:
            return
        losses = self._unsettled.losses
        options = RequestOptions(
            early=seen, placement=Placement(ordered=True, site=self._sites.own)
        )
        result = await self._barrier(EMPTY_PAYLOAD, options)
        self._unsettled.learn(result, losses)
        if isinstance(result, Rejected):
            raise result.error
        self._unsettled.mark_settled(seen)

    async def settle_all(self) -> None:
        """Settle all writes that clients have seen so far."""
        await self.settle(self._unsettled.vector)

    async def _settle_into(self, payload: Payload, seen: VersionVector) -> Payload:
        """Settle writes, and return a payload that covers them."""
        await self.settle(seen)
        return Payload(join(payload.vector, seen), payload.lamport)

    def beat(self) -> None:
        """Settle the writes of idle clients, so that they learn of a loss, too."""
        vector = self._unsettled.vector
        before, self._at_last_beat = self._at_last_beat, vector
        if vector and vector == before and self._idle_check.called:
            self._idle_check = ensureDeferred(self._try_settle())

    async def _try_settle(self) -> bool:
        with suppress(KVSError):
            await self.settle_all()
            return True
        return False

    def settle_within(self, limit_s: float) -> Deferred[bool]:
        """Settle the writes seen so far; return whether that has worked in time."""
        # Shield the request from the timeout, which would count against the primary.
        settled: Deferred[bool] = Deferred()
        ensureDeferred(self._try_settle()).chainDeferred(settled)
        return settled.addTimeout(limit_s, self._runtime.clock, lambda *_: False)
