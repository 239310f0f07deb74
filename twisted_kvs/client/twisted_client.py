"""The client for Twisted."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Coroutine,
    Iterable,
    Sequence,
)
from functools import partial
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
from twisted.web.iweb import IAgent
from zope.interface import implementer

from twisted_kvs.core.errors import BadRequest

from .arguments import Duration, Text
from .asynchronous.awaiting import AsyncWatchStream, PendingResponse, raise_timeout, run
from .asynchronous.methods import ActionsMethod, _AsyncMethods
from .connections.http1 import Response
from .connections.nodes import NodeAddress
from .connections.pool import CLOSED, reason
from .mirror import Mirror
from .protocol import listing
from .protocol.session import (
    TIMEOUT_S,
    Action,
    Actions,
    NoResponse,
    Outcome,
    Resolve,
    Send,
)
from .results import Value

_T = TypeVar("_T")
_C = TypeVar("_C", bound="TwistedConnection")


def _as_deferred(actions: ActionsMethod, result: Any) -> tuple[Callable[..., Any], Any]:
    def method(self: TwistedClient, /, *args: Any, **kwargs: Any) -> Deferred[Any]:
        return self._run(actions(self, *args, **kwargs))

    return method, Deferred[result]


class TwistedClient(
    _AsyncMethods["TwistedConnection", DeferredSemaphore], wrap=_as_deferred
):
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
        agent: IAgent | None = None,
        token: str | None = None,
        ca: str | None = None,
        payload: str = "",
        timeout_s: Duration = TIMEOUT_S,
        parse_number: Callable[[str], Value] | None = None,
        raise_unknown: bool = True,
        db: int | None = None,
    ) -> None:
        """
        Connect at the first call.  The other parameters are those of ``Client``.

        :param reactor: connects, resolves names and keeps time.
        :param agent: sends the requests instead, for example through a proxy.  It also
            resolves names and checks certificates.
        :raises BadRequest: if ``agent`` and ``ca`` are both given.
        """
        if agent is not None and ca:
            raise BadRequest("got agent and ca; give the CA to the agent")
        self._reactor, self._agent = reactor, agent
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

    def get_many(self, keys: Iterable[AnyStr]) -> Deferred[dict[AnyStr, Value]]:
        """Return the values of these keys, without the keys that have none."""
        return self._run(listing.get_many(self._session, keys))

    def mirror(self, prefix: Text = "") -> Deferred[Mirror]:
        """Return a self-updating local copy of a prefix; see ``Client.mirror``."""
        stream = AsyncWatchStream(self._perform, self._listen)

        async def fill() -> Mirror:
            mirror = Mirror(self._session, prefix, now=self._now, close=stream.stop)
            return await stream.fill(mirror, _start_task)

        return ensureDeferred(fill())

    def _run(self, actions: Actions[_T]) -> Deferred[_T]:
        return ensureDeferred(run(actions, self._perform, self._calls))

    async def _perform(self, action: Action) -> Outcome:
        if isinstance(action, Send):
            return await self._exchange(action)
        if isinstance(action, Resolve):
            if self._agent is not None:
                return [action.host]
            names = _Addresses()
            resolver: IHostnameResolver = self._reactor.nameResolver
            resolver.resolveHostName(names, action.host, action.port)
            names.complete.addTimeout(
                action.limit_s, self._reactor, onTimeoutCancel=lambda *_: []
            )
            return await names.complete
        await deferLater(self._reactor, action.seconds)
        return None

    async def _open(self, node: NodeAddress, limit_s: float) -> TwistedConnection:
        connection = partial(TwistedConnection, self._reactor)
        return await self._connect(node, limit_s, connection)

    async def _listen(self, node: NodeAddress, limit_s: float) -> TwistedStream:
        return await self._connect(node, limit_s, lambda: TwistedStream(self._reactor))

    async def _connect(
        self, node: NodeAddress, limit_s: float, protocol: Callable[[], _C]
    ) -> _C:
        """Connect, with TLS if the URL asks for it; raise ``OSError`` if this fails."""
        if self._agent is not None:
            connection = protocol()
            connection.use_agent(self._agent, node.url)
            return connection
        pending = ensureDeferred(self._connect_endpoint(node, protocol))
        try:
            # Raise the timeout here: a cancelled endpoint gives no ``CancelledError``.
            return await pending.addTimeout(limit_s, self._reactor, raise_timeout)
        except ConnectError as error:
            raise ConnectionError(reason(error)) from None

    async def _connect_endpoint(
        self, node: NodeAddress, protocol: Callable[[], _C]
    ) -> _C:
        kind = TCP6ClientEndpoint if ":" in node.ip else TCP4ClientEndpoint
        endpoint = kind(self._reactor, node.ip, node.port)
        if not node.tls:
            return cast(_C, await endpoint.connect(_QuietFactory(protocol)))
        # Imported late, since it loads pyOpenSSL.
        from .connections.twisted_tls import connect

        wrapped = await connect(
            endpoint,
            _QuietFactory(protocol),
            ca=self._ca,
            host=node.host,
            clock=self._reactor,
        )
        connection = cast(_C, wrapped)
        await connection.wait_for_tls()
        return connection


@implementer(IHandshakeListener)
class TwistedConnection(Protocol):
    """A connection to a node; it carries one request at a time."""

    transport: ITCPTransport

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._pending: PendingResponse | None = None
        self._handshake: Deferred[None] | None = None
        self._agent_outcome: NoResponse | None = None

    def use_agent(self, agent: IAgent, url: str) -> None:
        """Send one request through an agent, in place of a socket."""
        # Imported late, since Twisted's HTTP client is slow to load.
        from .twisted_agent import AgentTransport

        def ended(outcome: NoResponse) -> None:
            self._agent_outcome = outcome
            if self._pending is not None:
                self._pending.end(outcome)
            self.connectionLost()

        transport = AgentTransport(agent, url, received=self.dataReceived, ended=ended)
        self.makeConnection(transport)

    def wait_for_tls(self) -> Deferred[None]:
        """Wait for TLS; fails with ``OSError`` if the certificate is not valid."""
        self._handshake = Deferred(lambda _: self.close())
        return self._handshake

    def handshakeCompleted(self) -> None:
        """Fire the Deferred of ``wait_for_tls``: the TLS handshake has succeeded."""
        # Twisted 24 calls this even when it has refused the name in the certificate.
        is_refused = getattr(self.transport, "disconnecting", False)
        if self._handshake is not None and not is_refused:
            handshake, self._handshake = self._handshake, None
            handshake.callback(None)

    def exchange(self, action: Send) -> Deferred[Response | NoResponse]:
        """Send a request; fires with the response, or why there is none."""
        result: Deferred[Response | NoResponse] = Deferred(lambda _: self.close())

        def done(outcome: Response | NoResponse) -> None:
            self._pending = None
            result.callback(outcome)

        self._pending = PendingResponse(
            action, now=self._reactor.seconds, later=self._reactor.callLater, done=done
        )
        self.transport.write(action.request)
        return result

    def connectionMade(self) -> None:
        """Turn off Nagle's algorithm, so that each request leaves at once."""
        self.transport.setTcpNoDelay(True)

    def dataReceived(self, data: bytes) -> None:
        """Pass bytes to the pending response; close if no request is pending."""
        if self._pending is None:
            self.close()
        else:
            self._pending.received(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """End the pending TLS handshake or request: the connection has closed."""
        # Twisted sets ``connected``, but never clears it.
        self.connected = 0
        if self._handshake is not None:
            from .connections.twisted_tls import explain

            handshake, self._handshake = self._handshake, None
            handshake.errback(ConnectionError(explain(reason.value)))
        if self._pending is not None:
            self._pending.closed()

    def is_open(self) -> bool:
        """Whether the connection can carry another request."""
        return bool(self.connected)

    def close(self) -> None:
        """Abort the connection, and drop the pending request."""
        self._handshake = None
        if self._pending is not None:
            self._pending.cancel()
            self._pending = None
        self.transport.abortConnection()


class TwistedStream(TwistedConnection):
    """A Twisted connection for the change feed, with backpressure."""

    transport: Any

    def __init__(self, reactor: Any) -> None:
        super().__init__(reactor)
        self._received = b""
        self._receiver: Deferred[None] | None = None

    def send(self, request: bytes) -> None:
        """Send the request that starts the feed."""
        self.transport.write(request)

    async def receive(self, limit_s: float) -> bytes:
        """Wait for the next bytes of the change feed; empty at its end."""
        if self.connected and not self._received:
            self._receiver = Deferred()
            try:
                await self._receiver.addTimeout(limit_s, self._reactor)
            except DeferredTimeoutError:
                raise TimeoutError from None
        piece, self._received = self._received, b""
        if not piece and (ended := self._agent_outcome) and ended.reason != CLOSED:
            raise ConnectionError(ended.reason)
        if self.connected:
            self.transport.resumeProducing()
        return piece

    def dataReceived(self, data: bytes) -> None:
        """Buffer bytes, and pause reading until ``receive`` has taken them."""
        self._received += data
        self.transport.pauseProducing()
        self._wake_receiver()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Wake a waiting ``receive``: the connection has closed."""
        super().connectionLost(reason)
        self._wake_receiver()

    def _wake_receiver(self) -> None:
        if self._receiver is not None:
            receiver, self._receiver = self._receiver, None
            receiver.callback(None)


def _start_task(work: Coroutine[Any, Any, None]) -> Deferred[None]:
    """Run an endless coroutine; cancelling the Deferred ends it without an error."""
    task = ensureDeferred(work)
    task.addErrback(lambda failure: failure.trap(CancelledError) and None)
    return task


class _QuietFactory(Factory):
    """A factory that, unlike the default, does not log its start and stop."""

    noisy = False

    def __init__(self, protocol: Callable[[], TwistedConnection]) -> None:
        self.protocol = protocol


@implementer(IResolutionReceiver)
class _Addresses:
    """Collects the IP addresses that a host name resolves to."""

    def __init__(self) -> None:
        self.complete: Deferred[list[str]] = Deferred()
        self._hosts: list[str] = []

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Do nothing; the addresses arrive in later calls."""

    def addressResolved(self, address: IAddress) -> None:
        """Collect one resolved IP address."""
        self._hosts.append(address.host)  # type: ignore[attr-defined]  # it is TCP

    def resolutionComplete(self) -> None:
        """Fire ``complete`` with the resolved addresses, each once."""
        self.complete.callback(list(dict.fromkeys(self._hosts)))
