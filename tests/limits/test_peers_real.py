"""Asking peers over real sockets: what no network in memory can show."""

from __future__ import annotations

import socket
import struct
import time
from dataclasses import replace
from threading import Event
from typing import Any

from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.error import ConnectionDone
from twisted.internet.threads import deferToThread

from tests.process.peer_case import SETTINGS, Raw, RealCase, SecuredCase, reactor
from tests.process.timing import PATIENCE_S, limit_s
from tests.support.peers.peer_case import ANSWER, ASK, KEY, version
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerTimedOut, PeerUnreachable
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import PartAnswer, Push
from twisted_kvs.peers.envelope import PEER_HEADER, Signer, peer_path
from twisted_kvs.web.port.connection import LINGER_IDLE_S

PEER_PATH = peer_path(PROTOCOL_VERSION)


class PeerTests(RealCase):
    """Questions and answers."""

    async def test_questions_are_answered_without_delay(self) -> None:
        """No question waits for an acknowledgement, which would take 40 ms each."""
        await self.transport.ask(
            self.name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S
        )
        began = time.monotonic()
        for _ in range(20):
            reply = await self.transport.ask(
                self.name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S
            )
            self.assertEqual(reply.answer, ANSWER)
        self.assertLess(time.monotonic() - began, limit_s(0.7))
        self.assertEqual(self.site.connections, 1)

    async def test_many_questions_at_once_are_answered(self) -> None:
        """Questions beside each other do not get mixed up."""

        def answer(request: Any) -> Deferred[Any]:
            return succeed(PartAnswer(versions=[version(request.index)], more=False))

        self.node.answer = answer
        asked = [
            self.transport.ask(
                self.name,
                type(ASK)(session=1, index=index + 1),
                connect_s=PATIENCE_S,
                total_s=PATIENCE_S,
            )
            for index in range(50)
        ]
        replies: Any = await gatherResults(asked)
        self.assertEqual(
            [reply.answer.versions[0].counter for reply in replies],
            list(range(1, 51)),
        )

    async def test_largest_messages_travel_both_ways(self) -> None:
        """16 MiB there and back."""
        large = version(1, size=16 * 2**20)
        self.node.answer = lambda _: succeed(PartAnswer(versions=[large], more=False))
        reply: Any = await self.transport.ask(
            self.name,
            Push(lamport=0, versions=[large]),
            connect_s=PATIENCE_S,
            total_s=PATIENCE_S,
        )
        self.assertEqual(reply.answer.versions[0].value, large.value)

    async def test_host_name_is_looked_up(self) -> None:
        """A peer may be known by a name of the operating system's."""
        name = Name(f"localhost:{self.port.getHost().port}")
        # The node there goes by its address, and says so: it was reached.
        error = await self.assertFailure(
            self.transport.ask(name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S),
            Exception,
        )
        self.assertIn(self.name, str(error))

    async def test_refused_connection_is_told_at_once(self) -> None:
        """A refused connection is noticed within milliseconds."""
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            name = Name(f"127.0.0.1:{unused.getsockname()[1]}")
            began = time.monotonic()
            await self.assertFailure(
                self.transport.ask(name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S),
                PeerUnreachable,
            )
            self.assertLess(time.monotonic() - began, limit_s(0.9))

    async def test_silent_peer_is_given_up(self) -> None:
        """A peer that accepts and says nothing costs the limit, no more."""
        await self.transport.close()
        hasty = replace(SETTINGS, gossip_progress_s=1.0)
        self.transport = self.make_transport(hasty)
        with socket.socket() as silent:
            silent.bind(("127.0.0.1", 0))
            silent.listen()
            name = Name(f"127.0.0.1:{silent.getsockname()[1]}")
            began = time.monotonic()
            large = Push(lamport=0, versions=[version(1, size=16 * 2**20)])
            for request in (ASK, large):
                await self.assertFailure(
                    self.transport.ask(
                        name, request, connect_s=PATIENCE_S, total_s=PATIENCE_S
                    ),
                    PeerTimedOut,
                )
            self.assertLess(time.monotonic() - began, limit_s(4))

    async def test_restarted_peer_is_asked_again(self) -> None:
        """Connections that a restart has closed are not taken for the peer."""
        await self.transport.ask(
            self.name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S
        )
        address = self.port.getHost()
        await self.port.stopListening()
        await self.site.close(grace_s=0)
        self.site.closing = False
        self.port = reactor.listenTCP(address.port, self.site, interface=address.host)
        await self.transport.ask(
            self.name, ASK, connect_s=PATIENCE_S, total_s=PATIENCE_S
        )

    async def test_an_asker_that_has_left_is_noticed_at_once(self) -> None:
        """A busy node sees that its asker has left before it has read on."""
        asked, left, seen = Event(), Event(), []

        def answer(request: Any) -> Deferred[Any]:
            seen.append(self.node.asker_left())
            asked.set()
            # Meanwhile the reactor hears nothing.
            left.wait(PATIENCE_S)
            seen.append(self.node.asker_left())
            return succeed(ANSWER)

        self.node.answer = answer
        body = self.codec.encode(ASK)
        signer = Signer(me=Name("10.0.0.1:80"), boot_id=7, keys=[KEY])
        _, header = signer.sign_request(self.name, body, nonce=bytes(16))
        head = (
            f"POST {PEER_PATH} HTTP/1.1\r\n{PEER_HEADER}: {header.decode()}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )

        def ask_and_leave() -> None:
            with self.connect() as client:
                client.sendall(head.encode() + body)
                asked.wait(PATIENCE_S)
                # As a node does that gives up: with a reset.
                now = struct.pack("ii", 1, 0)
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, now)
            left.set()

        await deferToThread(ask_and_leave)
        self.assertEqual(seen, [False, True])

    def connect(self) -> socket.socket:
        """Connect a blocking client."""
        client = socket.create_connection(self.address, 10)
        if self.certificates is not None:
            return self.certificates.client().wrap_socket(client)
        return client


