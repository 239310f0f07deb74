"""Run calls and change feeds with ``await``, for the asyncio and Twisted clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any, NoReturn, Protocol, TypeVar

from twisted_kvs.client.connections.http1 import BadResponse, Response
from twisted_kvs.client.connections.nodes import NodeAddress
from twisted_kvs.client.connections.pool import CLOSED, LATE, reason
from twisted_kvs.client.mirror import Mirror
from twisted_kvs.client.protocol.listing import Pages
from twisted_kvs.client.protocol.session import (
    Action,
    Actions,
    NoResponse,
    Outcome,
    Send,
)
from twisted_kvs.client.protocol.watching import (
    ChangeFeed,
    Listen,
    Receive,
    StreamAction,
    StreamActions,
    StreamOutcome,
)
from twisted_kvs.client.results import Changes

_T = TypeVar("_T")


class Calls(Protocol):
    """A semaphore that limits how many calls of a client are in progress."""

    def acquire(self) -> Awaitable[object]:
        """Wait until another call may begin."""

    def release(self) -> object:
        """Let the next waiting call begin."""


class Cancellable(Protocol):
    """A delayed call or a background task, of asyncio or Twisted."""

    def cancel(self) -> object:
        """Cancel the call or the task."""


async def run(
    actions: Actions[_T], perform: Callable[[Action], Awaitable[Outcome]], calls: Calls
) -> _T:
    """Perform the I/O actions that a call yields, and return the call's result."""
    await calls.acquire()
    try:
        outcome: Outcome = None
        while True:
            outcome = await perform(actions.send(outcome))
    except StopIteration as end:
        result: _T = end.value
        return result
    finally:
        calls.release()


def raise_timeout(*_: object) -> NoReturn:
    """Raise ``TimeoutError``, as sockets do; a callback for ``Deferred.addTimeout``."""
    raise TimeoutError


async def all_pages(
    read: Callable[[str], Pages[_T]],
    run_call: Callable[[Pages[_T]], Awaitable[tuple[list[_T], str | None]]],
) -> AsyncIterator[_T]:
    """Yield all items of a paginated listing, fetching one page after another."""
    cursor: str | None = ""
    while cursor is not None:
        page, cursor = await run_call(read(cursor))
        for item in page:
            yield item


class StreamConnection(Protocol):
    """A connection on which a client receives the change feed."""

    def send(self, request: bytes) -> None:
        """Send the request that starts the feed."""

    async def receive(self, limit_s: float) -> bytes:
        """Wait for bytes of the feed; empty at its end.  ``OSError`` on a timeout."""

    def close(self) -> None:
        """Abort the connection."""


class AsyncWatchStream:
    """Performs the I/O of a change feed with ``await``, on a dedicated connection."""

    def __init__(
        self,
        perform: Callable[[Action], Awaitable[Outcome]],
        connect: Callable[[NodeAddress, float], Awaitable[StreamConnection]],
    ) -> None:
        """
        Begin without a connection; the feed's first ``Listen`` action opens one.

        :param perform: performs all actions other than ``Listen`` and ``Receive``.
        :param connect: raises OSError if there is no connection in time.
        """
        self._perform_other = perform
        self._connect = connect
        self._connection: StreamConnection | None = None
        self._background: Cancellable | None = None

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
        start_task: Callable[[Coroutine[Any, Any, None]], Cancellable],
    ) -> Mirror:
        """
        Wait until a mirror is complete, then keep it up to date in the background.

        :param start_task: starts a coroutine as a background task.
        """
        try:
            await self._run(mirror.update())
        except BaseException:
            self._close()
            raise
        self._background = start_task(self._keep_updating(mirror))
        return mirror

    def stop(self) -> None:
        """Cancel the background task that keeps a mirror up to date."""
        if self._background is not None:
            self._background.cancel()

    async def _keep_updating(self, mirror: Mirror) -> None:
        try:
            while True:
                await self._run(mirror.update())
        finally:
            self._close()

    async def _run(self, actions: StreamActions[_T]) -> _T:
        try:
            action = next(actions)
            while True:
                action = actions.send(await self._perform(action))
        except StopIteration as end:
            result: _T = end.value
            return result

    async def _perform(self, action: StreamAction) -> StreamOutcome:
        if not isinstance(action, Listen | Receive):
            return await self._perform_other(action)
        try:
            if isinstance(action, Receive):
                assert self._connection is not None
                return await self._connection.receive(action.limit_s)
            self._close()
            self._connection = await self._connect(action.node, action.limit_s)
            self._connection.send(action.request)
        except OSError as error:
            return NoResponse(reason(error))
        return None

    def _close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


class PendingResponse:
    """Collects the response to one request from callbacks, and applies its timeouts."""

    def __init__(
        self,
        action: Send,
        *,
        now: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Cancellable],
        done: Callable[[Response | NoResponse], object],
    ) -> None:
        """
        Start the timeout; create this object when the request is sent.

        :param done: called once, with the outcome.
        """
        self._response = Response()
        self._now = now
        self._later = later
        self._done = done
        self._until = now() + action.total_s
        self._has_bytes = self._has_ended = False
        self._timer: Cancellable = later(action.answer_s, self._time_out)

    def received(self, piece: bytes) -> None:
        """Parse more bytes; call ``done`` when the response is complete or invalid."""
        if self._has_ended:
            return
        try:
            if self._response.feed(piece):
                self.end(self._response)
                return
        except BadResponse as error:
            self.end(NoResponse(str(error)))
            return
        if not self._has_bytes:
            self._has_bytes = True
            self._timer.cancel()
            self._timer = self._later(max(0, self._until - self._now()), self._time_out)

    def closed(self) -> None:
        """End the request: it fails, unless the response ends with the close."""
        if not self._has_ended:
            self.end(self._response if self._response.end() else NoResponse(CLOSED))

    def cancel(self) -> None:
        """Stop waiting for the response, without calling ``done``."""
        if not self._has_ended:
            self._has_ended = True
            self._timer.cancel()

    def end(self, outcome: Response | NoResponse) -> None:
        """Call ``done`` with this outcome."""
        self.cancel()
        self._done(outcome)

    def _time_out(self) -> None:
        # Do not call ``cancel``: Twisted cannot cancel a timer while it fires.
        self._has_ended = True
        self._done(NoResponse(LATE))
