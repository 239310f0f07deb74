"""
The primary's queue of blocked Redis clients, those of all nodes (R44).

The primary keeps each blocking command that has found nothing, and runs it again right
after a command has written one of its keys.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import attrgetter

from msgspec.structs import replace

from twisted_kvs.core.messages.requests import Step, Ticket, Wait

from .replies import Shape, Shaped, pack_reply

STILL_WAITING = pack_reply(Shaped(Shape.WAITING, []))
SERVED_S = 10.0
"""Minimum seconds for which the primary remembers that it has served a blocked client,
so that a late resend of the command is not run as a new one."""
_JITTER_S = 0.02
"""Tolerance for network delay, in seconds: a client blocked in BLPOP or the like moves
ahead in the queue of waiters only if its resent command shows that it has waited this
much longer than recorded."""


class WouldBlock(Exception):
    """
    Raised by a blocking Redis command such as BLPOP that has found nothing, so that the
    primary queues it until one of ``keys`` is written.
    """

    def __init__(self, keys: list[str], words: list[bytes] | None = None) -> None:
        """
        Record the keys for whose next write a command such as BLPOP or XREAD must wait.

        :param words: the command's arguments from now on, if they change, as when XREAD
            replaces ``$`` by an id.
        """
        self.keys, self.words = keys, words


@dataclass(eq=False, slots=True)
class Waiter:
    """A blocked command at the primary."""

    ticket: Ticket
    step: Step
    keys: list[str]
    since: float
    until: float
    """The time at which the primary drops this blocked command, unless the client's
    node has renewed it by sending it again."""


class WaitingRoom:
    """The blocked commands of each key, the longest waiting first; in memory only."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiters: dict[Ticket, Waiter] = {}
        self._queues: dict[str, list[Waiter]] = {}
        self._outcomes: dict[Ticket, tuple[float, bytes]] = {}
        """For each blocked command that was served: until when the primary remembers
        that, and the answer that it gives if the command is sent again."""
        self.ready: dict[str, None] = {}
        """The keys that were written since their blocked commands have last run."""
        self.served: list[tuple[Ticket, bytes]] = []
        """The encoded replies of the waiting commands (BLPOP and the like) that the
        current write request has unblocked; they go to the clients when its writes are
        durable."""

    def __len__(self) -> int:
        return len(self._waiters)

    def enter(self, step: Step, blocked: WouldBlock) -> bytes:
        """
        Queue a command such as BLPOP that has found nothing, or extend its lease if it
        is queued already.  Return the encoded answer that tells the client's node to
        keep waiting.
        """
        wait, now = step.wait, self._now()
        assert wait is not None
        known = self._waiters.get(wait.ticket)
        if known and known.since < now - wait.waited_s + _JITTER_S:
            known.until = now + wait.lease_s
        else:
            # A try that was long on its way has made the command seem younger.
            self.leave(wait.ticket)
            [(name, words, database)] = step.commands
            commands = [(name, blocked.words or words, database)]
            step = replace(step, commands=commands, wait=replace(wait, again=True))
            keys = list(dict.fromkeys(blocked.keys))
            waiter = Waiter(
                wait.ticket, step, keys, now - wait.waited_s, now + wait.lease_s
            )
            self._waiters[wait.ticket] = waiter
            for key in keys:
                insort(
                    self._queues.setdefault(key, []), waiter, key=attrgetter("since")
                )
        return pack_reply(Shaped(Shape.WAITING, [*(blocked.words or ())]))

    def leave(self, ticket: Ticket) -> None:
        """Remove a blocked command from the wait queues of its keys, if it is there."""
        waiter = self._waiters.pop(ticket, None)
        if waiter is not None:
            for key in waiter.keys:
                self._queues[key].remove(waiter)
                if not self._queues[key]:
                    del self._queues[key]

    def written(self, keys: Iterable[str] | None) -> None:
        """
        Note that keys were written, so that the commands blocked on them run again;
        None means all keys.
        """
        queues = self._queues
        waited = queues if keys is None else filter(queues.__contains__, keys)
        self.ready.update(dict.fromkeys(waited))

    def defers(self, key: str, wait: Wait) -> bool:
        """
        Return whether a blocking pop must queue although its key has elements, because
        other blocked commands are ahead of it.  The key's queue is then served next.

        A key can have both elements and waiting commands while another node's push is
        not yet committed, or when a request had no time to serve them all.
        """
        known = self._waiters.get(wait.ticket)
        # The queued copy of a command runs only when it is that command's turn.
        has_turn = known is not None and known.step.wait is wait
        if has_turn or key not in self._queues or self._queues[key][0] is known:
            return False
        self.ready[key] = None
        return True

    def waiting_for(self, key: str) -> list[Waiter]:
        """
        Return the blocked commands of a key, in the order in which they are served.
        """
        return list(self._queues.get(key, ()))

    def serve(self, waiter: Waiter, outcome: bytes) -> None:
        """
        Dequeue a blocked command that has now run, and keep its outcome for delivery to
        its client.
        """
        self.leave(waiter.ticket)
        self._outcomes[waiter.ticket] = (
            max(waiter.until, self._now() + SERVED_S),
            outcome,
        )
        self.served.append((waiter.ticket, outcome))

    def outcome(self, ticket: Ticket) -> bytes | None:
        """
        Return the remembered answer for a command such as BLPOP that the client's node
        resends although the primary has already run it; None if it has not run.
        """
        return self._outcomes.get(ticket, (0, None))[1]

    def delivered(self, ticket: Ticket) -> None:
        """
        Drop the outcome of a blocked command once the client's node has received it; a
        late resend of the command still does not run.
        """
        self._outcomes[ticket] = self._now() + SERVED_S, STILL_WAITING

    def revoke(self, is_void: Callable[[Ticket], bool]) -> None:
        """
        Drop undelivered outcomes of blocked commands for which ``is_void`` holds, so
        that these commands run anew when their nodes resend them.
        """
        for ticket, (_, outcome) in list(self._outcomes.items()):
            if outcome is not STILL_WAITING and is_void(ticket):
                del self._outcomes[ticket]

    def expire(self, is_gone: Callable[[Ticket], bool]) -> None:
        """
        Drop the blocked commands that their clients' nodes have not resent in time, or
        whose node is gone.
        """
        now = self._now()
        for ticket, waiter in list(self._waiters.items()):
            if waiter.until < now or is_gone(ticket):
                self.leave(ticket)
        self._outcomes = {t: one for t, one in self._outcomes.items() if one[0] > now}
