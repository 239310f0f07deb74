"""
Keeps a busy node from being taken for dead: commands share 30 ms of each reactor turn.

A turn is one iteration of the event loop, and a node reads its sockets only between
turns.  Let 40 clients each send an ``EVAL`` that takes 0.1 s at the primary.  If it ran
all commands that have arrived, it would answer no gossip, probe or health check for 4
s.  After 3 s its peers would believe it dead, and choose another primary while it still
writes.

A limit for each connection is not enough: each of these clients has sent only one
command.  So all work of commands shares one budget.  The first script uses it up, and
the other 39 wait.  The reactor polls its sockets between two scripts, so a peer waits
for about one script, not for all 40.  The budget interrupts nothing: a piece of work
that has begun runs to its end.

Invariant: once the budget of a turn is spent, no piece of work begins until the reactor
has polled its sockets.  Work that has to wait begins in the order of its arrival.

A node's budget for commands is ``Runtime.turn``.  Code that runs commands, such as
``RedisConnection``, ``WriteExecutor`` and ``LocalQueries``, asks it before each piece
of work: by ``wait_for_time``, or by ``has_time`` and ``enqueue``.

``test_one_script_a_turn`` in ``resp/test_busy_node.py`` plays the case.  See
``docs/internals/protocol/redis-commands.md``.

Rule: R60, the time budget of a turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

TURN_BUDGET_S = 0.03
"""Long enough for a pipeline of 500 commands, which should share one commit."""
PAUSE_FRACTION, PAUSE_MAX_S = 0.1, 0.01
"""After a reactor turn that took over twice its budget, commands pause for this
fraction of the turn's duration, up to the maximum.  The pause is for answers to peers:
each needs several turns, and none of these turns should wait for a Lua script."""
LAG_WINDOW_S = 2.0
"""Seconds for which a reactor turn that exceeded its budget counts as lag."""


class TurnBudget:
    """The budget of the current turn, and the work that waits for a later one."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock, self._now = clock, clock.seconds
        self._after_poll = getattr(clock, "call_after_poll", None)
        """The reactor's hook to call a function after its next poll, if it has one.  It
        saves a timer in each turn; see ``service/reactor_patches.py``."""
        self._began_at: float | None = None
        """When the first work of this turn began; None if the budget is unused.  While
        it is set, a call of ``_polled``, ``_end_turn`` or ``_resume`` is pending."""
        self._queue: deque[Callable[[], object]] = deque()
        self._enqueued_on_hold: list[Callable[[], object]] | None = None
        """The work that was enqueued since ``hold``; None if work may begin."""
        self._lag_s = self._lag_until = 0.0

    @property
    def lag_s(self) -> float:
        """
        The event loop lag: how long clients' commands have lately kept messages
        waiting; 0 if all turns kept their budget.
        """
        return self._lag_s if self._now() < self._lag_until else 0.0

    def has_time(self) -> bool:
        """Return whether a piece of work may begin now; if not, call ``enqueue``."""
        if self._enqueued_on_hold is not None:
            return False
        if self._began_at is not None:
            return self._now() - self._began_at <= TURN_BUDGET_S
        self._began_at = self._now()
        if self._after_poll is None:
            self._clock.callLater(0, self._end_turn)
        else:
            self._after_poll(self._polled)
        return True

    def enqueue(self, work: Callable[[], object]) -> None:
        """
        Call a function in a later turn; only after ``has_time`` has returned False.
        """
        (
            self._queue if self._enqueued_on_hold is None else self._enqueued_on_hold
        ).append(work)

    def hold(self) -> None:
        """
        Let no work begin until ``release``; work enqueued meanwhile then runs first.

        ``KeepAlive`` holds the budget while it tells the peers that a long command is
        about to block this node.
        """
        self._enqueued_on_hold = []

    def release(self) -> None:
        """Let work begin again after ``hold``."""
        self._queue.extendleft(reversed(self._enqueued_on_hold or ()))
        self._enqueued_on_hold = None
        if self._began_at is None:
            self._resume()

    def next_turn(self) -> Deferred[None]:
        """
        Return a cancellable Deferred that fires in a later reactor turn; use only after
        ``has_time`` has returned False.
        """
        turn: Deferred[None] = Deferred()
        self.enqueue(lambda: turn.callback(None))
        return turn

    async def wait_for_time(self) -> None:
        """
        Wait for a later turn if the budget is spent; call before each piece of work.
        """
        if not self.has_time():
            await self.next_turn()

    def piece(self) -> Callable[[], bool]:
        """
        Begin a piece of work, such as a batch of commands; return a function that says
        whether it is still within its time budget.

        The piece gets a full budget, however late in the turn it begins.  Otherwise a
        pipeline would need several commits just because other work came before it.
        """
        now, until = self._now, self._now() + TURN_BUDGET_S
        return lambda: now() <= until

    def clear(self) -> None:
        """Drop the work that waits for a later reactor turn."""
        self._queue.clear()
        self._enqueued_on_hold = None

    def _polled(self) -> None:
        assert self._began_at is not None
        if self._queue or self._now() - self._began_at > TURN_BUDGET_S:
            self._clock.callLater(0, self._end_turn)
        else:
            self._began_at = None

    def _end_turn(self) -> None:
        """
        Renew the budget at once if it is not spent and no work waits.  Otherwise record
        any lag, and let ``_resume`` renew it after the reactor's next poll.
        """
        assert self._began_at is not None
        took_s = self._now() - self._began_at
        if took_s <= TURN_BUDGET_S and not self._queue:
            self._began_at = None
            return
        # A much shorter turn does not prolong the recorded peak, so that it can expire.
        if took_s > max(TURN_BUDGET_S, self.lag_s / 2):
            self._lag_s = max(took_s, self.lag_s)
            self._lag_until = self._now() + LAG_WINDOW_S
        # Resume by a second timer: the reactor polls its sockets before it runs a timer
        # that another timer has set.
        pause_s = PAUSE_FRACTION * took_s if took_s > 2 * TURN_BUDGET_S else 0
        self._clock.callLater(min(pause_s, PAUSE_MAX_S), self._resume)

    def _resume(self) -> None:
        self._began_at = None
        while self._queue and self.has_time():
            self._queue.popleft()()
