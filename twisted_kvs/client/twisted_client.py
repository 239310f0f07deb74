"""The client for Twisted."""

from __future__ import annotations

from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Any, AnyStr, TypeVar, cast

from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredSemaphore,
    ensureDeferred,
)
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import (
    IAddress,
    IHandshakeListener,
    IHostnameResolver,
    IHostResolution,
    IResolutionReceiver,
    ITCPTransport,
)
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from zope.interface import implementer

from . import batch as writes
from . import calls, listing, merging
from .arguments import Duration, Text
from .awaiting import AsyncWatchStream, PendingResponse, all_pages, raise_late, run
from .base import _BaseClient
from .http1 import Response
from .merging import Word, Words
from .mirror import Mirror
from .nodes import NodeAddress
from .pool import reason
from .results import Changes, Found, Value, Versions, Written
from .session import (
    TIMEOUT_S,
    NoResponse,
    Outcome,
    Resolve,
    Send,
    Step,
    Steps,
)
from .updating import Merge, update
from .watching import ChangeFeed

_T = TypeVar("_T")
_C = TypeVar("_C", bound="TwistedConnection")


class TwistedClient(_BaseClient["TwistedConnection", DeferredSemaphore]):
    """
    ``Client`` for Twisted: the same methods, which return Deferreds.

    ``batch`` needs ``async with``; ``keys`` and ``items`` need ``async for``, in a
    coroutine that ``ensureDeferred`` runs.
    """

    _semaphore = DeferredSemaphore

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        reactor: Any,
        token: str | None = None,
        ca: str | None = None,
        payload: str = "",
        timeout_s: Duration = TIMEOUT_S,
        parse_number: Callable[[str], Value] | None = None,
        raise_unknown: bool = False,
        db: int | None = None,
    ) -> None:
        """
        Connect at the first call.  The other parameters are those of ``Client``.

        :param reactor: connects, resolves names and keeps time.
        """
        self._reactor = reactor
        self._now = reactor.seconds
        super().__init__(
            nodes,
            token=token,
            ca=ca,
            payload=payload,
            timeout_s=timeout_s,
            parse_number=parse_number,
            raise_unknown=raise_unknown,
            db=db,
        )

    def get(self, key: Text, default: Value = None) -> Deferred[Value]:
        """Return the value of a key, or ``default`` if it has none."""
        return self._run(calls.get(self._session, key, default))

    def read(self, key: Text) -> Deferred[Found | None]:
        """Return the value of a key with its ETag and more; None if it has none."""
        return self._run(calls.read(self._session, key))

    def put(
        self,
        key: Text,
        value: Value,
        *,
        if_etag: str | None = None,
        if_new: bool = False,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Deferred[Written]:
        """Write a key; see ``Client.put``."""
        write = writes.put(key, value, if_etag, if_new, ttl_s)
        return self._run(calls.put(self._session, write, acks))

    def delete(
        self, key: Text, *, if_etag: str | None = None, acks: int = 1
    ) -> Deferred[bool]:
        """Delete a key; return whether it had a value."""
        write = writes.delete(key, if_etag)
        return self._run(calls.delete(self._session, write, acks))

    def update(
        self,
        key: Text,
        function: Merge,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Deferred[Value]:
        """Replace a value by one that is made from it; see ``Client.update``."""
        steps = update(self._session, key, function, ttl_s=ttl_s, acks=acks)
        return self._run(steps)

    def batch(self, *, acks: int = 1) -> writes.AsyncBatch:
        """Write several keys, all or nothing, at the end of an ``async with`` block."""
        return writes.AsyncBatch(
            lambda each: self._run(calls.write_batch(self._session, each, acks))
        )

    def incr(
        self, key: Text, by: float = 1, *, ttl_s: Duration | None = None, acks: int = 1
    ) -> Deferred[Value]:
        """Add to a counter, and return the sum."""
        steps = merging.incr(self._session, key, (), by, ttl_s=ttl_s, acks=acks)
        return self._run(steps)

    def add_members(
        self, key: Text, *members: Word, ttl_s: Duration | None = None, acks: int = 1
    ) -> Deferred[int]:
        """Add members to a set; return how many are new."""
        steps = merging.change(
            self._session, "SADD", key, members, ttl_s=ttl_s, acks=acks
        )
        return self._run(steps)

    def remove_members(self, key: Text, *members: Word, acks: int = 1) -> Deferred[int]:
        """Remove members from a set; return how many were there."""
        return self._run(merging.change(self._session, "SREM", key, members, acks=acks))

    def members(self, key: Text) -> Deferred[set[Value]]:
        """Return the members of a set: ``str``, or ``bytes`` if it is no text."""
        return self._run(merging.members(self._session, key))

    def set_fields(
        self,
        key: Text,
        fields: Mapping[Value, Word],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Deferred[int]:
        """Write fields of a hash; return how many are new."""
        steps = merging.change(
            self._session, "HSET", key, fields, ttl_s=ttl_s, acks=acks
        )
        return self._run(steps)

    def get_field(
        self, key: Text, field: Word, default: Value = None
    ) -> Deferred[Value]:
        """Return a field of a hash, or ``default``; ``get`` returns all."""
        return self._run(merging.get_field(self._session, key, field, default))

    def delete_fields(self, key: Text, *fields: Word, acks: int = 1) -> Deferred[int]:
        """Delete fields of a hash; return how many were there."""
        return self._run(merging.change(self._session, "HDEL", key, fields, acks=acks))

    def incr_field(
        self,
        key: Text,
        field: Word,
        by: float = 1,
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Deferred[Value]:
        """Add to a field of a hash, and return the sum."""
        steps = merging.incr(self._session, key, (field,), by, ttl_s=ttl_s, acks=acks)
        return self._run(steps)

    def set_scores(
        self,
        key: Text,
        scores: Mapping[Value, float],
        *,
        ttl_s: Duration | None = None,
        acks: int = 1,
    ) -> Deferred[int]:
        """Write members of a sorted set; return how many are new."""
        steps = merging.change(
            self._session, "ZADD", key, scores, ttl_s=ttl_s, acks=acks
        )
        return self._run(steps)

    def incr_score(
        self, key: Text, member: Word, by: float = 1, *, acks: int = 1
    ) -> Deferred[float]:
        """Add to the score of a member, and return the sum."""
        return self._run(merging.incr_score(self._session, key, member, by, acks))

    def delete_scores(self, key: Text, *members: Word, acks: int = 1) -> Deferred[int]:
        """Remove members from a sorted set; return how many were there."""
        return self._run(merging.change(self._session, "ZREM", key, members, acks=acks))

    def scores(self, key: Text) -> Deferred[dict[Value, float]]:
        """Return the members of a sorted set with their scores, the lowest first."""
        return self._run(merging.scores(self._session, key))

    def run(self, *commands: Words, acks: int = 1) -> Deferred[list[Value]]:
        """Run commands of Redis, all or nothing, and return their results."""
        return self._run(merging.run(self._session, commands, acks))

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

    def get_many(self, keys: Iterable[AnyStr]) -> Deferred[dict[AnyStr, Value]]:
        """Return the values of these keys, without the keys that have none."""
        return self._run(listing.get_many(self._session, keys))

    def versions(self, key: Text, *, dot: str | None = None) -> Deferred[Versions]:
        """Return all concurrent versions of a key, and why one of them won."""
        return self._run(calls.versions(self._session, key, dot))

    def watch(
        self, prefix: Text = "", *, since: str | None = None, values: bool = True
    ) -> AsyncIterator[Changes]:
        """Yield the content of a prefix, then every change; see ``Client.watch``."""
        feed = ChangeFeed(self._session, prefix, since=since, values=values)
        return AsyncWatchStream(self._carry_out, self._listen).watch(feed)

    def mirror(self, prefix: Text = "") -> Deferred[Mirror]:
        """Return a copy that keeps itself up to date; see ``Client.mirror``."""
        stream = AsyncWatchStream(self._carry_out, self._listen)

        async def fill() -> Mirror:
            mirror = Mirror(self._session, prefix, now=self._now, close=stream.stop)
            return await stream.fill(mirror, _begin)

        return ensureDeferred(fill())

    def ask(
        self, method: str, path: str, fields: dict[str, Value] | None = None
    ) -> Deferred[dict[str, Value]]:
        """Ask for something else; see ``Client.ask``."""
        return self._run(calls.ask(self._session, method, path, fields))

    async def __aenter__(self) -> TwistedClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _run(self, steps: Steps[_T]) -> Deferred[_T]:
        return ensureDeferred(run(steps, self._carry_out, self._calls))

    async def _carry_out(self, step: Step) -> Outcome:
        if isinstance(step, Send):
            return await self._exchange(step)
        if isinstance(step, Resolve):
            names = _Addresses()
            resolver: IHostnameResolver = self._reactor.nameResolver
            resolver.resolveHostName(names, step.host, step.port)
            names.complete.addTimeout(
                step.limit_s, self._reactor, onTimeoutCancel=lambda *_: []
            )
            return await names.complete
        await deferLater(self._reactor, step.seconds)
        return None

    async def _exchange(self, step: Send) -> Response | NoResponse:
        connection = self._pool.take(step.node, self._reactor.seconds())
        if connection is None:
            try:
                connection = await self._connect(
                    step.node, step.answer_s, TwistedConnection
                )
            except OSError as error:
                return NoResponse(reason(error), sent=False)
        try:
            outcome = await connection.exchange(step, self._reactor)
        except BaseException:
            connection.close()
            raise
        if isinstance(outcome, Response) and outcome.keeps:
            self._pool.give(step.node, connection, self._reactor.seconds())
        else:
            connection.close()
        return outcome

    async def _listen(self, node: NodeAddress, limit_s: float) -> TwistedStream:
        return await self._connect(node, limit_s, lambda: TwistedStream(self._reactor))

    async def _connect(
        self, node: NodeAddress, limit_s: float, protocol: Callable[[], _C]
    ) -> _C:
        """Connect; raise OSError if this fails."""
        connecting = ensureDeferred(self._begin_to_connect(node, protocol))
        try:
            # An endpoint that is cancelled does not fail with ``CancelledError``.
            return await connecting.addTimeout(limit_s, self._reactor, raise_late)
        except ConnectError as error:
            raise ConnectionError(reason(error)) from None

    async def _begin_to_connect(
        self, node: NodeAddress, protocol: Callable[[], _C]
    ) -> _C:
        kind = TCP6ClientEndpoint if ":" in node.address else TCP4ClientEndpoint
        endpoint = kind(self._reactor, node.address, node.port)
        if not node.tls:
            return cast(_C, await endpoint.connect(_Connections(protocol)))
        # Imports pyOpenSSL.
        from .twisted_tls import connect

        secured = await connect(
            endpoint,
            _Connections(protocol),
            ca=self._ca,
            host=node.host,
            clock=self._reactor,
        )
        connection = cast(_C, secured)
        await connection.secured()
        return connection


@implementer(IHandshakeListener)
class TwistedConnection(Protocol):
    """A connection to a node; it carries one request at a time."""

    transport: ITCPTransport

    def __init__(self) -> None:
        self._pending: PendingResponse | None = None
        self._secured: Deferred[None] | None = None

    def secured(self) -> Deferred[None]:
        """Wait for TLS; fails with ``OSError`` if the certificate is not valid."""
        self._secured = Deferred(lambda _: self.close())
        return self._secured

    def handshakeCompleted(self) -> None:
        """Take the beginning of TLS."""
        # Twisted 24 calls this even when it has refused the name in the certificate.
        is_refused = getattr(self.transport, "disconnecting", False)
        if self._secured is not None and not is_refused:
            secured, self._secured = self._secured, None
            secured.callback(None)

    def exchange(self, step: Send, reactor: Any) -> Deferred[Response | NoResponse]:
        """Send a request; fires with the outcome."""
        answered: Deferred[Response | NoResponse] = Deferred(lambda _: self.close())

        def done(outcome: Response | NoResponse) -> None:
            self._pending = None
            answered.callback(outcome)

        self._pending = PendingResponse(
            step, now=reactor.seconds, later=reactor.callLater, done=done
        )
        self.transport.write(step.request)
        return answered

    def connectionMade(self) -> None:
        """Send each request at once."""
        self.transport.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        """Take a part of the answer."""
        if self._pending is None:
            self.close()
        else:
            self._pending.received(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Take the end."""
        # Twisted sets it at the beginning only.
        self.connected = 0
        if self._secured is not None:
            from .twisted_tls import explain

            secured, self._secured = self._secured, None
            secured.errback(ConnectionError(explain(reason.value)))
        if self._pending is not None:
            self._pending.closed()

    def is_open(self) -> bool:
        """Whether it can be used."""
        return bool(self.connected)

    def close(self) -> None:
        """Close it."""
        self._secured = None
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None
        self.transport.abortConnection()


class TwistedStream(TwistedConnection):
    """The connection of a stream; it reads on when everything is taken."""

    transport: Any

    def __init__(self, reactor: Any) -> None:
        super().__init__()
        self._reactor = reactor
        self._received = b""
        self._awaited: Deferred[None] | None = None

    def send(self, request: bytes) -> None:
        """Send a request."""
        self.transport.write(request)

    async def receive(self, limit_s: float) -> bytes:
        """Wait for a part of the answer."""
        if self.connected and not self._received:
            self._awaited = Deferred()
            try:
                await self._awaited.addTimeout(limit_s, self._reactor)
            except DeferredTimeoutError:
                raise TimeoutError from None
        piece, self._received = self._received, b""
        if self.connected:
            self.transport.resumeProducing()
        return piece

    def dataReceived(self, data: bytes) -> None:
        """Take a part of the answer."""
        self._received += data
        self.transport.pauseProducing()
        self._arrived()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Take the end."""
        super().connectionLost(reason)
        self._arrived()

    def _arrived(self) -> None:
        if self._awaited is not None:
            awaited, self._awaited = self._awaited, None
            awaited.callback(None)


def _begin(work: Coroutine[Any, Any, None]) -> Deferred[None]:
    """Run a coroutine that ends only when it is cancelled."""
    running = ensureDeferred(work)
    running.addErrback(lambda failure: failure.trap(CancelledError) and None)
    return running


class _Connections(Factory):
    """Makes connections, without a line in the log."""

    noisy = False

    def __init__(self, protocol: Callable[[], TwistedConnection]) -> None:
        self.protocol = protocol


@implementer(IResolutionReceiver)
class _Addresses:
    """Collects what a name resolves to."""

    def __init__(self) -> None:
        self.complete: Deferred[list[str]] = Deferred()
        self._found: list[str] = []

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Wait for addresses."""

    def addressResolved(self, address: IAddress) -> None:
        """Take one."""
        self._found.append(address.host)  # type: ignore[attr-defined]  # it is TCP

    def resolutionComplete(self) -> None:
        """Tell them."""
        self.complete.callback(list(dict.fromkeys(self._found)))
