"""
Wakes the readers of the change feed when keys that they follow change, and schedules
their reads.

A reader that has received everything waits here, and costs nothing meanwhile.  Changes
are collected for ``WAKE_S``.  Then the readers with a matching prefix are woken.  The
others skip the changes, so that they need not look through them later.

Woken readers take turns, so that many of them do not slow down a busy node.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.databases import ranges_of
from twisted_kvs.core.queries.feed import Feed
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.rows import head_of
from twisted_kvs.requests.local.listing_throttle import PageThrottle

WAKE_S = 0.005
"""Readers are woken at most this often."""
SHARE = 0.1
"""If readers take more than this share of the time, they are woken less often."""
PAUSE_MAX_S = 1.0
"""The longest pause between two wake-ups of feed readers: one reader's long listing
must not hold up the changes that others wait for."""
TURNS_S = 0.01
"""How long readers may keep the event loop before other requests are answered."""
KEYS_MAX = 10_000
"""If more keys change at once, all readers are woken, whatever their prefix."""


class FeedWaiters:
    """The readers that wait for changes, or for their turn to read a page."""

    _log = Logger()

    def __init__(
        self, clock: IReactorTime, replica: Replica, throttle: PageThrottle
    ) -> None:
        self._clock = clock
        self._replica = replica
        self._waiting: dict[Deferred[None], tuple[str | None, Feed | None]] = {}
        """The prefix and cursor of each waiting reader; prefix None: always wake it."""
        self._keys: set[str] | None = set()
        """The keys that have changed since readers were last woken; None: maybe any."""
        self._turns: deque[Deferred[None]] = deque()
        self._throttle = throttle
        self._due = False
        """Whether any waiting feed reader may have something to receive."""
        self._woken_at = self._took_s = 0.0
        """When feed readers were last woken, and how long the event loop has worked for
        them since."""
        self._working: Deferred[None] | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def wait(self, prefix: str, feed: Feed | None, limit_s: float) -> Deferred[None]:
        """
        Wait until a key with this prefix may have changed and it is this feed reader's
        turn, or until time is up.

        :param feed: the reader's cursor; None if another node reads its pages.
        """
        waiting: Deferred[None] = Deferred(self._forget)
        if feed is not None and not feed.is_live(self._replica.durable.vv):
            # Keys have changed while the reader was sent its last page.
            self._waiting[waiting] = None, feed
            self._due = True
            self._start()
        else:
            self._waiting[waiting] = prefix, feed
        return waiting.addTimeout(max(limit_s, 0), self._clock).addErrback(_time_is_up)

    def _forget(self, waiting: Deferred[None]) -> None:
        self._waiting.pop(waiting, None)

    def changed(self, keys: Iterable[str] | None) -> None:
        """Wake the readers of these keys soon; None: any key may have changed."""
        if not self._waiting:
            return
        if keys is None or self._keys is None:
            self._keys = None
        else:
            self._keys.update(map(head_of, keys))
            if len(self._keys) > KEYS_MAX:
                self._keys = None
        if self._keys != set():
            self._due = True
            self._start()

    def turn(self) -> Deferred[None]:
        """Wait until a feed reader may read and send its next page."""
        turn: Deferred[None] = Deferred()
        self._turns.append(turn)
        self._start()
        return turn

    def _start(self) -> None:
        if self._working is None:
            self._working = ensureDeferred(self._work()).addBoth(self._rest)

    def _rest(self, result: Failure | None) -> None:
        self._working = None
        if result is not None and not result.check(CancelledError):
            self._log.failure("internal error", failure=result)

    async def _work(self) -> None:
        clock = self._clock
        await deferLater(clock, 0)
        while self._due or self._turns:
            pause_s = min(max(WAKE_S, self._took_s / SHARE), PAUSE_MAX_S)
            rest_s = self._woken_at + pause_s - clock.seconds()
            if self._due and rest_s <= 0:
                self._wake()
            elif self._turns:
                await self._throttle.turn()
                self._give_turns()
            else:
                await deferLater(clock, rest_s)

    def _give_turns(self) -> None:
        began = self._clock.seconds()
        while self._turns and self._clock.seconds() < began + TURNS_S:
            turn = self._turns.popleft()
            if not turn.called:
                turn.callback(None)
        took_s = self._clock.seconds() - began
        self._took_s += took_s
        self._throttle.took(took_s)

    def _wake(self) -> None:
        self._woken_at, self._took_s, self._due = self._clock.seconds(), 0.0, False
        changed = None if self._keys is None else sorted(self._keys)
        self._keys = set()
        vv = self._replica.durable.vv
        wake = []
        for waiting, (prefix, feed) in self._waiting.items():
            prefixes = ranges_of(prefix or "") if feed is None else feed.prefixes
            if (
                changed is None
                or prefix is None
                or any(_has_prefix(changed, one) for one in prefixes)
            ):
                wake.append(waiting)
            elif feed is not None:
                feed.skip(vv)
        for waiting in wake:
            del self._waiting[waiting]
        self._turns.extend(wake)

    def stop(self) -> None:
        if self._working is not None:
            self._working.cancel()


def _time_is_up(failure: Failure) -> None:
    failure.trap(DeferredTimeoutError)


def _has_prefix(keys: list[str], prefix: str) -> bool:
    at = bisect_left(keys, prefix)
    return at < len(keys) and keys[at].startswith(prefix)
