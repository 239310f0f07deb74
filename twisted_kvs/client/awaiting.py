"""What the clients for asyncio and for Twisted share: calls that wait by ``await``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, NoReturn, Protocol, TypeVar

from .http1 import BadResponse, Response
from .listing import Pages
from .mirror import Mirror
from .nodes import NodeAddress
from .pool import CLOSED, LATE, reason
from .results import Changes
from .session import NoResponse, Outcome, Send, Step, Steps
from .watching import (
    ChangeFeed,
    Listen,
    Receive,
    StreamOutcome,
    StreamStep,
    StreamSteps,
)

_T = TypeVar("_T")


class Calls(Protocol):
    """Limits how many calls are in progress."""

    def acquire(self) -> Awaitable[object]:
        """Wait until one may begin."""

    def release(self) -> object:
        """Let the next one begin."""


class Timer(Protocol):
    """A delayed call."""

    def cancel(self) -> object:
        """Do not make it."""


async def run(
    steps: Steps[_T], carry_out: Callable[[Step], Awaitable[Outcome]], calls: Calls
) -> _T:
    """Carry out the steps of a call, and return its result."""
    await calls.acquire()
    try:
        outcome: Outcome = None
        while True:
            outcome = await carry_out(steps.send(outcome))
    except StopIteration as end:
        result: _T = end.value
        return result
    finally:
        calls.release()


def raise_late(*_: object) -> NoReturn:
    """Give ``Deferred.addTimeout`` the error of sockets, whatever it has cancelled."""
    raise TimeoutError


async def all_pages(
    read: Callable[[str], Pages[_T]],
    run_call: Callable[[Pages[_T]], Awaitable[tuple[list[_T], str | None]]],
) -> AsyncIterator[_T]:
    """Yield what a list has, page by page."""
    after: str | None = ""
    while after is not None:
        page, after = await run_call(read(after))
        for one in page:
            yield one


class StreamConnection(Protocol):
    """The connection of a stream."""

    def send(self, request: bytes) -> None:
        """Send a request."""

    async def receive(self, limit_s: float) -> bytes:
        """Wait for a part of the answer; empty at the end.  Raise OSError if late."""

    def close(self) -> None:
        """Close it at once."""


class Background(Protocol):
    """A coroutine that runs beside others."""

    def cancel(self) -> object:
        """End it."""


class AsyncWatchStream:
    """Carries out the steps of a watch, on a connection of its own."""

    def __init__(
        self,
        carry_out: Callable[[Step], Awaitable[Outcome]],
        connect: Callable[[NodeAddress, float], Awaitable[StreamConnection]],
    ) -> None:
        """
        Connect when a step says so.

        :param carry_out: does this for the steps that need no stream.
        :param connect: raises OSError if there is no connection in time.
        """
        self._carry_out_other = carry_out
        self._connect = connect
        self._connection: StreamConnection | None = None
        self._background: Background | None = None

    async def watch(self, feed: ChangeFeed) -> AsyncIterator[Changes]:
        """Yield changes for ever."""
        try:
            while True:
                yield await self._run(feed.next())
        finally:
            self._close()

    async def fill(
        self,
        mirror: Mirror,
        begin: Callable[[Coroutine[Any, Any, None]], Background],
    ) -> Mirror:
        """
        Wait until a mirror is complete, then keep it up to date in the background.

        :param begin: runs a coroutine there.
        """
        try:
            await self._run(mirror.update())
        except BaseException:
            self._close()
            raise
        self._background = begin(self._keep(mirror))
        return mirror

    def stop(self) -> None:
        """Stop what runs in the background."""
        if self._background is not None:
            self._background.cancel()

    async def _keep(self, mirror: Mirror) -> None:
        try:
            while True:
                await self._run(mirror.update())
        finally:
            self._close()

    async def _run(self, steps: StreamSteps[_T]) -> _T:
        try:
            step = next(steps)
            while True:
                step = steps.send(await self._carry_out(step))
        except StopIteration as end:
            result: _T = end.value
            return result

    async def _carry_out(self, step: StreamStep) -> StreamOutcome:
        if not isinstance(step, Listen | Receive):
            return await self._carry_out_other(step)
        try:
            if isinstance(step, Receive):
                assert self._connection is not None
                return await self._connection.receive(step.limit_s)
            self._close()
            self._connection = await self._connect(step.node, step.limit_s)
            self._connection.send(step.request)
        except OSError as error:
            return NoResponse(reason(error))
        return None

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


class PendingResponse:
    """One exchange on a connection that reports by callbacks."""

    def __init__(
        self,
        step: Send,
        *,
        now: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Timer],
        done: Callable[[Response | NoResponse], object],
    ) -> None:
        """
        Begin when the request is sent.

        :param done: called once, with the outcome.
        """
        self._response = Response()
        self._now = now
        self._later = later
        self._done = done
        self._until = now() + step.total_s
        self._begun = self._ended = False
        self._timer: Timer = later(step.answer_s, self._late)

    def received(self, piece: bytes) -> None:
        """Take bytes of the response."""
        if self._ended:
            return
        try:
            if self._response.feed(piece):
                self._end(self._response)
                return
        except BadResponse as error:
            self._end(NoResponse(str(error)))
            return
        if not self._begun:
            self._begun = True
            self._timer.cancel()
            self._timer = self._later(max(0, self._until - self._now()), self._late)

    def closed(self) -> None:
        """Take the end of the connection."""
        if not self._ended:
            self._end(self._response if self._response.end() else NoResponse(CLOSED))

    def cancel(self) -> None:
        """Stop; the outcome is not wanted any more."""
        if not self._ended:
            self._ended = True
            self._timer.cancel()

    def _end(self, outcome: Response | NoResponse) -> None:
        self.cancel()
        self._done(outcome)

    def _late(self) -> None:
        # Twisted does not allow to cancel the call that is being made.
        self._ended = True
        self._done(NoResponse(LATE))
