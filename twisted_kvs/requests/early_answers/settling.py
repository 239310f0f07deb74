"""
Lets a Redis client read its own write, even if the primary has not committed it yet.

With ``KVS_REDIS_COMMIT_MS`` the primary gives early answers: it replies before its
commit, and sends the write to its peers only afterwards.  Until then the write is
unsettled (``unsettled.py``), and no causal payload names it.  A client of the replica
node 2 has sent ``READONLY``::

    SET k new    goes to the primary, which answers early: OK
    GET k        runs at node 2, which knows of no missing write: "old"

So node 2 first settles the write: it asks the primary to commit it and to wait for a
second copy.  The payload of the ``GET`` then names the write, and the answer is "new".

To settle before every request would bring back the wait for the disk that early answers
save.  So a request for the primary of this site only names the unsettled writes, and
that primary runs it on its uncommitted state.  Any other request settles them first:
a ``READONLY`` read, a listing such as ``KEYS *``, or a command for another site.

``Settler`` makes this choice.  ``StepRequests`` calls ``terms_for_steps`` and
``prepare`` before a request, and ``learn`` with its result.  ``SessionSets`` and
``PubSub`` have methods of their own.  Callers hand ``Seen`` and ``Terms`` back, and
read none of their fields.  ``Node`` calls ``beat`` periodically, so that an idle
client, such as the holder of a lock, is disconnected if its write is lost.

The example is ``test_readonly`` in ``resp/test_early_answers.py``.  All cases:
``docs/internals/protocol/early-answers.md``.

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

from twisted_kvs.cluster.sites import Sites
from twisted_kvs.core.causality import Name, VersionVector, join, leq
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.options import WHOLE_CLUSTER, Placement, RequestOptions
from twisted_kvs.core.messages.peer import Publish, Served
from twisted_kvs.core.messages.results import Rejected, Result, WriteOutcome
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.runtime.environment import Runtime

from .at_primary import EarlyAnswers
from .unsettled import UnsettledWrites


class Seen(Struct, frozen=True, gc=False):
    """The unsettled writes at one moment."""

    vector: VersionVector
    losses: int
    """``UnsettledWrites.losses`` at that moment.  If it has grown since, these writes
    are lost, and the clients that saw them are gone."""


class Terms(Seen, frozen=True, gc=False):
    """
    Says whether one request names the unsettled writes, or waits until they settle.
    """

    accepts_early: bool
    """
    Whether the request accepts an early answer.  If so, it names the unsettled writes.
    If not, they are settled before it is sent.
    """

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
        """Return the present unsettled writes, for a message that is sent later."""
        return Seen(self._unsettled.vector, self._unsettled.losses)

    # Requests.

    def terms_for_sets(self) -> Terms:
        """Return the terms for plain SETs, which are sent without ``prepare``."""
        unsettled = self._unsettled
        return Terms(unsettled.vector, unsettled.losses, unsettled.is_wanted)

    def terms_for_steps(
        self, *, is_local: bool, ordered: bool, needs_commit: bool
    ) -> Terms:
        """
        Return the terms for steps.  Only a primary at this site answers them early.

        :param is_local: whether the steps pass no barriers.
        :param needs_commit: whether the answer may show only durable writes.
        """
        unsettled, sites = self._unsettled, self._sites
        is_ordered = ordered or (sites.is_solitary and self._primary_order.is_primary)
        accepts_early = (
            unsettled.is_wanted and not needs_commit and is_ordered and is_local
        )
        return Terms(unsettled.vector, unsettled.losses, accepts_early)

    async def prepare(self, terms: Terms, payload: Payload) -> Payload:
        """Settle the writes if ``terms`` demand it; return the payload to send."""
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
        Call ``send``, which confirms pops: it removes their receipts, the records that
        a replica keeps until a reply is delivered.

        The receipts may be unsettled.  If the replica lacks them, settle them, and call
        ``send`` again.
        """
        order, vector = self._primary_order, seen.vector
        # The primary that has answered early has the receipts, committed or not.
        home = self._runtime.key_rules.home
        is_same = not vector or order.first == order.of(home).first
        if not (is_same and leq(vector, (await send()).payload.vector)):
            # Settle first, so that the removal replaces the receipts even at a replica
            # that has not received them.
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
        Return a batch of pub/sub messages whose subscribers will be able to read the
        writes of ``past`` and ``seen``.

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
        """Note the unsettled writes that a message names, before a client gets it."""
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
            early=seen,
            placement=Placement(ordered=True, site=self._runtime.key_rules.home),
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