class ClientTests(RealCase):
    """Clients of raw bytes."""

    async def test_answer_comes_in_one_piece(self) -> None:
        """Status, headers and body leave in one segment."""
        client = await self.raw()
        transport: Any = client.transport
        transport.write(b"GET / HTTP/1.1\r\n\r\n")
        await client.first
        self.assertEqual(len(client.pieces), 1)
        self.assertTrue(client.pieces[0].endswith(b'{"hello": "world"}'))
        transport.loseConnection()
        await client.ended

    async def test_refused_upload_gets_its_answer(self) -> None:
        """A client that sends a large body first and reads then still reads 413."""
        client = await self.raw()
        size = 64 * 2**20
        transport: Any = client.transport
        transport.write(b"PUT /k HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % size)
        for _ in range(64):
            transport.write(bytes(2**20))
        began = time.monotonic()
        ended = await client.ended
        self.assertTrue(b"".join(client.pieces).startswith(b"HTTP/1.1 413 "))
        # In peace: a reset could have taken the answer away.
        self.assertIsInstance(ended, ConnectionDone)
        self.assertLess(time.monotonic() - began, limit_s(LINGER_IDLE_S + 20))

    async def test_hung_up_clients_leave_nothing(self) -> None:
        """A hundred clients that leave in the middle are forgotten."""
        # However busy the machine is, none of them is refused.
        self.site.state.turn._budget_s = 60.0
        clients = [await self.raw() for _ in range(100)]
        for number, client in enumerate(clients):
            transport: Any = client.transport
            transport.write(
                b"GET /wait HTTP/1.1\r\n\r\n"
                if number % 2
                else b"PUT /k HTTP/1.1\r\nContent-Length: 9999\r\n\r\nabc"
            )
        budget = self.site.state.clients
        while budget.requests.used < 100:
            await _pause()
        self.assertEqual(budget.body_bytes.used, 50 * 9999)
        for client in clients:
            aborted: Any = client.transport
            aborted.abortConnection()
            await client.ended
        while budget.requests.used:
            await _pause()
        self.assertEqual(budget.body_bytes.used, 0)


class SecuredPeerTests(SecuredCase, PeerTests):
    """Questions and answers over TLS."""

    async def test_silent_peer_is_given_up(self) -> None:
        """A peer that accepts and begins no TLS was not reached."""
        with socket.socket() as silent:
            silent.bind(("127.0.0.1", 0))
            silent.listen()
            name = Name(f"127.0.0.1:{silent.getsockname()[1]}")
            await self.assertFailure(
                self.transport.ask(name, ASK, connect_s=0.2, total_s=5), PeerUnreachable
            )


class SecuredClientTests(SecuredCase, ClientTests):
    """Clients of raw bytes over TLS."""

    async def test_what_begins_like_tls(self) -> None:
        """Garbage and a client that leaves during the handshake are no bugs."""
        for sent in (b"\x16garbage", b"\x16\x03\x01\xff\xff" + bytes(10**5), b"\x16"):
            endpoint = TCP4ClientEndpoint(reactor, *self.address)
            client = await connectProtocol(endpoint, Raw())
            client.transport.write(sent)
            await _pause()
            client.transport.loseConnection()
            await client.ended
        while self.site.connections:
            await _pause()


def _pause() -> Deferred[None]:
    paused: Deferred[None] = Deferred()
    reactor.callLater(0.01, paused.callback, None)
    return paused
