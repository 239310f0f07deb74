"""A port on a network in memory, and a client of raw bytes."""

from __future__ import annotations

import json

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import ILogObserver, LogEvent
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.support.memory_network import MemoryNetwork, MemoryTransport
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import Kind
from twisted_kvs.peers.envelope import PEER_PREFIX, Signer
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.web.api import Answer as Reply
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import HttpRequest, Right, Route

ME, PEER = Name("127.0.0.1:80"), Name("10.0.0.2:80")
KEY = b"k" * 32
PEERS = PEER_PREFIX.encode()
SETTINGS = Settings(value_bytes_max=1024)
BODY_MAX = SETTINGS.body_bytes_max
FORM = b"Content-Type: application/x-www-form-urlencoded\r\n"


class Kept:
    """A request that a test answers later."""

    def __init__(self) -> None:
        """Answer nothing yet."""
        self.answered: Deferred[Reply] = Deferred()

    def finish(self) -> None:
        """Answer."""
        self.answered.callback(Reply(200, b"{}"))


class Echo:
    """A route that returns the body of each request, delays its answers, or fails."""

    def __init__(self) -> None:
        """Answer at once."""
        self.seen: list[tuple[bytes, bytes]] = []
        self.kept: list[Kept] = []
        self.keep = False
        self.failure: Exception | None = None
        self.size = 0

    def answer(self, request: HttpRequest) -> Reply | Deferred[Reply]:
        """Answer, keep or fail."""
        self.seen.append((request.path, request.body))
        if self.failure is not None:
            raise self.failure
        if self.keep:
            self.kept.append(Kept())
            return self.kept[-1].answered
        return Reply(200, b"x" * self.size or request.body or b"{}")


@implementer(IHalfCloseableProtocol)
class Client(Protocol):
    """Keeps what the server sends; can still send when the server has finished."""

    def __init__(self) -> None:
        """Start without data."""
        self.heard = b""
        self.lost = False
        self.ended = False

    def readConnectionLost(self) -> None:
        """Note that the server has finished sending."""
        self.ended = True

    def writeConnectionLost(self) -> None:
        """Do nothing."""

    def dataReceived(self, data: bytes) -> None:
        """Keep the data."""
        self.heard += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Note that the connection is closed."""
        self.lost = True


class Answer:
    """One parsed answer."""

    def __init__(self, raw: bytes) -> None:
        """Parse the first answer in the received bytes."""
        head, _, rest = raw.partition(b"\r\n\r\n")
        status, *lines = head.split(b"\r\n")
        self.status = int(status.split(b" ")[1])
        self.headers = {
            name.lower().decode(): value.strip().decode()
            for name, _, value in (line.partition(b":") for line in lines)
        }
        length = int(self.headers.get("content-length", 0))
        self.body, self.rest = rest[:length], rest[length:]

    @property
    def is_error(self) -> bool:
        """Whether the answer is an error in the contract's format."""
        said = json.loads(self.body)
        return (
            set(said) == {"result", "msg"}
            and said["result"] == "error"
            and bool(said["msg"])
            and self.headers["content-type"] == "application/json"
        )


class ServerCase(SynchronousTestCase):
    """A site on a network in memory."""

    settings = SETTINGS
    right = Right.KNOWN
    """The right that clients need."""

    def setUp(self) -> None:
        """Listen."""
        self.net = MemoryNetwork()
        self.resource, self.peer_resource = Echo(), Echo()
        self.codec = Codec()
        gate = PeerGate(
            signer=Signer(me=ME, boot_id=1, keys=[KEY]),
            codec=self.codec,
            clock=self.net,
        )
        self.site: HttpPort = HttpPort(
            self.match,
            state=PortState(self.settings, self.net),
            gate=gate,
            reactor=self.net,
        )
        self.net.listen("127.0.0.1", 80, self.site)

    def match(self, request: HttpRequest) -> Route:
        """Return the route for peers, or the one for clients."""
        if request.path.startswith(PEERS):
            return Route(self.peer_resource.answer, Kind.PEER, Right.PEER)
        return Route(self.resource.answer, Kind.GET, self.right)

    def connect(self) -> tuple[Client, MemoryTransport]:
        """Connect a client."""
        client = Client()
        return client, self.net.connect("127.0.0.1", 80, client)

    def send(self, *pieces: bytes) -> Client:
        """Send from a new client, piece by piece."""
        client, transport = self.connect()
        for piece in pieces:
            transport.write(piece)
            self.net.flush()
        return client

    def ask(self, *pieces: bytes) -> Answer:
        """Send from a new client, and return the answer."""
        return Answer(self.send(*pieces).heard)

    def assert_nothing_left(self) -> None:
        """Close all connections; check that no request, byte or timer is left."""
        for near, _ in self.net.connections:
            near.abortConnection()
        self.net.flush()
        # Ends the turn of the reactor.
        self.net.advance(0)
        state = self.site.state
        self.assertEqual((state.header_bytes.used, state.answers.used), (0, 0))
        for budget in (state.clients, state.peers):
            self.assertEqual((budget.requests.used, budget.body_bytes.used), (0, 0))
        self.assertEqual(self.site.connections, 0)
        self.assertEqual(self.net.open_connections, 0)
        self.assertEqual(self.net.getDelayedCalls(), [])

    def tearDown(self) -> None:
        """Check that nothing is left and that no bug was logged."""
        self.assert_nothing_left()
        self.assertEqual(self.flushLoggedErrors(), [])


def put(length: int, *headers: bytes, path: bytes = b"/kv-store/k") -> bytes:
    """Return the head of a PUT."""
    lines = b"".join(header + b"\r\n" for header in headers)
    return b"PUT %b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n" % (path, lines, length)


GET = b"GET /kv-store/k HTTP/1.1\r\nHost: x\r\n\r\n"
CHUNKED = b"PUT /k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"


@implementer(ILogObserver)
class Told:
    """Keeps the lines of the request log."""

    def __init__(self) -> None:
        """Start without lines."""
        self.events: list[LogEvent] = []

    def __call__(self, event: LogEvent) -> None:
        """Keep the event, if it is such a line."""
        if event["log_namespace"] == "twisted_kvs.web.port.request_log":
            self.events.append(event)
