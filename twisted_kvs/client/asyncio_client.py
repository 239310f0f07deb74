"""The client for asyncio; needs the standard library only."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from socket import SOCK_STREAM
from typing import AnyStr, TypeVar, cast

from . import batch as writes
from . import calls, listing, merging
from .arguments import Duration, Text
from .awaiting import AsyncWatchStream, PendingResponse, all_pages, run
from .base import _BaseClient
from .http1 import Response
from .merging import Word, Words
from .mirror import Mirror
from .nodes import NodeAddress
from .pool import addresses, reason
from .results import Changes, Found, Value, Versions, Written
from .session import (
    CALLS_MAX,
    NoResponse,
    Outcome,
    Resolve,
    Send,
    Step,
    Steps,
)
from .tls import trust
from .updating import Merge, update
from .watching import ChangeFeed

PIECE_BYTES = 2**17
_T = TypeVar("_T")
_P = TypeVar("_P", bound=asyncio.BaseProtocol)


class AsyncClient(_BaseClient["AsyncioConnection", asyncio.Semaphore]):
    """
    ``Client`` for asyncio: the same methods, to be awaited.

    ``batch`` needs ``async with``; ``keys`` and ``items`` need ``async for``.
    """

    _semaphore = asyncio.Semaphore
    _loop: asyncio.AbstractEventLoop | None = None

    async def get(self, key: Text, default: Value = None) -> Value:
        """Return the value of a key, or ``default`` if it has none."""
        return await self._run(calls.get(self._session, key, default))

    async def read(self, key: Text) -> Found | None:
        """Return the value of a key with its ETag and more; None if it has none."""
        return await self._run(calls.read(self._session, key))

    async def put(
        self,
        key: Text,
        value: Value,
        *,
        if_etag: str | None = None,
        if_new: bool = False,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Written:
        """Write a key; see ``Client.put``."""
        write = writes.put(key, value, if_etag, if_new, ttl_s)
        return await self._run(calls.put(self._session, write, acks))

    async def delete(
        self, key: Text, *, if_etag: str | None = None, acks: int = 1
    ) -> bool:
        """Delete a key; return whether it had a value."""
        write = writes.delete(key, if_etag)
        return await self._run(calls.delete(self._session, write, acks))

    async def update(
        self,
        key: Text,
        function: Merge,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Value:
        """Replace a value by one that is made from it; see ``Client.update``."""
        steps = update(self._session, key, function, ttl_s=ttl_s, acks=acks)
        return await self._run(steps)

    def batch(self, *, acks: int = 1) -> writes.AsyncBatch:
        """Write several keys, all or nothing, at the end of an ``async with`` block."""
        return writes.AsyncBatch(
            lambda each: self._run(calls.write_batch(self._session, each, acks))
        )

    async def incr(
        self, key: Text, by: float = 1, *, ttl_s: Duration | None = None, acks: int = 1
    ) -> Value:
        """Add to a counter, and return the sum."""
        steps = merging.incr(self._session, key, (), by, ttl_s=ttl_s, acks=acks)
        return await self._run(steps)

    async def add_members(
        self, key: Text, *members: Word, ttl_s: Duration | None = None, acks: int = 1
    ) -> int:
        """Add members to a set; return how many are new."""
        steps = merging.change(
            self._session, "SADD", key, members, ttl_s=ttl_s, acks=acks
        )
        return await self._run(steps)

    async def remove_members(self, key: Text, *members: Word, acks: int = 1) -> int:
        """Remove members from a set; return how many were there."""
        steps = merging.change(self._session, "SREM", key, members, acks=acks)
        return await self._run(steps)

    async def members(self, key: Text) -> set[Value]:
        """Return the members of a set: ``str``, or ``bytes`` if it is no text."""
        return await self._run(merging.members(self._session, key))

    async def set_fields(
        self,
        key: Text,
        fields: Mapping[Value, Word],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> int:
        """Write fields of a hash; return how many are new."""
        steps = merging.change(
            self._session, "HSET", key, fields, ttl_s=ttl_s, acks=acks
        )
        return await self._run(steps)

    async def get_field(self, key: Text, field: Word, default: Value = None) -> Value:
        """Return a field of a hash, or ``default``; ``get`` returns all."""
        return await self._run(merging.get_field(self._session, key, field, default))

    async def delete_fields(self, key: Text, *fields: Word, acks: int = 1) -> int:
        """Delete fields of a hash; return how many were there."""
        steps = merging.change(self._session, "HDEL", key, fields, acks=acks)
        return await self._run(steps)

    async def incr_field(
        self,
        key: Text,
        field: Word,
        by: float = 1,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Value:
        """Add to a field of a hash, and return the sum."""
        steps = merging.incr(self._session, key, (field,), by, ttl_s=ttl_s, acks=acks)
        return await self._run(steps)

    async def set_scores(
        self,
        key: Text,
        scores: Mapping[Value, float],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> int:
        """Write members of a sorted set; return how many are new."""
        steps = merging.change(
            self._session, "ZADD", key, scores, ttl_s=ttl_s, acks=acks
        )
        return await self._run(steps)

    async def incr_score(
        self, key: Text, member: Word, by: float = 1, *, acks: int = 1
    ) -> float:
        """Add to the score of a member, and return the sum."""
        return await self._run(merging.incr_score(self._session, key, member, by, acks))

    async def delete_scores(self, key: Text, *members: Word, acks: int = 1) -> int:
        """Remove members from a sorted set; return how many were there."""
        steps = merging.change(self._session, "ZREM", key, members, acks=acks)
        return await self._run(steps)

    async def scores(self, key: Text) -> dict[Value, float]:
        """Return the members of a sorted set with their scores, the lowest first."""
        return await self._run(merging.scores(self._session, key))

    async def run(self, *commands: Words, acks: int = 1) -> list[Value]:
        """Run commands of Redis, all or nothing, and return their results."""
        return await self._run(merging.run(self._session, commands, acks))

    def keys(self, prefix: Text = "", *, delimiter: str = "") -> AsyncIterator[str]:
        """Yield the keys with this prefix; see ``Client.keys``."""
        return all_pages(
            lambda after: listing.names(self._session, prefix, delimiter, after),
            self._run,
        )

    def items(self, prefix: Text = "") -> AsyncIterator[tuple[str, Value]]:
        """Yield the keys with this prefix and their values, in the same order."""
        return all_pages(
            lambda after: listing.items(self._session, prefix, after), self._run
        )

    async def get_many(self, keys: Iterable[AnyStr]) -> dict[AnyStr, Value]:
        """Return the values of these keys, without the keys that have none."""
        return await self._run(listing.get_many(self._session, keys))

    async def versions(self, key: Text, *, dot: str | None = None) -> Versions:
        """Return all concurrent versions of a key, and why one of them won."""
        return await self._run(calls.versions(self._session, key, dot))

    def watch(
        self, prefix: Text = "", *, since: str | None = None, values: bool = True
    ) -> AsyncIterator[Changes]:
        """Yield the content of a prefix, then every change; see ``Client.watch``."""
        feed = ChangeFeed(self._session, prefix, since=since, values=values)
        return AsyncWatchStream(self._carry_out, self._listen).watch(feed)

    async def mirror(self, prefix: Text = "") -> Mirror:
        """Return a copy that a task keeps up to date; see ``Client.mirror``."""
        stream = AsyncWatchStream(self._carry_out, self._listen)
        loop = asyncio.get_running_loop()
        mirror = Mirror(self._session, prefix, now=self._now, close=stream.stop)
        return await stream.fill(mirror, loop.create_task)

    async def ask(
        self, method: str, path: str, fields: dict[str, Value] | None = None
    ) -> dict[str, Value]:
        """Ask for something else; see ``Client.ask``."""
        return await self._run(calls.ask(self._session, method, path, fields))

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    async def _run(self, steps: Steps[_T]) -> _T:
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            # A semaphore works in one event loop only, and ``asyncio.run`` makes one.
            self._loop, self._calls = loop, asyncio.Semaphore(CALLS_MAX)
        return await run(steps, self._carry_out, self._calls)

    async def _carry_out(self, step: Step) -> Outcome:
        if isinstance(step, Send):
            return await self._exchange(step)
        if isinstance(step, Resolve):
            loop = asyncio.get_running_loop()
            looking = loop.getaddrinfo(step.host, step.port, type=SOCK_STREAM)
            try:
                return addresses(await asyncio.wait_for(looking, step.limit_s))
            except OSError:
                return []
        await asyncio.sleep(step.seconds)
        return None

    async def _exchange(self, step: Send) -> Response | NoResponse:
        loop = asyncio.get_running_loop()
        connection = self._pool.take(step.node, self._now())
        if connection is None:
            try:
                async with asyncio.timeout(step.answer_s):
                    connection = await self._connect(
                        step.node, lambda: AsyncioConnection(loop)
                    )
            except OSError as error:
                return NoResponse(reason(error), sent=False)
        try:
            outcome = await connection.exchange(step)
        except BaseException:
            connection.close()
            raise
        if isinstance(outcome, Response) and outcome.keeps:
            self._pool.give(step.node, connection, self._now())
        else:
            connection.close()
        return outcome

    async def _listen(self, node: NodeAddress, limit_s: float) -> AsyncioStream:
        async with asyncio.timeout(limit_s):
            return await self._connect(node, AsyncioStream)

    async def _connect(self, node: NodeAddress, protocol: Callable[[], _P]) -> _P:
        loop = asyncio.get_running_loop()
        _, connection = await loop.create_connection(
            protocol,
            node.address,
            node.port,
            ssl=trust(self._ca) if node.tls else None,
            server_hostname=node.host if node.tls else None,
        )
        return connection


class AsyncioConnection(asyncio.Protocol):
    """A connection to a node; it carries one request at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._transport: asyncio.Transport
        self._pending: PendingResponse | None = None
        self._open = True

    async def exchange(self, step: Send) -> Response | NoResponse:
        """Send a request, and wait for the outcome."""
        answered: asyncio.Future[Response | NoResponse] = self._loop.create_future()

        def done(outcome: Response | NoResponse) -> None:
            if not answered.cancelled():
                answered.set_result(outcome)

        self._pending = PendingResponse(
            step, now=self._loop.time, later=self._loop.call_later, done=done
        )
        try:
            self._transport.write(step.request)
            return await answered
        finally:
            self._pending.cancel()
            self._pending = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Take the connection."""
        # That of uvloop is not a subclass.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Take a part of the answer."""
        if self._pending is None:
            self.close()
        else:
            self._pending.received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        """Take the end."""
        self._open = False
        if self._pending is not None:
            self._pending.closed()

    def is_open(self) -> bool:
        """Whether it can be used: in this event loop, and it is not closed."""
        return self._open and self._loop is asyncio.get_running_loop()

    def close(self) -> None:
        """Close it."""
        if not self._loop.is_closed():
            self._transport.abort()


class AsyncioStream(asyncio.StreamReaderProtocol):
    """The connection of a stream; it reads no more than is taken."""

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader(PIECE_BYTES)
        super().__init__(self._reader)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Take the connection."""
        super().connection_made(transport)
        self._connected = cast(asyncio.Transport, transport)

    def send(self, request: bytes) -> None:
        """Send a request."""
        self._connected.write(request)

    async def receive(self, limit_s: float) -> bytes:
        """Wait for a part of the answer."""
        async with asyncio.timeout(limit_s):
            return await self._reader.read(PIECE_BYTES)

    def close(self) -> None:
        """Close it."""
        self._connected.abort()
