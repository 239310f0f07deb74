"""
Confirms the pops of a connection when TCP has acknowledged their replies.

If a worker dies while its ``BLPOP`` is being answered, the job must not be lost.  So a
pop is undone if the connection ends before that acknowledgement, or if the client had
closed the connection before the reply.

Rule: R43, pops.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from msgspec import Struct
from twisted.internet.interfaces import IReactorTime

from twisted_kvs.runtime.timer import Timer

from .outbox import Outbox, reading_limit_s

POLL_S = 0.05
"""How often the send buffers are checked while they hold the reply to a pop."""
RESET_S = 0.3
"""
A closed socket answers data with a TCP reset within this time.  Only that reset tells a
client that is gone from one that has only stopped sending, and still reads.
"""


class _Delivery(Struct):
    """The unconfirmed pops of one reply."""

    outcome: object
    on_sent: Callable[[bool], None]
    end: int = 0
    """The offset after the reply in the socket's output.  Until the reply is written,
    it counts back from the end of the replies that are written with it."""
    not_before: float = 0.0
    """If the client's input had ended before the reply: the pops are not confirmed
    before this time, because a TCP reset may still come."""
    deadline: float = 0.0


class Deliveries:
    """The pops of one connection whose replies TCP has not acknowledged."""

    def __init__(self, outbox: Outbox, clock: IReactorTime) -> None:
        self._outbox, self._clock = outbox, clock
        self.unwritten: list[_Delivery] = []
        self._written: deque[_Delivery] = deque()
        self._timer = Timer(clock)
        self._on_delivered: Callable[[], None] | None = None
        self._has_probed = False

    def add(self, outcome: object, on_sent: Callable[[bool], None]) -> None:
        """Track a reply with pops; tell ``on_sent`` once whether it arrived."""
        self.unwritten.append(_Delivery(outcome, on_sent))

    def record_ends(self, outcomes: Sequence[object], sizes: Sequence[int]) -> None:
        """
        Record where each reply of a pipeline ends.

        If the connection breaks between them, only the pops of unsent replies are
        undone.
        """
        ends, end = {}, -sum(sizes)
        for outcome, size in zip(outcomes, sizes, strict=True):
            ends[id(outcome)] = end = end + size
        for delivery in self.unwritten:
            delivery.end = ends.get(id(delivery.outcome), 0)

    def probe(self, replies: bytes, then: Callable[[], None]) -> bytes:
        """
        Find out whether a client whose input has ended is gone: send only the first
        byte of the replies, and pause the outbox for ``RESET_S``.  Return the remaining
        bytes.  A connection is probed only once.

        A load balancer acknowledges the first write for a client that is gone, and
        resets the connection only at the second.

        :param then: called when the outbox sends again.
        """
        if self._has_probed:
            return replies
        outbox = self._outbox
        outbox.put(replies[:1])
        outbox.send()
        self._has_probed = True
        outbox.pause()

        def release() -> None:
            outbox.resume()
            then()

        self._clock.callLater(RESET_S, release)
        return replies[1:]

    def send(self, replies: bytes) -> None:
        """Send replies, and poll the socket until the replies to pops have arrived."""
        outbox, now = self._outbox, self._clock.seconds()
        not_before = now + RESET_S if outbox.closed_by_peer() else 0.0
        outbox.put(replies, counted=len(replies))
        outbox.send()
        written, unsent = outbox.socket.written, outbox.socket.undelivered_bytes()
        for delivery in self.unwritten:
            delivery.end += written
            delivery.not_before = not_before
            delivery.deadline = now + reading_limit_s(unsent)
        self._written += self.unwritten
        self.unwritten = []
        if not self._timer.is_set:
            self._poll()

    def confirm_sent(self) -> None:
        """Confirm the pops whose replies have arrived; the socket must be open."""
        if not self._written:
            return
        socket, now = self._outbox.socket, self._clock.seconds()
        sent = socket.written - socket.undelivered_bytes()
        while self._written:
            delivery = self._written[0]
            if delivery.end > sent or delivery.not_before:
                if socket.was_reset():
                    self.abandon()
                    return
                if delivery.end > sent or now < delivery.not_before:
                    return
            self._written.popleft().on_sent(True)

    def _poll(self) -> None:
        self.confirm_sent()
        if self._written:
            self._timer.start(POLL_S, self._poll)
        elif self._on_delivered is not None:
            self._on_delivered()

    def when_delivered(self, then: Callable[[], None]) -> None:
        """Call ``then`` as soon as no reply to a pop is on its way."""
        if self._written:
            self._on_delivered = then
        else:
            then()

    def is_overdue(self, now: float) -> bool:
        """Return whether the client takes too long to read the reply to a pop."""
        return bool(self._written) and now > self._written[0].deadline

    def abandon(self) -> None:
        """Let the primary undo the unconfirmed pops, because the connection is gone."""
        for delivery in (*self._written, *self.unwritten):
            delivery.on_sent(False)
        self._written, self.unwritten = deque(), []
        self._timer.cancel()
