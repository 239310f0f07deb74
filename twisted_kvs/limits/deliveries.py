"""
Confirms the pops of a connection when their replies have left this machine (R43).

A pop is undone if the connection ends while its reply is still in a send buffer, or if
the client had closed the connection before the reply.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from msgspec import Struct
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from .outbox import Outbox, reading_limit_s

POLL_S = 0.05
"""How often a connection checks whether the reply to a Redis pop command has left its
send buffers, after which the pop is confirmed."""
RESET_S = 0.3
"""How long to wait for a TCP reset after replying to a pop, if the client has ended its
input.  A closed socket answers data with a reset within this time; nothing else
distinguishes it from a half-closed one that still reads."""


class _Delivery(Struct):
    """
    A reply with popped elements that may not have left this machine yet; the pops are
    undone if it never does.
    """

    outcome: object
    settle: Callable[[bool], None]
    end: int = 0
    """The byte offset in the socket's output at which the reply to a Redis pop command
    ends; the pop becomes final when the socket has sent that much.  Until the reply is
    written, the offset counts back from the end of the replies that are written with
    it."""
    not_before: float = 0.0
    """The time before which a Redis pop does not become final, because its client had
    closed its sending side before the reply, and a TCP reset may still show that the
    client is gone; else 0."""
    deadline: float = 0.0


class Deliveries:
    """
    Tracks one connection's replies to Redis pop commands until they have left this
    machine, so that the pops are undone if the connection breaks before.
    """

    def __init__(self, outbox: Outbox, clock: IReactorTime) -> None:
        self._outbox, self._clock = outbox, clock
        self.unwritten: list[_Delivery] = []
        self._written: deque[_Delivery] = deque()
        self._timer: IDelayedCall | None = None
        self._then: Callable[[], None] | None = None

    def add(self, outcome: object, settle: Callable[[bool], None]) -> None:
        """
        Track the reply to a Redis pop command, so that the pop can be undone if the
        reply is never transmitted.  ``settle`` is called once, with whether the reply
        has left this machine.
        """
        self.unwritten.append(_Delivery(outcome, settle))

    def place(self, outcomes: Sequence[object], sizes: Sequence[int]) -> None:
        """
        Record where each reply to a pop command ends among the replies of a Redis
        pipeline.

        The connection may break between them; then only the pops whose replies were not
        transmitted are undone.
        """
        ends, end = {}, -sum(sizes)
        for outcome, size in zip(outcomes, sizes, strict=True):
            ends[id(outcome)] = end = end + size
        for one in self.unwritten:
            one.end = ends.get(id(one.outcome), 0)

    def send(self, replies: bytes) -> None:
        """
        Send encoded replies to a client, and poll the socket until those to pop
        commands have left this machine; only then are the pops final.
        """
        outbox, now = self._outbox, self._clock.seconds()
        not_before = now + RESET_S if outbox.closed_by_peer() else 0.0
        outbox.put(replies, counted=len(replies))
        outbox.send()
        written, unsent = outbox.socket.written, outbox.socket.unsent_bytes()
        for one in self.unwritten:
            one.end += written
            one.not_before, one.deadline = not_before, now + reading_limit_s(unsent)
        self._written += self.unwritten
        self.unwritten = []
        if self._timer is None:
            self._poll()

    def confirm_sent(self) -> None:
        """
        Make the Redis pops final whose replies have left this machine, so that a broken
        connection no longer undoes them; the socket must still be open.
        """
        if not self._written:
            return
        socket, now = self._outbox.socket, self._clock.seconds()
        sent = socket.written - socket.unsent_bytes()
        while self._written:
            one = self._written[0]
            if one.end > sent or one.not_before:
                if socket.was_reset():
                    self.abandon()
                    return
                if one.end > sent or now < one.not_before:
                    return
            self._written.popleft().settle(True)

    def _poll(self) -> None:
        self._timer = None
        self.confirm_sent()
        if self._written:
            self._timer = self._clock.callLater(POLL_S, self._poll)
        elif self._then is not None:
            self._then()

    def when_settled(self, then: Callable[[], None]) -> None:
        """
        Call ``then`` as soon as no reply to a Redis pop command waits for confirmation
        that it has left this machine.
        """
        if self._written:
            self._then = then
        else:
            then()

    def is_overdue(self, now: float) -> bool:
        """
        Return whether the reply to a Redis pop command is still unsent after its time
        limit, because the client reads too slowly.
        """
        return bool(self._written) and now > self._written[0].deadline

    def abandon(self) -> None:
        """
        Let the primary put back the elements of Redis pops whose replies may not have
        reached the client, because the connection is gone.
        """
        for one in (*self._written, *self.unwritten):
            one.settle(False)
        self._written, self.unwritten = deque(), []
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
