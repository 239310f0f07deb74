"""
Keeps a job that a worker has received from being put back and run a second time.

Each pop leaves a receipt, a stored record of the popped elements.  The primary undoes a
pop whose receipt stays, so that no job is lost with its reply (``redelivery.py``).  So
the worker's node must confirm the pop: it removes the receipt once it has sent the
reply.  It collects confirmations for 0.1 s, so that many share a commit.

That alone is not enough, because a confirmation can be slow.  Suppose that the primary
went by a timeout::

    worker at node 3    LPOP q    gets "a"
    node 3              needs 4 s to confirm the pop
    primary             finds the receipt after 1 s, and puts "a" back: it runs twice

A longer timeout would delay each job that is really lost, and could still be too short.
So the primary first asks node 3 (``AskReceipts``), and ``answer`` names the receipts
that the primary must leave alone.  The queue then stays empty.  A pop is protected

* from ``begin`` to ``end``, while its request is open.  The node does not know the
  receipt yet, so it claims all receipts that are younger than its oldest open request;
* from ``hold`` on, while the reply is being sent.  If that fails, the pop is undone;
* from ``confirm`` on, until the receipt is removed.

``StepRunner`` calls ``begin``, ``end`` and ``hold`` for each command that may pop.
``Node`` calls ``finish`` before an orderly stop.

The test is ``test_a_late_confirmation`` in ``resp/test_queues.py``.  All cases:
``docs/internals/protocol/queues.md``.

Rule: R43, pops.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import chain, count, islice
from typing import TypeAlias

from attrs import define
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.core.causality import VersionVector, join
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.messages.peer import AskReceipts, HeldReceipts
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer

CONFIRM_S = 0.1
"""How long confirmations are collected, so that many pops share one commit."""
FINISH_S = 1.0
"""How long a stopping node retries a refused confirmation.  A single try may take
longer, as with a slow disk."""
ORPHANS_MAX = 100_000
"""Limit for the receipts that wait for the return of a primary."""
_IN_TRANSIT_S = 0.5
"""A margin for clocks that run at different rates.  It is added when an age measured
here is compared with one measured at the primary."""
OnReplySent: TypeAlias = Callable[[bool], None]
"""Confirms a pop, or lets the primary undo it.  Call it once: with True if the reply
was sent."""


@define(eq=False, repr=False, slots=False)
class Confirmations:
    """Confirms pops, and tells the primary which pops may still be confirmed."""

    _log = Logger()

    _runtime: Runtime
    _replica: Replica
    _remove: Callable[[list[str], Callable[[], Payload]], Awaitable[object]]
    """Deletes receipts: ``ReceiptRemover.remove`` in ``steps/receipt_removal.py``."""

    def __attrs_post_init__(self) -> None:
        self._open_requests: dict[int, float] = {}
        """The start times of the unanswered requests that may pop."""
        self._numbers = count()
        # The receipts of each reply that is being sent.
        self._receipts_in_transit: dict[int, list[str]] = {}
        # The receipts whose replies were sent, and which are not removed yet.
        self._to_remove: dict[str, None] = {}
        self._orphans = LruCache[str, bool](ORPHANS_MAX, size=lambda *_: 1)
        """Receipts of answered pops that only a failed primary may have."""
        # Covers the pops to confirm.  The removal of a receipt comes after it, and so
        # also replaces a receipt that reaches the replica later.
        self.past = EMPTY_PAYLOAD
        self._timer = Timer(self._runtime.clock)
        self._lock = DeferredLock()
        self._stopped = False

    def begin(self, since: float | None = None) -> int:
        """
        Keep the primary from undoing pops from now on, or from ``since``; return the
        number to pass to ``end``.
        """
        number = next(self._numbers)
        self._open_requests[number] = self._runtime.now() if since is None else since
        return number

    def end(self, number: int) -> None:
        """Let the primary undo the pops since ``begin`` that were not confirmed."""
        del self._open_requests[number]

    def hold(self, receipts: list[str], past: Payload) -> OnReplySent:
        """Keep the primary from undoing pops while their reply is being sent."""
        self._receipts_in_transit[number := next(self._numbers)] = receipts

        def on_sent(sent: bool) -> None:
            del self._receipts_in_transit[number]
            if sent:
                self.confirm(receipts, past)
            else:
                for key in receipts:
                    self._orphans.pop(key)

        return on_sent

    def confirm(self, receipts: Iterable[str], past: Payload) -> None:
        """Record that a client gets popped elements; ``past`` covers the pop."""
        self._to_remove.update(dict.fromkeys(receipts))
        self.past = Payload(join(self.past.vector, past.vector), past.lamport)
        self._flush_soon()

    def come_after(self, settled: VersionVector) -> None:
        """
        Add writes that have become durable to ``past``.  The primary may have answered
        a pop before its commit, so the pop's own payload may not cover its receipt.
        """
        if self._to_remove or self._receipts_in_transit:
            self.past = Payload(join(self.past.vector, settled), self.past.lamport)

    def remember_orphans(self) -> None:
        """
        Remember the open receipts, because the next primary may lack them.  They are
        confirmed again when a primary asks about them.
        """
        for key in chain(self._to_remove, *self._receipts_in_transit.values()):
            self._orphans.put(key, True)

    def _flush_soon(self) -> None:
        if self._to_remove and not self._stopped:
            self._timer.start(CONFIRM_S, self._flush)

    def _flush(self) -> None:
        self._lock.run(lambda: ensureDeferred(self._remove_answered()))

    async def _remove_answered(self) -> None:
        """Remove the receipts of all pops that were answered so far."""
        with suppress(KVSError):
            for _ in range(0, len(self._to_remove), WRITES_MAX):
                if keys := list(islice(self._to_remove, WRITES_MAX)):
                    await self._remove(keys, lambda: self.past)
                for key in keys:
                    self._to_remove.pop(key, None)
        if not (self._to_remove or self._receipts_in_transit):
            self.past = EMPTY_PAYLOAD
        self._flush_soon()

    def register(self, answerers: Answerers) -> None:
        """Answer ``AskReceipts``."""
        answerers.add(AskReceipts, lambda _, request: self.answer(request))

    def answer(self, request: AskReceipts) -> HeldReceipts:
        """Return the receipts that this node has confirmed or may still confirm."""
        now = self._runtime.now()
        open_s = now - min(self._open_requests.values(), default=now) + _IN_TRANSIT_S
        ages = request.ages_s.items()
        known = set(self._to_remove).union(*self._receipts_in_transit.values())
        for key in request.ages_s:
            if key not in known and self._orphans.get(key):
                self.confirm([key], self.past)
                known.add(key)
            # Also keep a receipt whose confirmation is stored here: that confirmation
            # may reach the primary late.
            if any(one.is_seal for one in self._replica.antichains.durable(key)):
                known.add(key)
        return HeldReceipts([k for k, age in ages if k in known or age < open_s])

    async def finish(self) -> None:
        """Confirm the last pops before an orderly stop, or they would be undone."""
        if self._receipts_in_transit:
            # Wait: the process of another group (shard) is sending a reply for this
            # process.
            await deferLater(self._runtime.clock, CONFIRM_S)
        self.stop()
        until = self._runtime.now() + FINISH_S
        while self._to_remove and self._runtime.now() < until:
            # Shield the request from cancellation, or it would be sent elsewhere.
            flushed: Deferred[None] = Deferred()
            ensureDeferred(self._remove_answered()).chainDeferred(flushed)
            await flushed
            if self._to_remove:
                await deferLater(self._runtime.clock, CONFIRM_S)
        if self._to_remove:
            self._log.warn(
                "this stop is a node failure: no replica has taken the confirmation of "
                "{count} pops, so their elements will be handed out again",
                count=len(self._to_remove),
            )

    def stop(self) -> None:
        self._stopped = True
        self._timer.cancel()
