"""Frames between the real client and the real server (R56)."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.support.peers.peer_case import (
    ANSWER,
    KEY,
    ME,
    PEER,
    Peer,
    PeerCase,
    Silent,
    answer_to,
    forward,
    version,
)
from twisted_kvs.core.errors import BadPeerMessage, PeerTimedOut
from twisted_kvs.core.messages.codec import Codec
from twisted_kvs.core.messages.peer import (
    PartAnswer,
    PeerAnswer,
    PeerRequest,
    Push,
    Refused,
)
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.limits.admission import PEER_REQUESTS_MAX
from twisted_kvs.peers.connections import NO_FRAMES_S
from twisted_kvs.peers.envelope import Signer
from twisted_kvs.peers.frames import REQUEST_BYTES_MAX, Frames
from twisted_kvs.web.port.connection import REQUEST_S

PUSH, WRITE = Push(lamport=0, versions=[]), forward(Operation.PUT)


def ends(nonce: bytes = bytes(16)) -> tuple[Frames, Frames]:
    """Return both ends, of two nodes that are halfway through a change of secret."""
    asker = Signer(me=ME, boot_id=7, keys=[KEY, b"new"])
    peer = Signer(me=PEER, boot_id=9, keys=[b"new", KEY])
    request, _ = asker.sign_request(PEER, b"", nonce=nonce)
    return asker.frames(request, 9, asks=True), peer.frames(request, 9, asks=False)


class SignatureTests(SynchronousTestCase):
    """The two ends, without a network."""

    def test_frames_arrive_in_any_pieces(self) -> None:
        """Each end reads what the other has signed, wherever TCP splits it."""
        for writer, reader in ends(), ends()[::-1]:
            for at in range(1, len(ends()[0].write(b"body"))):
                frame = writer.write(b"body")
                self.assertIsNone(reader.read(frame[:at]))
                self.assertEqual(reader.read(frame[at:]), b"body")

    def test_every_byte_is_signed(self) -> None:
        """A frame with a changed or an added byte is refused."""
        frame = ends()[0].write(b"body")
        for at, byte in enumerate(frame + b"x"):
            changed = frame[:at] + bytes([byte ^ 1]) + frame[at + 1 :]
            self.assertRaises(BadPeerMessage, ends()[1].read, changed)

    def test_frame_is_valid_in_one_place(self) -> None:
        """A frame is refused a second time, as an answer, and on another connection."""
        asker, peer = ends()
        frame = asker.write(b"body")
        peer.read(frame)
        for reader in peer, asker, ends(b"n" * 16)[1]:
            self.assertRaises(BadPeerMessage, reader.read, frame)

    def test_requests_have_a_limit(self) -> None:
        """A request that is too long is refused by its head."""
        asker, peer = ends()
        frame = asker.write(bytes(REQUEST_BYTES_MAX + 1))
        self.assertRaises(BadPeerMessage, peer.read, frame[:100])


class FramedConnectionTests(PeerCase):
    """A connection that has carried a frame."""

    def setUp(self) -> None:
        super().setUp()
        self.assertEqual([self.is_framed(PUSH), self.is_framed(PUSH)], [False, True])
        [(self.near, _)] = self.net.connections
        self.peer.node.asked.clear()

    def is_framed(self, request: PeerRequest) -> bool:
        reply = self.successResultOf(self.ask(request))
        self.assertEqual((reply.boot_id, reply.answer), (9, ANSWER))
        self.assertEqual(self.peer.node.asked[-1][:2], (ME, 7))
        return self.net.connections[-1][0].deliveries[-1].startswith(b"\0\r\n")

    def hold(self) -> Deferred[PeerAnswer]:
        held: Deferred[PeerAnswer] = Deferred()
        self.peer.node.answer = lambda _: held
        return held

    def test_frames_and_http_take_turns(self) -> None:
        """Gossip and large requests use HTTP, and both ends count all bytes."""
        large = Push(lamport=0, versions=[version(1, size=REQUEST_BYTES_MAX)])
        self.assertFalse(self.is_framed(large))
        self.successResultOf(self.ask())
        self.assertTrue(self.near.deliveries[-1].startswith(b"POST"))
        self.assertTrue(self.is_framed(WRITE))
        self.assertEqual(self.peer.node.asked[-1][2], WRITE)
        self.assertEqual(len(self.net.connections), 1)
        here, there = self.transport.traffic, self.peer.gate.traffic
        self.assertEqual((here.sent, here.received), (there.received, there.sent))

    def test_answer_may_be_large(self) -> None:
        """The largest value arrives in a frame, and the connection stays usable."""
        answer = PartAnswer(versions=[version(1, size=16 * 2**20)], more=False)
        self.peer.node.answer = lambda _: succeed(answer)
        for _ in range(2):
            got: Any = self.successResultOf(self.ask(WRITE)).answer
            self.assertTrue(got.versions[0].value == answer.versions[0].value)
        self.assertEqual(len(self.net.connections), 1)

    def test_late_write_is_cancelled(self) -> None:
        """The peer sees that the asker has run out of time."""
        held, asked = self.hold(), self.ask(WRITE, total_s=1)
        self.assertFalse(self.peer.node.asker_left())
        self.net.advance(1.1)
        self.failureResultOf(asked, PeerTimedOut)
        self.assertTrue(self.peer.node.asker_left())
        held.callback(ANSWER)
        self.assertEqual(self.peer.api.in_flight, 0)

    def test_counts_as_in_flight(self) -> None:
        """
        A frame counts towards the requests in flight, as a peer's HTTP request does.
        """
        held, in_flight = self.hold(), self.peer.site.state.peers.requests
        self.ask(WRITE)
        self.assertEqual(in_flight.used, 1)
        held.callback(ANSWER)
        self.net.flush()
        self.assertEqual(in_flight.used, 0)

    def test_slow_first_frame(self) -> None:
        """A peer that has answered frames is not taken for a proxy when it is slow."""
        answer = self.peer.node.answer
        for _ in range(2):
            self.hold()
            asked = self.ask(PUSH, total_s=0.1)
            self.net.advance(0.2)
            self.failureResultOf(asked, PeerTimedOut)
            self.peer.node.answer = answer
            self.assertFalse(self.is_framed(PUSH))
        self.assertTrue(self.is_framed(PUSH))

    def test_cancelling_reaches_the_peer(self) -> None:
        """The peer sees that the asker has given up."""
        self.hold()
        asked = self.ask(WRITE)
        asked.cancel()
        self.net.flush()
        self.failureResultOf(asked, CancelledError)
        self.assertTrue(self.peer.node.asker_left())

    def test_write_is_not_repeated(self) -> None:
        """After an internal error of the peer, a write has an unknown outcome."""
        self.peer.node.answer = lambda _: fail(ZeroDivisionError())
        self.failureResultOf(self.ask(WRITE), PeerTimedOut)
        self.assertEqual(len(self.peer.node.asked), 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_push_reaches_a_restarted_peer(self) -> None:
        """A push is repeated on a new connection, which then carries frames, too."""
        self.peer = Peer(self.net, PEER)
        self.net.listen("10.0.0.2", 80, self.peer.site)
        self.near.other.abortConnection()
        self.assertEqual([self.is_framed(PUSH), self.is_framed(PUSH)], [False, True])

    def test_stopping_peer_answers_first(self) -> None:
        """A peer takes frames while it drains, and closes after its last answer."""
        self.peer.site.state.drain()
        self.assertTrue(self.is_framed(WRITE))
        held, asked = self.hold(), self.ask(WRITE)
        self.peer.site.close(grace_s=1)
        held.callback(ANSWER)
        self.net.flush()
        self.assertEqual(self.successResultOf(asked).answer, ANSWER)
        self.assertEqual(self.net.open_connections, 0)

    def test_overloaded_peer_refuses(self) -> None:
        """The limit for messages at once holds for frames."""
        self.peer.api.in_flight = PEER_REQUESTS_MAX
        self.assertIsInstance(self.successResultOf(self.ask(WRITE)).answer, Refused)

    def test_invalid_frame_closes(self) -> None:
        """A frame that arrives twice does not reach the node again."""
        self.near.write(self.near.deliveries[-1])
        self.net.flush()
        self.assertEqual((self.peer.node.asked, self.net.open_connections), ([], 0))

    def test_incomplete_frame_has_a_time_limit(self) -> None:
        """The peer does not wait for ever for the rest of a frame."""
        self.near.write(b"\0")
        self.net.flush()
        connection: Any = self.near.other.protocol
        connection.check(self.net.seconds() + REQUEST_S)
        self.net.flush()
        self.assertEqual(self.net.open_connections, 0)


class OfferingProxy(Silent):
    """An HTTP proxy that passes on the offer of frames, and refuses them."""

    refused = 0

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        if data.startswith(b"POST"):
            answer = answer_to(data, Codec().encode(ANSWER))
            offer = b"OK\r\nConnection: kvs-frames"
            self.transport.write(answer.replace(b"OK", offer, 1))
        else:
            self.refused += 1
            self.transport.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")


class ProxyTests(PeerCase):
    """An HTTP proxy between the nodes."""

    def test_no_request_fails(self) -> None:
        """Only an idempotent request tries a frame, once a minute, and falls back."""
        proxies = self.serve(OfferingProxy)
        for request, refused in (WRITE, 0), (PUSH, 1), (PUSH, 2):
            for _ in range(5):
                self.assertEqual(self.successResultOf(self.ask(request)).answer, ANSWER)
            self.assertEqual(sum(one.refused for one in proxies), refused)
            self.net.advance(NO_FRAMES_S + 1)
