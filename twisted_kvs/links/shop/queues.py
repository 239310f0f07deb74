"""
Moves each element of a list to another cluster once, although requests get lost.

With ``--send orders``, a shop is the source of the list, and head office its target.
The shop runs ``LPUSH orders a``, and sends ``a``.  No answer comes.  If the shop has
popped ``a``, the order may be lost.  If it keeps ``a`` and sends it again, the first
request may only have been slow, and head office books the order twice.

So elements move in batches.  Each batch has an id, and names its parent, the batch
before it.  Both ends store their last batch (``ends/queues.py`` shows the records)::

    Offer to the source    it notes batch 1 = [a], and keeps a in its list
    Accept to the target   the request hangs in the network
    Offer, Accept again    the target pushes a and stores "last: 1", atomically
    Offer, "target has 1"  only then does the source remove a
    the first Accept       its parent is not the target's last batch: it adds nothing

Invariant: the target accepts a batch only after its parent, and the source offers a
batch only after the target's last batch.  If the two ends cannot agree on a last batch,
one has lost writes, as in a restore.  The queue then holds: ``run`` raises
``WritesMissing`` until an operator chooses to go on.

An id is not enough if the target has several nodes, because the only node with the
batch may be dead, or still be writing it to a stalled disk.  So a repeated batch waits
up to ``AWAY_S`` for such members.  If one takes longer, the batch can arrive twice.

``Link`` (``link.py``) makes a ``Queue`` for each ``--send`` and ``--receive``, at the
shop's primary, and calls ``run`` again after each error.  This module does no I/O.

The cases are ``test_a_late_batch`` and ``test_a_failover_of_the_target`` in
``links/test_queues.py``.  See ``docs/reference/links.md#queues``.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field

from twisted_kvs.core.errors import (
    BadRequest,
    CapReached,
    KVSError,
    NotServing,
    PeerError,
    StorageFull,
    TooLarge,
    Unanswered,
    WritesMissing,
)
from twisted_kvs.links.calls.ends import Closed, Feed
from twisted_kvs.links.calls.queues import (
    ELEMENTS_MAX,
    Accept,
    Batch,
    Confirm,
    LastReceived,
    Offer,
    Offered,
    WouldAccept,
)
from twisted_kvs.links.calls.reports import Choice, Hold

from .transfer import FRESH_S, Transfer, retry_after_s

AWAY_S = 30.0
"""How long a batch that may have arrived waits for a member of the target that is away.
Then the batch is sent again, and arrives twice if only that member has it."""
LOST_ANSWERS_MAX = 8
"""After so many tries without an answer, that wait begins without a refusal.  A web
server before head office may replace each refusal by a page of its own."""
IDLE_S = 300.0
"""An idle queue compares its two ends this often, to notice a restore."""
ASK_FIRST_S, ASK_MAX_S = 0.5, {"receive": 2.0, "send": 30.0}
"""A queue asks its target whether a refused element would be accepted.  The pause
doubles up to a limit; a ``--send`` queue asks over the line."""
RESEND_MIN_S = 5.0
_REFUSALS = BadRequest, TooLarge, CapReached, StorageFull
_MAY_HAVE_ARRIVED = PeerError, Closed, Unanswered


@dataclass
class _Wait:
    """
    The wait of a repeated batch for a member of the target.

    It begins when the target misses a member, so that a cut of the line does not use it
    up.  Lost answers do not prolong it, or it would never end on a bad line.  But if a
    try after its end may have arrived, the batch needs a new wait.
    """

    number: int = 0
    """The number of the batch."""
    until: float = math.inf
    lost_answers: int = 0

    def note(self, error: KVSError, now: float) -> None:
        """Note how a try has failed that needed all members."""
        self.lost_answers += isinstance(error, _MAY_HAVE_ARRIVED)
        if isinstance(error, NotServing) or self.lost_answers >= LOST_ANSWERS_MAX:
            self.until = min(self.until, now + AWAY_S)


@dataclass
class _Refusal:
    """The oldest element, which the target has refused."""

    batch_id: str
    size: int
    resend_at: float
    """Before this time the element is sent again only if it fits below the cap."""
    ask_at: float
    pause_s: float = ASK_FIRST_S
    was_asked_early: bool = False
    """Whether the last question has come before ``resend_at``."""


@dataclass(eq=False)
class Queue(Transfer):
    """
    Carries out ``--send`` or ``--receive``.

    If the target refuses an element, the queue waits.  It sends only the element's size
    to ask whether the target would take it: to send 300 kB every few seconds would cost
    gigabytes a day.

    A renamed queue is a new rule with the same source.  The last batch of its former
    rule may have arrived, or a restore may have brought delivered elements back.  So
    each run first compares the ends of the former rule.  If they differ, the new rule
    holds.
    """

    former: dict[Queue, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    """The dropped queues with the same source, each with a function that forgets it."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._hold = Hold("")
        self._former_wait = _Wait()
        self._wait, self._offered_at = _Wait(), 0.0
        self._count_max = ELEMENTS_MAX
        self._refusal: _Refusal | None = None
        self._retried: _Refusal | None = None
        """The refusal after which an element was last sent again."""

    async def run(self, choices: Mapping[str, Choice]) -> None:
        if self._refusal:  # The target may have restarted with other limits.
            self._refusal.resend_at = self._refusal.ask_at = self.world.now()
        with closing(await self._follow()) as feed:
            received = await self.target.ask(LastReceived(self.rule))
            await self._settle_former(received, choices)
            overrides = None
            while True:
                while await feed.next(0):
                    pass  # Drain the feed: the offer sees these changes anyway.
                offered = await self._offer(received, overrides)
                overrides = None
                if offered.conflict:
                    before = received
                    received = await self.target.ask(LastReceived(self.rule))
                    if received == before:  # Otherwise a second link was faster.
                        overrides = self._resolve_conflict(
                            offered.conflict, received, choices
                        )
                elif offered.batch is None:
                    self._advance(is_done=True)
                    if await self._wait_for_push(feed, self.world.now() + IDLE_S):
                        self._note_work()
                    else:
                        received = await self.target.ask(LastReceived(self.rule))
                elif self._refusal:
                    await self._wait_for_target(self._refusal, feed)
                else:
                    try:
                        received = await self._deliver(offered.batch, offered)
                    except _REFUSALS as error:
                        self._note_refusal(offered.batch, offered.elements, error)

    async def settle(self, *, needs_all: bool) -> tuple[Batch, list[Batch]] | None:
        """
        End a dropped queue, so that each element is at one end only.

        :param needs_all: whether to fail if a member that is away may have a batch.
        :return: the last batches of the source and the target, if they differ.
        """
        for asks_all in False, True:
            received = await self.target.ask(LastReceived(self.rule, asks_all))
            left = await self.source.ask(Confirm(self.rule, received))
            if not (needs_all and left.is_repeat):
                break
        return (left.conflict, received) if left.conflict else None

    async def _settle_former(
        self, received: list[Batch], choices: Mapping[str, Choice]
    ) -> None:
        now = self.world.now()
        for queue, forget in [*self.former.items()]:
            try:
                conflict = await queue.settle(needs_all=now < self._former_wait.until)
            except KVSError as error:
                self._former_wait.note(error, now)
                raise
            if conflict:
                await self._offer(received, None)  # The hold counts the list.
                self._resolve_conflict(*conflict, choices)
                await forget()
                self.former.pop(queue, None)
        self._former_wait = _Wait()

    async def _offer(self, received: list[Batch], overrides: str | None) -> Offered:
        refused = self._refusal.batch_id if self._refusal else ""
        self._offered_at = self.world.now()
        offered = await self.source.ask(
            Offer(
                self.rule,
                received,
                self.world.new_id(),
                self._count_max,
                overrides,
                self.terms.batch_bytes,
                refused,
            )
        )
        self.waiting = offered.waiting
        if offered.batch is None or offered.batch.id != refused:
            self._refusal, self.stuck_reason = None, ""
        return offered

    async def _deliver(self, batch: Batch, offered: Offered) -> list[Batch]:
        now, wait = self.world.now(), self._wait
        if wait.number != batch.number:
            wait = self._wait = _Wait(batch.number)
        needs_all = offered.is_repeat and now < wait.until
        try:
            received = await self.target.ask(
                Accept(self.rule, batch, offered.elements, needs_all, self.added_by)
            )
        except KVSError as error:
            if needs_all:
                wait.note(error, now)
            elif isinstance(error, _MAY_HAVE_ARRIVED):
                self._wait = _Wait()
            raise
        self._wait = _Wait()
        self._count_max = min(2 * self._count_max, ELEMENTS_MAX)
        is_fresh = self.world.now() - self._offered_at < FRESH_S
        self._advance(is_done=is_fresh and offered.waiting <= len(offered.elements))
        self._note_work()  # The next offer may take long.
        return received

    async def _wait_for_push(self, feed: Feed, until: float) -> bool:
        """Return True when the list has changed, or False when the time has come."""
        while page := await feed.next(max(until - self.world.now(), 0)):
            if page.changes or page.reset:
                return True
        return False

    def _note_refusal(
        self, batch: Batch, elements: list[bytes], error: KVSError
    ) -> None:
        self._count_max = 1  # Move singly, up to the refused element.
        if len(elements) > 1:
            return
        size, now, retried = len(elements[0]), self.world.now(), self._retried
        resend_at = now + max(retry_after_s(size), RESEND_MIN_S)
        # The target may have said that the element fits, and then refused it.
        if retried and retried.batch_id != batch.id:
            retried = None
        if retried and retried.was_asked_early:
            self._refusal = _Refusal(batch.id, size, resend_at, ask_at=resend_at)
        else:
            resend_at = resend_at if retried else now
            self._refusal = _Refusal(batch.id, size, resend_at, now + ASK_FIRST_S)
        self._advance(is_done=False)
        self.stuck_reason = (
            f"{self.target_role} refuses the next element: {error}; change that, or "
            f"remove the element at {self.source_role} with RPOP"
        )

    async def _wait_for_target(self, refusal: _Refusal, feed: Feed) -> None:
        """Return when the list has changed, or the refused element may be sent."""
        self._advance(is_done=False)
        while not await self._wait_for_push(feed, refusal.ask_at):
            if await self._would_accept(refusal):
                break
        else:
            # A list that changes all the time must not keep the element waiting.
            is_due = self.world.now() >= refusal.ask_at
            if not (is_due and await self._would_accept(refusal)):
                return
        self._refusal, self._retried = None, refusal

    async def _would_accept(self, refusal: _Refusal) -> bool:
        refusal.pause_s = min(2 * refusal.pause_s, ASK_MAX_S[self.rule.kind])
        refusal.ask_at = self.world.now() + refusal.pause_s
        refusal.was_asked_early = self.world.now() < refusal.resend_at
        call = WouldAccept(self.rule, refusal.size, needs_room=refusal.was_asked_early)
        try:
            await self.target.ask(call)
        except _REFUSALS:
            return False
        return True

    def _resolve_conflict(
        self, sent: Batch, received: list[Batch], choices: Mapping[str, Choice]
    ) -> str:
        """
        Return the conflict's id if an operator has chosen to go on; else raise
        ``WritesMissing``.
        """
        surplus = max((one.total for one in received), default=0) - sent.total
        repeats = 0 if surplus < 0 else min(surplus or self.waiting, self.waiting)
        # A backup from before the first batch replaces the list, but has no record.
        # A choice that was counted for the list before it must not be valid then.
        oldest = [one.hex() for one in sent.digests] if repeats else []
        self._set_hold_id([f"sent {sent.id}", *(one.id for one in received), *oldest])
        if self.hold_id in choices:
            self.set_resuming(True)
            return sent.id
        self.ask_for_count()  # It costs a queue nothing.
        lost = sent.lost_after(sent.total + surplus)
        self._hold = Hold(self.hold_id, repeats=repeats, lost=lost)
        role = self.target_role if surplus < 0 else self.source_role
        raise WritesMissing(
            f"{self.source_role} has sent {sent.total} element{'s' * (sent.total != 1)}"
            f", and {self.target_role} has got {sent.total + surplus}"
            f"{'' if surplus else ' others'}: {role} was restored or replaced, or one "
            "of its nodes is away"
        )

    async def _assess(self) -> Hold:
        return self._hold
