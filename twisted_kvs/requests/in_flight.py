"""Counts the running operations of a node, so that a stop can wait for them."""

from __future__ import annotations

from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, TypeVar

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.python.failure import Failure

from twisted_kvs.core.errors import Overloaded
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.waiters import Waiters

_T = TypeVar("_T")


class InFlight:
    """Counts running client operations, and refuses new ones once the node stops."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._idle = Waiters[None]()
        self.stopping = False
        self.count = 0

    def check(self) -> None:
        """Raise ``Overloaded`` if the node is stopping."""
        if self.stopping:
            raise Overloaded("this node is stopping")

    def run(self, operation: Coroutine[Any, Any, _T]) -> Deferred[_T]:
        """Run a client operation, or a part of one; a stop waits for it."""
        in_flight = ensureDeferred(operation)
        if not in_flight.called:
            self.count += 1
            in_flight.addBoth(self._ended)
        return in_flight

    def _ended(self, result: _T | Failure) -> _T | Failure:
        self.count -= 1
        if not self.count:
            self._idle.wake(None)
        return result

    def refuse(self) -> None:
        self.stopping = True

    async def ended(self) -> None:
        """
        Wait until no client operation is running, at most for the time limit of one
        request.
        """
        if not self.count:
            return
        idle = self._idle.wait()
        with suppress(DeferredTimeoutError):
            await idle.addTimeout(self._runtime.settings.request_s, self._runtime.clock)
