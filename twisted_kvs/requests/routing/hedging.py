"""
Hedged reads: sends a read to one replica, and also to the next one if the first fails
or is slow.

After Dean and Barroso, "The tail at scale", 2013.

Rule: R13, proxy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Overloaded, PeerError, PeerUnreachable
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer

_T = TypeVar("_T")
ALL_OVERLOADED = "all replicas are overloaded; try again later"


class HedgedRead(Generic[_T]):
    """One read, sent to several replicas if needed; the first answer counts."""

    def __init__(
        self,
        runtime: Runtime,
        ask: Callable[[Name, float], Awaitable[_T | Refused]],
        *,
        targets: Sequence[Name],
        delay_s: Callable[[Name], float],
        within_s: float,
    ) -> None:
        """
        Prepare a hedged read; nothing is sent before ``answer``.

        :param ask: sends the read to one replica, with a time limit in seconds; raises
            ``PeerError`` if the replica does not answer.
        :param delay_s: returns what the distance of a replica adds to time limits.
        :param within_s: the time limit for all tries together.
        """
        self._runtime = runtime
        self._ask = ask
        self._delay_s = delay_s
        # Add time for a near replica to fetch the client's writes from a far replica.
        self._fetch_s = max(map(delay_s, targets), default=0.0)
        self._targets = iter(targets)
        self._until = runtime.now() + within_s
        self._result: Deferred[_T | None] = Deferred()
        self._running = 0
        self._reached_count = self._overloaded_count = 0
        self._timer = Timer(runtime.clock)

    async def answer(self) -> _T | None:
        """
        Ask replicas until one answers, all have been asked, or time is up.

        :returns: None if no replica has answered.
        :raises Overloaded: if all replicas refused because of overload.
        """
        self._next()
        try:
            answer = await self._result
        finally:
            # Other requests under way are left to end by themselves: HTTP/1.1 can
            # cancel a request only by closing its connection, which is expensive with
            # high latency.
            self._timer.cancel()
        if answer is None and 0 < self._overloaded_count == self._reached_count:
            raise Overloaded(ALL_OVERLOADED)
        return answer

    def _next(self) -> None:
        if self._result.called:
            return
        self._timer.cancel()
        runtime, settings = self._runtime, self._runtime.settings
        left_s = self._until - runtime.now()
        name = next((n for n in self._targets if self._delay_s(n) < left_s), None)
        if name is not None:
            delay_s = self._delay_s(name)
            hedge_s = settings.read_hedge_s + delay_s
            self._timer.start(hedge_s, self._next)
            try_s = settings.read_try_s + delay_s + self._fetch_s
            trying = self._try(name, min(try_s, left_s))
            ensureDeferred(trying).addErrback(self._crashed)
        elif not self._running:
            self._result.callback(None)

    async def _try(self, name: Name, limit_s: float) -> None:
        self._running += 1
        try:
            answer = await self._ask(name, limit_s)
        except PeerUnreachable:
            pass
        except PeerError:
            self._reached_count += 1
        else:
            self._reached_count += 1
            if isinstance(answer, Refused):
                self._overloaded_count += answer.status == Overloaded.status
            elif not self._result.called:
                self._result.callback(answer)
        self._running -= 1
        if not self._result.called:
            self._runtime.clock.callLater(0, self._next)

    def _crashed(self, failure: Failure) -> None:
        if not self._result.called:
            self._result.errback(failure)
