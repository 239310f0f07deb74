"""
The thread on which a store writes.

The store does not use the reactor's thread pool.  Twisted resolves host names there, so
an unreachable DNS server could block the whole pool, and with it every commit.

The thread starts with the first call: it would not survive the fork of a daemon.
"""

from __future__ import annotations

import queue
import sys
import threading
from collections.abc import Callable
from typing import Protocol, TypeVar

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

T = TypeVar("T")

SWITCH_S = 0.0005
"""The GIL's switch interval: how long a busy event loop may keep the GIL while a commit
needs it.  Python's default is 5 ms, longer than most commits take."""


class CallRunner(Protocol):
    """Runs a store's blocking calls one after the other, in the order given."""

    def run(self, call: Callable[[], T]) -> Deferred[T]:
        """Run ``call``; fires on the caller's thread with its result or exception."""

    def run_beside(self, call: Callable[[], T]) -> Deferred[T]:
        """Run ``call`` on a separate thread, so that other calls do not wait for it."""

    def stop(self) -> Deferred[None]:
        """Accept no more calls; fires when those given to ``run`` have returned."""


class StoreThread:
    """Runs functions on one thread; their Deferreds fire on the reactor's thread."""

    def __init__(self, reactor: IReactorFromThreads) -> None:
        self._reactor = reactor
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def run(self, call: Callable[[], T]) -> Deferred[T]:
        """Queue ``call`` for the store's thread; fires with its result or exception."""
        if self._thread is None:
            sys.setswitchinterval(SWITCH_S)
            self._thread = _start("kvs-store", self._work)
        work, done = self._prepare(call)
        self._calls.put(work)
        return done

    def run_beside(self, call: Callable[[], T]) -> Deferred[T]:
        """Run ``call`` on a new thread, which ends when it returns."""
        work, done = self._prepare(call)
        _start("kvs-store-beside", work)
        return done

    def stop(self) -> Deferred[None]:
        """End the thread after the calls so far; another call would start a new one."""
        thread, self._thread = self._thread, None
        if thread is None:
            return succeed(None)
        stopped: Deferred[None] = Deferred()
        self._calls.put(lambda: self._reactor.callFromThread(stopped.callback, None))
        self._calls.put(None)
        # At this point the thread is about to end, so join() does not block.
        return stopped.addCallback(lambda _: thread.join())

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            call()

    def _prepare(self, call: Callable[[], T]) -> tuple[Callable[[], None], Deferred[T]]:
        done: Deferred[T] = Deferred()

        def work() -> None:
            try:
                result = call()
            except BaseException:
                self._reactor.callFromThread(done.errback, Failure())
            else:
                self._reactor.callFromThread(done.callback, result)

        return work, done


def _start(name: str, work: Callable[[], None]) -> threading.Thread:
    # A daemon thread, so that a process which failed to close its store can still exit.
    thread = threading.Thread(target=work, name=name, daemon=True)
    thread.start()
    return thread


class CallersThread:
    """Runs every function at once on the caller's thread."""

    def run(self, call: Callable[[], T]) -> Deferred[T]:
        """Run ``call`` now; the Deferred has fired already."""
        return maybeDeferred(call)

    def run_beside(self, call: Callable[[], T]) -> Deferred[T]:
        """Run ``call`` now; the Deferred has fired already."""
        return maybeDeferred(call)

    def stop(self) -> Deferred[None]:
        """Do nothing: all calls have returned."""
        return succeed(None)
