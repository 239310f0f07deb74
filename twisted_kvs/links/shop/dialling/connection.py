"""
One connection of a shop to head office: TCP, perhaps a proxy, perhaps TLS, and HTTP.

TLS and the addresses of names are those of the nodes (``peers/sockets/``), so a shop
takes the same names and CAs.  Twisted's own endpoint refuses a name with an underscore,
and its TLS needs executable memory, which ``deploy/kvs.service`` forbids.

A connection counts the bytes that move below TLS, since one TLS record takes 8 s at 16
kbit/s.  Twisted's ``Agent`` would hide which connection carries a request, so this uses
the protocol below it.
"""

from __future__ import annotations

import os
import re
import ssl
from collections import deque
from contextlib import suppress
from functools import lru_cache
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web import client
from twisted.web.client import URI, ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.http_headers import Headers

from twisted_kvs.core.errors import PeerUnreachable
from twisted_kvs.core.release import RELEASE
from twisted_kvs.links.authorities import bundle_of
from twisted_kvs.links.shop.ways import Way
from twisted_kvs.peers.sockets.addresses import AddressBook
from twisted_kvs.peers.sockets.certificates import client_context
from twisted_kvs.peers.sockets.direct_send import EagerSender
from twisted_kvs.peers.sockets.tls import PATIENT, OneProtocol, TlsClient, TlsFailed
from twisted_kvs.service.configuration.link_proxy import LinkProxy
from twisted_kvs.web.link_api import GZIP, PATH

from . import reasons
from .patience import QUEUED_S_MAX, Patience

CONNECT_S, ANSWER_S = 10.0, 20.0
"""For how long an idle line may be silent: while connecting, and in a request."""
_PACKET_BYTES = 1000
"""A request up to this size passes a line that drops large packets."""
_TUNNEL_HEAD_BYTES_MAX = 16 * 1024
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([0-9]{3})")
_CHALLENGE = re.compile(r"(?im)^proxy-authenticate:(.*)")
_USER_AGENT = f"twisted-kvs/{RELEASE}".encode()
"""Web firewalls refuse a request without one."""
# Neither name is in the module's ``__all__``.
_HttpClient, _Request = (vars(client)[n] for n in ("HTTP11ClientProtocol", "Request"))
_T = TypeVar("_T")


class Failed(Exception):
    """A connection has failed; the message is the reason, in plain words."""


