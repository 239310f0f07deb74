"""The client for asyncio; needs the standard library only."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from socket import SOCK_STREAM
from typing import Any, AnyStr, TypeVar, cast

from .arguments import Text
from .asynchronous.awaiting import AsyncWatchStream, PendingResponse, run
from .asynchronous.methods import ActionsMethod, _AsyncMethods
from .connections.http1 import Response
from .connections.nodes import NodeAddress
from .connections.pool import addresses
from .connections.tls import tls_context
from .mirror import Mirror
from .protocol import listing
from .protocol.session import (
    CALLS_MAX,
    Action,
    Actions,
    NoResponse,
    Outcome,
    Resolve,
    Send,
)
from .results import Value

PIECE_BYTES = 2**17
_T = TypeVar("_T")
_P = TypeVar("_P", bound=asyncio.BaseProtocol)


def _as_coroutine(call: ActionsMethod, result: Any) -> tuple[Callable[..., Any], Any]:
    async def method(self: AsyncClient, /, *args: Any, **kwargs: Any) -> Any:
        return await self._run(call(self, *args, **kwargs))

    return method, result


class AsyncClient(
    _AsyncMethods["AsyncioConnection", asyncio.Semaphore], wrap=_as_coroutine
):
    """
    ``Client`` for asyncio: the same methods, to be awaited.

    ``batch`` needs ``async with``; ``keys`` and ``items`` need ``async for``.
    """

    _semaphore = asyncio.Semaphore
    _loop: asyncio.AbstractEventLoop | None = None

    async def get_many(self, keys: Iterable[AnyStr]) -> dict[AnyStr, Value]:
        """Return the values of these keys, without the keys that have none."""
        return await self._run(listing.get_many(self._session, keys))

    async def mirror(self, prefix: Text = "") -> Mirror:
        """Return a self-updating local copy of a prefix; see ``Client.mirror``."""
        stream = AsyncWatchStream(self._perform, self._listen)
        loop = asyncio.get_running_loop()
        mirror = Mirror(self._session, prefix, now=self._now, close=stream.stop)
        return await stream.fill(mirror, loop.create_task)

    async def _run(self, actions: Actions[_T]) -> _T:
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            # Make a new semaphore: each works in one event loop only, and
            # ``asyncio.run`` makes a new loop.
            self._loop, self._calls = loop, asyncio.Semaphore(CALLS_MAX)
        return await run(actions, self._perform, self._calls)

    async def _perform(self, action: Action) -> Outcome:
        if isinstance(action, Send):
            return await self._exchange(action)
        if isinstance(action, Resolve):
            loop = asyncio.get_running_loop()
            lookup = loop.getaddrinfo(action.host, action.port, type=SOCK_STREAM)
            try:
                return addresses(await asyncio.wait_for(lookup, action.limit_s))
            except OSError:
                return []
        await asyncio.sleep(action.seconds)
        return None

    async def _open(self, node: NodeAddress, limit_s: float) -> AsyncioConnection:
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(limit_s):
            return await self._connect(node, lambda: AsyncioConnection(loop))

    async def _listen(self, node: NodeAddress, limit_s: float) -> AsyncioStream:
        async with asyncio.timeout(limit_s):
            return await self._connect(node, AsyncioStream)

    async def _connect(self, node: NodeAddress, protocol: Callable[[], _P]) -> _P:
        loop = asyncio.get_running_loop()
        _, connection = await loop.create_connection(
            protocol,
            node.ip,
            node.port,
            ssl=tls_context(self._ca) if node.tls else None,
            server_hostname=node.host if node.tls else None,
        )
        return connection


class AsyncioConnection(asyncio.Protocol):
    """A connection to a node; it carries one request at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._transport: asyncio.Transport
        self._pending: PendingResponse | None = None
        self._is_open = True

    async def exchange(self, action: Send) -> Response | NoResponse:
        """
        Send an HTTP request to the node; return its response, or why there is none.
        """
        future: asyncio.Future[Response | NoResponse] = self._loop.create_future()

        def done(outcome: Response | NoResponse) -> None:
            if not future.cancelled():
                future.set_result(outcome)

        self._pending = PendingResponse(
            action, now=self._loop.time, later=self._loop.call_later, done=done
        )
        try:
            self._transport.write(action.request)
            return await future
        finally:
            self._pending.cancel()
            self._pending = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport of the new connection."""
        # Cast instead of checking: the transport of uvloop is not a subclass.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Pass bytes to the pending response; close if no request is pending."""
        if self._pending is None:
            self.close()
        else:
            self._pending.received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Mark the connection as closed, and end the pending request."""
        self._is_open = False
        if self._pending is not None:
            self._pending.closed()

    def is_open(self) -> bool:
        """Whether the connection is open and belongs to the running event loop."""
        return self._is_open and self._loop is asyncio.get_running_loop()

    def close(self) -> None:
        """Abort the connection, unless its event loop is closed."""
        if not self._loop.is_closed():
            self._transport.abort()


class AsyncioStream(asyncio.StreamReaderProtocol):
    """An asyncio connection for the change feed, with backpressure."""

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader(PIECE_BYTES)
        super().__init__(self._reader)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport of the new connection."""
        super().connection_made(transport)
        self._feed_transport = cast(asyncio.Transport, transport)

    def send(self, request: bytes) -> None:
        """Send the request that starts the feed."""
        self._feed_transport.write(request)

    async def receive(self, limit_s: float) -> bytes:
        """Wait for the next bytes of the change feed; empty at its end."""
        async with asyncio.timeout(limit_s):
            return await self._reader.read(PIECE_BYTES)

    def close(self) -> None:
        """Abort the connection."""
        self._feed_transport.abort()
