"""
Confirms to the primary that clients have been sent the replies of their pops (``LPOP``
and the like).  The primary puts unconfirmed elements back (R43).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import count, islice
from typing import TypeAlias

from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import deferLater

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import join
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.peer import AskReceipts, HeldReceipts
from twisted_kvs.core.messages.requests import WRITES_MAX
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload

CONFIRM_S = 0.1
"""How long a node collects confirmations that pop replies were sent to clients, so that
the confirmations of many pops share one commit."""
FINISH_S = 1.0
"""How long a stopping node waits for the primary to record its last confirmations that
pop replies were sent to clients."""
_IN_TRANSIT_S = 0.5
"""A safety margin for different clock rates.  It is added when a node compares the age
of an unconfirmed pop, measured by the primary, with that of its own oldest unanswered
request, to decide whether it may still confirm the pop."""
Settle: TypeAlias = Callable[[bool], None]
"""Ends the hold of a pop; call it once, with whether its reply was sent."""


class Confirmations:
    """
    Confirms the pops whose replies this node has sent to clients, by deleting their
    receipts (the stored copies of the popped elements).  Also tells the primary which
    other pops may still be confirmed, and so must not be undone.
    """

    def __init__(
        self,
        runtime: Runtime,
        remove: Callable[[list[str], Payload], Awaitable[object]],
    ) -> None:
        """
        Set up the confirmation of pops (``LPOP`` and the like) whose replies were sent
        to clients; none is pending at first.

        :param remove: deletes receipts (the stored copies of popped elements) by their
            keys, after the writes that a causal payload covers.
        """
        self._runtime, self._remove = runtime, remove
        self._open: dict[int, float] = {}
        """The start time of each unanswered request that may pop elements.  The primary
        must not undo pops for this node that are younger than the oldest of these
        requests."""
        self._numbers = count()
        self._sending: dict[int, list[str]] = {}
        self._answered: dict[str, None] = {}
        self._past = EMPTY_PAYLOAD
        self._timer: IDelayedCall | None = None
        self._lock = DeferredLock()
        self._stopped = False

    def begin(self, since: float | None = None) -> int:
        """
        Register a client's request that may pop elements (``LPOP`` or the like); return
        a number to pass to ``end`` when it is over.

        Until then, the primary does not put back as undelivered any element that was
        popped for this node's clients from now on, or from the time ``since``.
        """
        number = next(self._numbers)
        self._open[number] = self._runtime.now() if since is None else since
        return number

    def end(self, number: int) -> None:
        """
        Note that a client's request which may have popped elements (``LPOP`` or the
        like) is over; ``number`` is from ``begin``.  The primary may then put back the
        elements whose delivery to the client is not confirmed.
        """
        del self._open[number]

    def hold(self, receipts: list[str], past: Payload) -> Settle:
        """
        Keep the primary from putting popped elements back as undelivered while the
        reply that has them is being sent to the client.

        :returns: a function to call once, with whether the reply was sent; if so, it
            confirms the delivery.
        """
        self._sending[number := next(self._numbers)] = receipts

        def settle(sent: bool) -> None:
            del self._sending[number]
            if sent:
                self.confirm(receipts, past)

        return settle

    def confirm(self, receipts: Iterable[str], past: Payload) -> None:
        """
        Confirm that the reply of a pop (``LPOP`` or the like) goes to its client:
        schedule the deletion of the copies of the elements that are stored for
        redelivery (receipts).  ``past`` is a causal payload that covers the pop.
        """
        self._answered.update(dict.fromkeys(receipts))
        self._past = Payload(join(self._past.vector, past.vector), past.lamport)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if (
            self._answered
            and not self._stopped
            and not (self._timer and self._timer.active())
        ):
            self._timer = self._runtime.clock.callLater(CONFIRM_S, self._flush)

    def _flush(self) -> None:
        self._lock.run(lambda: ensureDeferred(self._remove_answered()))

    async def _remove_answered(self) -> None:
        """
        Delete the receipts (stored copies of popped elements) of all pops whose replies
        were sent so far, which makes these pops final.
        """
        with suppress(KVSError):
            for _ in range(0, len(self._answered), WRITES_MAX):
                if keys := list(islice(self._answered, WRITES_MAX)):
                    await self._remove(keys, self._past)
                for key in keys:
                    self._answered.pop(key, None)
        if not self._answered:
            self._past = EMPTY_PAYLOAD
        self._flush_soon()

    def answer(self, asked: AskReceipts) -> HeldReceipts:
        """
        Tell the primary which of the pops that it asks about must not be undone: this
        node has sent their replies to clients, or may still do so.
        """
        now = self._runtime.now()
        open_s = now - min(self._open.values(), default=now) + _IN_TRANSIT_S
        ages = asked.ages_s.items()
        known = set(self._answered).union(*self._sending.values())
        return HeldReceipts([k for k, age in ages if k in known or age < open_s])

    async def finish(self) -> None:
        """
        Before an orderly stop, confirm to the primary the last pops whose replies were
        sent to clients; otherwise it would put their elements back.
        """
        if self._sending:
            # The process of another group is sending an answer for this one.
            await deferLater(self._runtime.clock, CONFIRM_S)
        self.stop()
        if self._answered:
            flushed: Deferred[None] = Deferred(lambda _: None)
            # Without the lock: there may be no time for two requests in a row.
            ensureDeferred(self._remove_answered()).addBoth(
                lambda _: None if flushed.called else flushed.callback(None)
            )
            with suppress(DeferredTimeoutError):
                await flushed.addTimeout(FINISH_S, self._runtime.clock)

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
