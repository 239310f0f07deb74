"""Connections between peers over real sockets, with and without TLS."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import trustme
from twisted.internet import reactor as any_reactor
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import TestCase

from tests.process.timing import PATIENCE_S
from tests.support.certificates import write_certificate
from tests.support.peers.peer_case import KEY, FakeNode
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import Kind
from twisted_kvs.peers.envelope import PEER_PREFIX, Signer
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.peers.sockets.certificates import Certificates, TlsFiles
from twisted_kvs.peers.sockets.tls import connect_secured
from twisted_kvs.peers.transport import PooledTransport
from twisted_kvs.web.api import Answer
from twisted_kvs.web.peer_api import PeerApi
from twisted_kvs.web.port.http_port import HttpPort
from twisted_kvs.web.port.request import HttpRequest, Reply, Right, Route

reactor: Any = any_reactor
SETTINGS = Settings(gossip_progress_s=PATIENCE_S, gossip_connect_s=PATIENCE_S)


class Raw(Protocol):
    """A client that sends bytes and notes what comes when."""

    def __init__(self) -> None:
        """Hear nothing yet."""
        self.pieces: list[bytes] = []
        self.ended: Deferred[Failure] = Deferred()
        self.first: Deferred[None] = Deferred()

    def dataReceived(self, data: bytes) -> None:
        """Keep a piece."""
        self.pieces.append(data)
        if not self.first.called:
            self.first.callback(None)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Note how it ended."""
        self.ended.callback(reason.value)  # type: ignore[arg-type]  # an exception


class RealCase(TestCase):
    """A port on the loopback interface, and a transport."""

    timeout = 60
    certificates: Certificates | None = None

    def setUp(self) -> None:
        """Listen."""
        self.node = FakeNode()
        self.codec = Codec()
        # The name of a node has its port in it, so the port comes first.
        self.port = reactor.listenTCP(0, Factory(), interface="127.0.0.1")
        self.name = Name(f"127.0.0.1:{self.port.getHost().port}")
        signer = Signer(me=self.name, boot_id=9, keys=[KEY])
        gate = PeerGate(signer=signer, codec=self.codec, clock=reactor)
        operations: Any = self.node
        api = PeerApi(operations, gate=gate)
        peers = Route(api.answer, Kind.PEER, Right.PEER)
        clients = Route(self.answer_client, Kind.GET, Right.KNOWN)
        self.site = HttpPort(
            lambda r: peers if r.path.startswith(PEER_PREFIX.encode()) else clients,
            state=PortState(SETTINGS, reactor),
            gate=gate,
            reactor=reactor,
            certificates=self.certificates,
        )
        self.port.factory = self.site
        self.transport = self.make_transport(SETTINGS)
        self.addCleanup(self.check_end)

    def make_transport(self, settings: Settings) -> PooledTransport:
        """Return a transport with these time limits."""
        return PooledTransport(
            reactor,
            signer=Signer(me=Name("10.0.0.1:80"), boot_id=7, keys=[KEY]),
            codec=self.codec,
            settings=settings,
            certificates=self.certificates,
        )

    def answer_client(self, request: HttpRequest) -> Reply | Deferred[Answer]:
        """Answer a client, or keep it waiting."""
        if request.path == b"/wait":
            return Deferred()
        return Answer(200, b'{"hello": "world"}')

    async def check_end(self) -> None:
        """Check that closing ends everything."""
        await self.transport.close()
        await self.port.stopListening()
        await self.site.close(grace_s=0.1)
        for budget in (self.site.state.peers, self.site.state.clients):
            self.assertEqual((budget.requests.used, budget.body_bytes.used), (0, 0))

    async def raw(self) -> Raw:
        """Connect a client of raw bytes."""
        endpoint, client = TCP4ClientEndpoint(reactor, *self.address), Raw()
        if self.certificates is None:
            await connectProtocol(endpoint, client)
        else:
            await connect_secured(endpoint, client, self.certificates.client())
        return client

    @property
    def address(self) -> tuple[str, int]:
        """Where the port is."""
        return "127.0.0.1", self.port.getHost().port


class SecuredCase(RealCase):
    """A ``RealCase`` whose port speaks TLS."""

    def setUp(self) -> None:
        """Make a certificate, listen."""
        directory = Path(self.mktemp())
        directory.mkdir()
        files = write_certificate(directory, trustme.CA())
        self.certificates = Certificates(
            TlsFiles(
                certificate=files["KVS_TLS_CERT"],
                key=files["KVS_TLS_KEY"],
                authorities=files["KVS_TLS_CA"],
                required=True,
            )
        )
        super().setUp()