class OfficeConnection(Protocol):
    """Carries one request after another.  Its waits fail only with ``Failed``."""

    transport: Any

    def __init__(
        self, way: Way, proxy: LinkProxy | None, addresses: AddressBook, reactor: Any
    ) -> None:
        self.way, self._proxy, self._reactor = way, proxy, reactor
        self._addresses = addresses
        self._dialled: tuple[str, str] | None = None
        """The host name and the IP address of the last try to connect."""
        self._lost_by: BaseException | None = None
        self._uri = URI.fromBytes((way.url + PATH).encode())
        self._host = self._uri.host.decode().strip("[]")
        self._http, self._body = _HttpClient(), _Body()
        self._input = _Input(self._http)
        self._tls: TlsClient | None = None
        self._above: Any = None
        """The protocol that gets the input: the tunnel's, then TLS or HTTP."""
        self._sender: EagerSender | None = None
        self._moved_bytes = self._undelivered_bytes = 0
        self._waiting: Deferred[Any] | None = None
        self.is_abandoned = False
        """Whether the shop itself has closed the connection."""
        self.patience: Patience | None = None
        """Set while the connection waits for head office."""
        self.has_answered = False
        """Whether a whole answer or a page has arrived."""

    @property
    def is_unanswered(self) -> bool:
        """Whether no byte of HTTP has arrived since the last request."""
        return not self._input.has_arrived

    def note_answer(self) -> None:
        """Note that the bytes read so far were a whole answer or a page."""
        self.has_answered = True

    # The protocol of the TCP connection.

    def connectionMade(self) -> None:
        self._sender = EagerSender(self.transport)
        if self.is_abandoned:
            self.close()

    def dataReceived(self, data: bytes) -> None:
        self._moved_bytes += len(data)
        if self._above is not None:
            self._above.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._sender, self._lost_by = None, reason.value
        if self._above is not None:
            self._above.connectionLost(reason)
        self._fail_wait(reasons.LOST)

    # Requests.

    @property
    def is_reusable(self) -> bool:
        """Whether the last answer is complete, and the other end keeps listening."""
        if self._sender is None or not self.has_answered:
            return False
        return (
            self._http.state == "QUIESCENT" and not self._http.transport.disconnecting
        )

    async def post(self, token: str, data: bytes) -> Any:
        """Send a request, and return Twisted's response; ``read`` has its body."""
        headers = Headers({"Content-Type": [GZIP]})
        headers.addRawHeader("Authorization", f"Bearer {token}")
        return await self._request(b"POST", headers, _Upload(data))

    async def get(self) -> Any:
        """Ask for the identity of the cluster; otherwise like ``post``."""
        return await self._request(b"GET", Headers(), None)

    async def _request(
        self, method: bytes, headers: Headers, upload: _Upload | None
    ) -> Any:
        if self._above is None:
            try:
                await self._connect()
            except (CancelledError, Failed):
                raise
            except Exception as error:  # The status must name any cause.
                raise self._failed(error) from None
        uri, proxy = self._uri, self._proxy
        # Leave out a default port, as the rules of a web server expect.
        host = uri.netloc.removesuffix(b":443" if self._tls else b":80")
        headers.addRawHeader("Host", host)
        headers.addRawHeader("User-Agent", _USER_AGENT)
        target, keeps_open = uri.originForm, True
        if proxy and self._tls is None:
            # Tinyproxy closes after each answer, and does not announce that.
            target, keeps_open = uri.toBytes(), False
            if proxy.authorization:
                headers.addRawHeader("Proxy-Authorization", proxy.authorization)
        request = _Request(method, target, headers, upload, keeps_open)
        self._body = _Body()
        self._input.expect()
        responded = self._http.request(request).addCallback(self._body.receive)
        return await self._wait(responded, ANSWER_S, upload.length if upload else 0)

    async def read(self, silence_s: float) -> bytes:
        """Return the next bytes of the answer's body; empty at its end."""
        body = self._body
        if not (body.pieces or body.end):
            await self._wait(body.more(), silence_s)
        if body.pieces:
            return body.pieces.popleft()
        assert body.end is not None
        # A proxy may end a body by closing; the checksum of gzip shows if it is whole.
        if not body.end.check(ResponseDone, PotentialDataLoss):
            raise self._failed(body.end.value)
        return b""

    async def _connect(self) -> None:
        proxy, is_secure = self._proxy, self.way.is_secure
        host, port = (proxy.host, proxy.port) if proxy else (self._host, self._uri.port)
        try:
            await self._connect_to(host, port)
        except Failed as error:
            if proxy:
                raise Failed(f"no connection to the proxy: {error}") from None
            raise
        if proxy and is_secure:
            tunnel = _Tunnel(self._uri, proxy)
            self._hand_to(tunnel)
            await self._wait(tunnel.opened, ANSWER_S)
        if is_secure:
            # A certificate has a name without the dot of the root.
            name = self._host.removesuffix(".")
            self._tls = TlsClient(self._input, _context(self.way.ca), name)
            self._hand_to(self._tls)
            await self._wait(self._tls.secured, ANSWER_S)
        else:
            self._hand_to(self._input)

    async def _connect_to(self, host: str, port: int) -> None:
        """Connect to the first address of a host that accepts."""
        failure = Failed(reasons.NOT_IN_DNS)
        for address in await self._wait(self._addresses.find(host), CONNECT_S):
            kind = TCP6ClientEndpoint if ":" in address else TCP4ClientEndpoint
            endpoint = kind(self._reactor, address, port, CONNECT_S + QUEUED_S_MAX)
            self._dialled = host, address
            connecting = endpoint.connect(OneProtocol(self))
            try:
                await self._wait(connecting, CONNECT_S)
            except Failed as error:
                if self.is_abandoned:
                    raise
                failure = error
                self.avoid_address()
            else:
                self._addresses.worked(host, address)
                return
            finally:
                connecting.cancel()
        raise failure

    def avoid_address(self) -> None:
        """Let the next connection prefer another address of the same name."""
        if self._dialled:
            self._addresses.failed(*self._dialled)

    def _hand_to(self, protocol: Any) -> None:
        self._above = protocol
        protocol.makeConnection(self.transport)

    # Waiting.

    async def _wait(
        self, event: Deferred[_T], silence_s: float, upload_bytes: int = 0
    ) -> _T:
        # Wait on another Deferred: Twisted would wrap a cancellation in its own errors.
        waiting: Deferred[_T] = Deferred()
        event.addBoth(
            lambda result: None if waiting.called else waiting.callback(result)
        )
        self._waiting = waiting
        if self.is_abandoned:
            self._fail_wait(reasons.LOST)
        self.patience = Patience(self._reactor.seconds(), silence_s, upload_bytes)
        try:
            return await waiting
        except (CancelledError, Failed):
            raise
        except Exception as error:
            raise self._failed(error) from None
        finally:
            self._waiting = self.patience = None

    def _failed(self, error: BaseException | None) -> Failed:
        assert error is not None
        if (tls := self._tls) is not None and tls.problem and not self.has_answered:
            session, has_ca = tls.getHandle(), bool(self.way.ca)
            return Failed(
                reasons.of_tls(tls.problem, session, self._host, has_ca=has_ca)
            )
        if isinstance(error, PeerUnreachable):
            return Failed(reasons.NOT_IN_DNS)
        if isinstance(error, TlsFailed):
            error = self._lost_by or error
        return Failed(reasons.of_error(error))

    def take_moved_bytes(self) -> int:
        """Return the bytes received or acknowledged since the last call."""
        moved, self._moved_bytes = self._moved_bytes, 0
        if self._sender and self.patience and self.patience.upload_bytes:
            before = self._undelivered_bytes
            self._undelivered_bytes = self._sender.undelivered_bytes()
            moved += max(before - self._undelivered_bytes, 0)
        return moved

    def time_out(self) -> None:
        assert self.patience is not None
        is_large = self.patience.upload_bytes > _PACKET_BYTES
        may_be_mtu = self._sender is not None and (is_large or not self.has_answered)
        self._fail_wait(reasons.MAYBE_MTU if may_be_mtu else reasons.NO_ANSWER)

    def close(self) -> None:
        """Close at once, without sending the rest of an upload."""
        self.is_abandoned = True
        if self._sender is not None:
            self._sender = None
            self.transport.abortConnection()
        if self._waiting is not None:
            # Fail later, so that the link first gets the error that is the cause.
            self._reactor.callLater(0, self._fail_wait, reasons.LOST)

    def _fail_wait(self, why: str) -> None:
        if self._waiting is not None and not self._waiting.called:
            self._waiting.errback(Failed(why))


