"""
Gives each new job to the client that has waited longest, at whichever node it waits.

Eight workers send ``BLPOP q 0``, one after the other, to four nodes.  Then a producer
sends ``RPUSH q j0 ... j7``.  In Redis the first worker gets ``j0`` at once, and the
producer's next ``LLEN q`` is 0.  If each node polled the primary for its own workers,
the jobs would lie in the list until the next poll, and ``j0`` would go to the worker
whose node asks first.  It is not enough to wake the workers so that they try again:
that takes a second commit, and another client could take the job in between.

So the primary keeps each blocking command that has found nothing in its
``WaitingRoom``, in a queue for each key.  Right after the ``RPUSH``, and in the same
commit, it runs the queued commands itself: worker 0 gets ``j0``, worker 1 gets ``j1``,
and so on.

The queues are only in memory.  So the client's node sends the command again about once
a second, with a ticket that identifies it, and with the time that the client has
waited.  From these retries a new primary builds the same queue.  A command whose
retries stop is dropped.  A retry of a finished command gets the kept outcome, and does
not pop again.

A command raises ``WouldBlock``, and ``steps.py`` then calls ``enter``.  It calls
``written`` after each write, and ``serve`` for each woken command that has run.
``requests/queues/blocked_pops.py`` owns the room, and sends the outcomes
(``take_served``) to the clients' nodes.

The cases are ``test_order`` and ``test_a_failover`` in ``resp/test_queues.py``.
All cases: ``docs/internals/protocol/queues.md``.

Rule: R44, blocked clients.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import attrgetter

from msgspec.structs import replace

from twisted_kvs.commands.replies import Shape, Shaped, pack_reply
from twisted_kvs.core.messages.requests import Step, Ticket, Wait

STILL_WAITING = pack_reply(Shaped(Shape.WAITING, []))
SERVED_S = 10.0
"""For at least this long after a blocked command has finished, a late retry of it does
not run as a new command."""
_JITTER_S = 0.02
"""A blocked command moves up in its queue only if a retry shows that it is older by
this much.  That is more than the jitter of the network."""


class WouldBlock(Exception):
    """A blocking command has found nothing, and waits for a write of ``keys``."""

    def __init__(
        self,
        keys: list[str],
        words: list[bytes] | None = None,
        *,
        group: bytes | None = None,
    ) -> None:
        """
        :param words: the arguments from now on, if they change, as ``$`` of XREAD does.
        :param group: the consumer group, if the command is XREADGROUP.  That command
            keeps its writes even if it blocks.
        """
        self.keys, self.words, self.group = keys, words, group


@dataclass(eq=False, slots=True)
class Waiter:
    """A blocked command at the primary."""

    ticket: Ticket
    step: Step
    keys: list[str]
    since: float
    until: float
    """
    The end of the command's lease: it is dropped then, unless the client's node has
    sent it again.
    """
    group: bytes | None


class WaitingRoom:
    """The blocked commands of each key, the longest waiting first; in memory only."""

    def __init__(
        self, now: Callable[[], float], ask_majority: Callable[[], bool]
    ) -> None:
        """
        :param ask_majority: starts a request that a majority must confirm; returns
            False if there is no majority.
        """
        self._now, self._ask_majority = now, ask_majority
        self._waiters: dict[Ticket, Waiter] = {}
        self._queues: dict[str, list[Waiter]] = {}
        self._outcomes: dict[Ticket, tuple[float, bytes]] = {}
        """For each finished command: until when a retry is answered, and the answer."""
        self.ready: dict[str, None] = {}
        """The keys that were written since their blocked commands have last run."""
        self.parked: dict[str, None] = {}
        """The ready keys whose next command uses a key of ``KVS_MAJORITY_KEYS``.  They
        wait for a request that a majority of the members has confirmed."""
        self.served: list[tuple[Ticket, bytes]] = []
        """The outcomes to send to clients when the current request is durable."""
        self._waking_key = ""

    def __len__(self) -> int:
        return len(self._waiters)

    def enter(self, step: Step, blocked: WouldBlock) -> None:
        """Queue a blocked command, or extend its lease."""
        wait, now = step.wait, self._now()
        assert wait is not None
        queued = self._waiters.get(wait.ticket)
        if queued and queued.since < now - wait.waited_s + _JITTER_S:
            queued.until = now + wait.lease_s
        else:
            # The command is new, or a delayed request has made the command seem
            # younger.
            self.leave(wait.ticket)
            [(name, words, database)] = step.commands
            commands = [(name, blocked.words or words, database)]
            step = replace(step, commands=commands, wait=replace(wait, again=True))
            keys = list(dict.fromkeys(blocked.keys))
            since, until = now - wait.waited_s, now + wait.lease_s
            waiter = Waiter(wait.ticket, step, keys, since, until, blocked.group)
            self._waiters[wait.ticket] = waiter
            for key in keys:
                queue = self._queues.setdefault(key, [])
                insort(queue, waiter, key=attrgetter("since"))

    def leave(self, ticket: Ticket) -> None:
        """Take a command out of the queues, if it is there."""
        waiter = self._waiters.pop(ticket, None)
        if waiter is not None:
            for key in waiter.keys:
                self._queues[key].remove(waiter)
                if not self._queues[key]:
                    del self._queues[key]

    def written(self, keys: Iterable[str] | None) -> None:
        """
        Note that keys were written, so that their blocked commands run; None: all keys.
        """
        queues = self._queues
        awaited_keys = queues if keys is None else filter(queues.__contains__, keys)
        self.ready.update(dict.fromkeys(awaited_keys))

    def defers(self, key: str, wait: Wait) -> bool:
        """
        Return whether a command must queue although its key has elements, because other
        commands are ahead of it.  The key's queued commands then run next.

        That happens while another node's push is not yet committed, and when a request
        had no time to run all queued commands.
        """
        queued = self._waiters.get(wait.ticket)
        is_woken = self.woken_by(wait) is not None
        if is_woken or key not in self._queues or self._queues[key][0] is queued:
            return False
        self.ready[key] = None
        return True

    def park(self, key: str) -> bool:
        """
        Keep a key for the next request that a majority confirms; return False if there
        is no majority.
        """
        if has_majority := self._ask_majority():
            self.parked[key] = None
        return has_majority

    def unpark(self) -> None:
        self.ready, self.parked = self.parked | self.ready, {}

    def pop_ready_key(self) -> str:
        """Return the key that was written first; its blocked commands run next."""
        self._waking_key = key = next(iter(self.ready))
        del self.ready[key]
        return key

    def woken_by(self, wait: Wait) -> str | None:
        """
        Return the key whose write has woken a blocked command; None if the command runs
        because the client's node has sent it.
        """
        queued = self._waiters.get(wait.ticket)
        # The queued copy of a command runs only when a write has woken it.
        return self._waking_key if queued and queued.step.wait is wait else None

    def is_awaited(self, key: str) -> bool:
        return key in self._queues

    def waiting_for(self, key: str) -> list[Waiter]:
        """
        Return the blocked commands of a key, in the order in which they run.
        """
        return list(self._queues.get(key, ()))

    def serve(self, waiter: Waiter, outcome: bytes) -> None:
        """
        End the wait of a command that has run, and keep its outcome for its client.
        """
        self.leave(waiter.ticket)
        until = max(waiter.until, self._now() + SERVED_S)
        self._outcomes[waiter.ticket] = until, outcome
        self.served.append((waiter.ticket, outcome))

    def take_served(self) -> dict[Ticket, bytes]:
        """Return the outcomes of the current request, and forget them."""
        served, self.served = dict(self.served), []
        return served

    def outcome(self, ticket: Ticket) -> bytes | None:
        """Return the answer to a retry of a finished command; otherwise None."""
        return self._outcomes.get(ticket, (0, None))[1]

    def delivered(self, ticket: Ticket) -> None:
        """
        Free an outcome that the client's node has got; a late retry still does not run.
        """
        self._outcomes[ticket] = self._now() + SERVED_S, STILL_WAITING

    def revoke(self, is_void: Callable[[Ticket], bool]) -> None:
        """
        Drop undelivered outcomes, so that the next retries run these commands anew.
        """
        for ticket, (_, outcome) in list(self._outcomes.items()):
            if outcome is not STILL_WAITING and is_void(ticket):
                del self._outcomes[ticket]

    def expire(self, is_gone: Callable[[Ticket], bool]) -> None:
        """Drop the commands that were not renewed in time, or whose node is gone."""
        now = self._now()
        for ticket, waiter in list(self._waiters.items()):
            if waiter.until < now or is_gone(ticket):
                self.leave(ticket)
        self._outcomes = {t: one for t, one in self._outcomes.items() if one[0] > now}