def _context(ca: str) -> ssl.SSLContext:
    """Return the TLS context for the CA of a link, or else for those of the system."""
    modified_ns = 0
    if not ca and (path := ssl.get_default_verify_paths().cafile):
        with suppress(OSError):
            modified_ns = os.stat(path).st_mtime_ns
    return _cached_context(ca, modified_ns)


@lru_cache(maxsize=4)  # To load the CAs of a system takes tens of milliseconds.
def _cached_context(ca: str, _modified_ns: int) -> ssl.SSLContext:
    context = client_context(bundle_of(ca) if ca else None)
    # Unlike a peer, head office signs no answer, and its CA may be a public one.
    context.check_hostname, context.hostname_checks_common_name = True, False
    context.set_alpn_protocols(["http/1.1", PATIENT.decode()])
    return context


class _Input(Protocol):
    """Notes input for HTTP.  The alert with which a proxy closes TLS is none."""

    def __init__(self, http: Any) -> None:
        self._http = http
        self.has_arrived = False
        """Whether there was any since ``expect``."""

    def expect(self) -> None:
        self.has_arrived = False

    def connectionMade(self) -> None:
        self._http.makeConnection(self.transport)

    def dataReceived(self, data: bytes) -> None:
        self.has_arrived = True
        self._http.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._http.connectionLost(reason)


class _Upload:
    """The body of a request, as Twisted's ``IBodyProducer``; it is written at once."""

    def __init__(self, data: bytes) -> None:
        self._data, self.length = data, len(data)

    def startProducing(self, consumer: Any) -> Deferred[None]:
        data, self._data = self._data, b""
        consumer.write(data)
        return succeed(None)

    def pauseProducing(self) -> None:
        """Do nothing, since all is written."""

    resumeProducing = stopProducing = pauseProducing


class _Body(Protocol):
    """Receives the body of an answer, no faster than it is read."""

    transport: Any

    def __init__(self) -> None:
        self.pieces = deque[bytes]()
        self.end: Failure | None = None
        self._arrived: Deferred[None] = Deferred()

    def receive(self, response: Any) -> Any:
        response.deliverBody(self)
        return response

    def more(self) -> Deferred[None]:
        """Read on; the result fires at the next piece, or at the end."""
        self._arrived = Deferred()
        self.transport.resumeProducing()
        return self._arrived

    def dataReceived(self, data: bytes) -> None:
        if data:
            self.pieces.append(data)
            if len(self.pieces) > 1:
                self.transport.pauseProducing()
            self._wake()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.end = reason
        self._wake()

    def _wake(self) -> None:
        if not self._arrived.called:
            self._arrived.callback(None)


class _Tunnel(Protocol):
    """Asks a proxy for a connection to head office (RFC 9110, section 9.3.6)."""

    transport: Any

    def __init__(self, office: URI, proxy: LinkProxy) -> None:
        host = office.host.strip(b"[]")
        address = (b"[%b]:%d" if b":" in host else b"%b:%d") % (host, office.port)
        self._request = b"CONNECT %b HTTP/1.1\r\nHost: %b\r\n" % (address, address)
        self._request += b"User-Agent: %b\r\n" % _USER_AGENT
        if proxy.authorization:
            self._request += b"Proxy-Authorization: %b\r\n" % proxy.authorization
        self._head = b""
        self.opened: Deferred[None] = Deferred()

    def connectionMade(self) -> None:
        self.transport.write(self._request + b"\r\n")

    def dataReceived(self, data: bytes) -> None:
        if self.opened.called:
            return
        self._head += data
        is_http = b"HTTP/".startswith(self._head[:5])
        is_whole = b"\n\r\n" in self._head or b"\n\n" in self._head
        if is_http and not is_whole and len(self._head) < _TUNNEL_HEAD_BYTES_MAX:
            return
        if not (is_whole and (status := _STATUS_LINE.match(self._head))):
            self.opened.errback(Failed("the proxy does not speak HTTP"))
        elif status[1].startswith(b"2"):
            self.opened.callback(None)
        else:
            head = re.split(r"\n\r?\n", self._head.decode("latin-1"))[0]
            why = reasons.of_tunnel(int(status[1]), _CHALLENGE.findall(head))
            self.opened.errback(Failed(why))
