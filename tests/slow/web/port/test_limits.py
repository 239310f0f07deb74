"""Limits of the port: requests in flight, time, and messages of peers."""

from __future__ import annotations

import json

from hypothesis import given
from hypothesis import strategies as st

from tests.support.memory_network import MemoryTransport
from tests.support.web.port.site_case import (
    BODY_MAX,
    CHUNKED,
    GET,
    KEY,
    ME,
    PEER,
    Answer,
    Client,
    ServerCase,
    put,
)
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.settings import Settings
from twisted_kvs.limits.admission import PEER_REQUESTS_MAX
from twisted_kvs.limits.connection_limit import ConnectionLimit
from twisted_kvs.limits.outbox import BYTES_PER_S_MIN, CLOSE_S
from twisted_kvs.peers.envelope import PEER_HEADER, Signer, peer_path
from twisted_kvs.web.port.connection import (
    IDLE_S,
    LINGER_IDLE_S,
    REQUEST_S,
)

PEER_PATH = peer_path(PROTOCOL_VERSION)


class OverloadTests(ServerCase):
    """Limits for requests and bodies in flight."""

    settings = Settings(
        value_bytes_max=1024, requests_in_flight_max=3, body_bytes_in_flight_max=300_000
    )

    def test_requests_over_the_limit_are_refused_at_once(self) -> None:
        """The client gets 503 and the time to retry before it sends its body."""
        self.resource.keep = True
        for _ in range(3):
            self.send(GET)
        self.assertEqual(self.site.state.clients.requests.used, 3)
        waiting = self.send(put(10))
        for answer in (self.ask(GET), Answer(waiting.heard)):
            self.assertEqual((answer.status, answer.headers["retry-after"]), (503, "1"))
            self.assertTrue(answer.is_error)
        self.assertEqual(len(self.resource.kept), 3)

    def test_refused_request_without_a_body_keeps_its_connection(self) -> None:
        """The client can retry over the same connection."""
        self.resource.keep = True
        kept = [self.send(GET) for _ in range(3)]
        client, transport = self.connect()
        transport.write(GET)
        self.net.flush()
        self.assertEqual(Answer(client.heard).status, 503)
        for request in self.resource.kept:
            request.finish()
        self.resource.keep = False
        transport.write(GET)
        self.net.flush()
        self.assertEqual(Answer(Answer(client.heard).rest).status, 200)
        self.assertEqual([Answer(one.heard).status for one in kept], [200] * 3)

    def test_request_counts_from_the_end_of_its_headers(self) -> None:
        """A request counts until it is answered; an idle connection does not count."""
        client, transport = self.connect()
        for piece, count in (
            (b"PUT /k HTTP/1.1\r\n", 0),
            (b"Content-Length: 2\r\n", 0),
            (b"\r\n", 1),
            (b"a", 1),
            (b"b", 0),
        ):
            transport.write(piece)
            self.net.flush()
            self.assertEqual(self.site.state.clients.requests.used, count, piece)
        self.assertEqual(Answer(client.heard).status, 200)

    def test_hung_up_request_counts_no_longer(self) -> None:
        """A request stops counting when its client leaves, at any stage."""
        self.resource.keep = True
        for pieces in (
            (GET,),
            (put(10), b"abc"),
            (put(3) + b"abc",),
            (CHUNKED, b"3\r\nabc"),
        ):
            self.send(*pieces)
            self.assertEqual(self.site.state.clients.requests.used, 1)
            self.net.connections[-1][0].abortConnection()
            self.net.flush()
            self.assertEqual(self.site.state.clients.requests.used, 0)
            self.assertEqual(self.site.state.clients.body_bytes.used, 0)

    def test_answer_after_the_client_left_is_dropped(self) -> None:
        """A route may answer a client that has left."""
        self.resource.keep = True
        self.send(GET)
        self.net.connections[-1][0].abortConnection()
        self.net.flush()
        self.resource.kept[0].finish()
        self.net.flush()

    def test_bytes_of_bodies_over_the_limit_are_refused(self) -> None:
        """The client gets 503 for the announced length, before it sends the body."""
        self.send(put(130_000))
        self.send(put(130_000))
        answer = self.ask(put(130_000))
        self.assertEqual((answer.status, answer.headers["retry-after"]), (503, "1"))
        self.assertEqual(self.ask(GET).status, 200)
        self.assertEqual(self.site.state.clients.body_bytes.used, 260_000)

    def test_bytes_of_chunked_bodies_count_as_they_come(self) -> None:
        """A body without a length gets 503 as soon as it exceeds the limit."""
        self.send(put(130_000))
        self.send(put(130_000))
        client = self.send(CHUNKED, b"9c40\r\n" + b"x" * 40_000 + b"\r\n")
        self.assertEqual(client.heard, b"")
        self.assertEqual(self.site.state.clients.body_bytes.used, 300_000)
        self.net.connections[-1][0].write(b"1\r\nx\r\n")
        self.net.flush()
        self.assertEqual(Answer(client.heard).status, 503)
        self.assertEqual(self.site.state.clients.body_bytes.used, 260_000)

    @given(st.data())
    def test_counters_return_to_zero(self, data: st.DataObject) -> None:
        """After any sequence of client actions, no request or byte is still counted."""
        self.resource.keep = data.draw(st.booleans())
        clients: list[MemoryTransport] = []
        pieces = st.sampled_from(
            [
                GET,
                put(5),
                put(100_000),
                put(BODY_MAX + 1),
                b"abcde",
                b"x" * 50_000,
                CHUNKED,
                b"5\r\nabcde\r\n",
                b"0\r\n\r\n",
                b"garbage\r\n\r\n",
            ]
        )
        for action in data.draw(
            st.lists(
                st.sampled_from(["connect", "send", "abort", "lose", "answer", "time"]),
                min_size=10,
                max_size=40,
            )
        ):
            if action == "connect":
                clients.append(self.connect()[1])
            elif action == "answer":
                if self.resource.kept:
                    self.resource.kept.pop().finish()
            elif action == "time":
                self.net.advance(data.draw(st.sampled_from([0.1, 3.0, 31.0])))
            elif clients:
                transport = data.draw(st.sampled_from(clients))
                if action == "send":
                    transport.write(data.draw(pieces))
                elif action == "abort":
                    transport.abortConnection()
                else:
                    transport.loseConnection()
            self.net.flush()
            budget = self.site.state.clients
            self.assertTrue(
                0 <= budget.requests.used <= 3 and budget.body_bytes.used <= 300_000
            )
        self.resource.kept.clear()
        self.assert_nothing_left()
        self.assertEqual(self.flushLoggedErrors(), [])


class TimeTests(ServerCase):
    """Idle and slow connections."""

    def test_idle_connection_is_closed(self) -> None:
        """The limit exceeds that of load balancers, which may be 600 s."""
        self.assertGreater(IDLE_S, 600)
        client = self.send(GET)
        self.net.advance(IDLE_S - 2)
        self.assertFalse(client.lost)
        self.net.advance(4)
        self.assertTrue(client.lost)

    def test_connection_that_never_says_anything_is_closed(self) -> None:
        """The limit for idle connections also applies before the first request."""
        client, _ = self.connect()
        self.net.advance(IDLE_S + 2)
        self.assertTrue(client.lost)

    def test_requests_keep_a_connection_alive(self) -> None:
        """A connection that is used now and then is kept."""
        client, transport = self.connect()
        for _ in range(4):
            transport.write(GET)
            self.net.advance(IDLE_S - 10)
        self.assertFalse(client.lost)

    def test_slow_requests_are_cut_off(self) -> None:
        """A client that sends its head or body too slowly gets 408."""
        for head in (b"GET /k HT", b"GET /k HTTP/1.1\r\nX: y", put(100), CHUNKED):
            client, transport = self.connect()
            transport.write(head)
            for _ in range(int(REQUEST_S) - 2):
                self.net.advance(1)
                transport.write(b"1")
            self.assertFalse(client.lost)
            self.net.advance(4)
            self.assertFalse(client.lost)
            self.assertEqual(self.site.state.clients.requests.used, 0)
            self.net.advance(LINGER_IDLE_S + 2)
            self.assertTrue(client.lost)
            answer = Answer(client.heard)
            self.assertEqual(answer.status, 408)
            self.assertTrue(answer.is_error)
            self.assertEqual(self.site.state.clients.requests.used, 0)

    def test_slow_requests_of_v1_are_told_a_code(self) -> None:
        """The error for a slow request has a code if its path is under ``/v1/``."""
        for header in (b"Accept: x", b"Expect: 100-continue"):
            client = self.send(put(100, header, path=b"/v1/batch"))
            self.net.advance(REQUEST_S + 2)
            _, _, body = client.heard.rpartition(b"\r\n\r\n")
            self.assertEqual(json.loads(body)["code"], "request_timed_out")

    def test_answer_may_take_its_time(self) -> None:
        """The port limits the time of clients, not that of routes."""
        self.resource.keep = True
        client = self.send(GET)
        self.net.advance(REQUEST_S + IDLE_S)
        self.resource.kept[0].finish()
        self.net.flush()
        self.assertEqual(Answer(client.heard).status, 200)
        self.assertFalse(client.lost)

    def test_client_that_does_not_read_is_cut_off(self) -> None:
        """The time to read an answer is limited and depends on its size."""
        self.resource.size = 10_000_000
        for head in (GET, b"GET /k HTTP/1.0\r\n\r\n"):
            _, transport = self.connect()
            transport.pauseProducing()
            transport.write(head)
            allowed_s = self.resource.size / BYTES_PER_S_MIN
            self.net.advance(CLOSE_S + allowed_s - 4)
            self.assertEqual(self.site.connections, 1)
            self.net.advance(6)
            self.assertEqual(self.site.connections, 0)

    def test_pipelined_requests_wait_for_the_reader(self) -> None:
        """A client that does not read makes the node keep at most two answers."""
        self.resource.size = 200_000
        for request in (GET, put(1, b"Upgrade: x") + b"a"):
            client, transport = self.connect()
            transport.pauseProducing()
            transport.write(request * 9)
            self.net.flush()
            self.assertLess(self.site.state.answers.used, 3 * self.resource.size)
            transport.resumeProducing()
            self.net.flush()
            self.assertEqual(client.heard.count(b"200 OK"), 9)
            self.assertEqual(self.site.state.answers.used, 0)

    def test_close_waits_for_answers(self) -> None:
        """A shutdown closes idle connections at once, and others after their answer."""
        idle = self.send(GET)
        self.resource.keep = True
        asked = self.send(GET)
        sending, transport = self.connect()
        transport.write(put(3) + b"ab")
        self.net.flush()
        done = self.site.close(grace_s=5)
        self.net.flush()
        self.assertTrue(idle.lost)
        self.assertNoResult(done)
        transport.write(b"c")
        self.net.flush()
        for request in self.resource.kept:
            request.finish()
        self.net.flush()
        self.successResultOf(done)
        for client in (asked, sending):
            answer = Answer(client.heard)
            self.assertEqual(
                (answer.status, answer.headers["connection"]), (200, "close")
            )

    def test_close_does_not_wait_for_ever(self) -> None:
        """``close`` waits for a running request, until its caller cancels the wait."""
        self.resource.keep = True
        asked = self.send(GET)
        done = self.site.close(grace_s=5)
        self.net.advance(12)
        self.assertNoResult(done)
        done.cancel()
        self.net.advance(0.1)
        self.successResultOf(done)
        self.assertEqual(asked.heard, b"", "the request may still be executed")
        self.successResultOf(self.site.close(grace_s=5))


class PeerGateTests(ServerCase):
    """Messages of peers."""

    def setUp(self) -> None:
        """Create the signer of a peer."""
        super().setUp()
        self.peer = Signer(me=PEER, boot_id=2, keys=[KEY])

    def head(
        self, body: bytes, *, header: bytes | None = None, length: int = -1
    ) -> bytes:
        """Return the head of a peer's request."""
        self.envelope, signed = self.peer.sign_request(ME, body, nonce=b"n" * 16)
        return b"POST %b HTTP/1.1\r\n%b: %b\r\nContent-Length: %d\r\n\r\n" % (
            PEER_PATH.encode(),
            PEER_HEADER.encode(),
            signed if header is None else header,
            len(body) if length < 0 else length,
        )

    def refusal(self, client: Client) -> Refused:
        """Verify and decode a signed refusal."""
        answer = Answer(client.heard)
        header = answer.headers[PEER_HEADER.lower()].encode()
        self.assertEqual(answer.status, 200)
        self.peer.verify_answer([header], self.envelope)
        said = self.codec.decode_answer(answer.body)
        assert isinstance(said, Refused)
        return said

    def test_signed_body_reaches_the_peers_resource(self) -> None:
        """A signed body may exceed the limit for clients."""
        body = b"x" * (BODY_MAX + 100)
        self.assertEqual(self.ask(self.head(body), body[:7], body[7:]).body, body)
        self.assertEqual(self.resource.seen, [])
        self.assertEqual(self.peer_resource.seen[0][1], body)

    def test_peers_get_in_beyond_the_limit_of_connections(self) -> None:
        """A peer is answered even if clients use all connections."""
        self.site.state.connection_limit = ConnectionLimit(1)
        self.send(put(5))
        body = b"from a peer"
        asking = self.send(self.head(body), body)
        self.assertEqual(Answer(asking.heard).body, body)
        self.assertFalse(asking.lost)
        self.assertEqual(
            (
                self.site.state.connection_limit.clients,
                self.site.state.connection_limit.peers,
            ),
            (1, 1),
        )
        self.assertEqual(self.ask(GET).status, 503)

    def test_unsigned_body_is_not_read(self) -> None:
        """A message without a valid signature gets 400 before its body is read."""
        body = b"x" * 1000
        for head in (
            self.head(body, header=b"garbage"),
            self.head(body, length=999),
            self.head(body, length=0),
            put(1000, path=PEER_PATH.encode()),
            b"GET %b HTTP/1.1\r\n\r\n" % PEER_PATH.encode(),
            b"GET /kvs-peer/ HTTP/1.1\r\n\r\n",
        ):
            client, transport = self.connect()
            transport.write(head)
            self.net.flush()
            answer = Answer(client.heard)
            self.assertEqual(answer.status, 400)
            self.assertTrue(answer.is_error)
            self.assertEqual(self.site.state.peers.requests.used, 0)
            self.assertEqual(self.site.state.peers.body_bytes.used, 0)
        self.assertEqual(self.peer_resource.seen, [])

    def test_peers_and_clients_have_separate_limits(self) -> None:
        """A node that is overloaded by peers still serves clients, and vice versa."""
        limit = self.settings.body_bytes_in_flight_max
        peers, clients = self.site.state.peers, self.site.state.clients
        peers.enter(limit)
        self.assertEqual(self.ask(put(3) + b"abc").status, 200)
        refused = self.refusal(self.send(self.head(b"body")))
        self.assertEqual(refused.status, 503)
        peers.leave(limit)
        clients.enter(limit)
        self.assertEqual(self.ask(self.head(b"body") + b"body").status, 200)
        clients.leave(limit)

    def test_too_many_requests_of_peers_are_refused_signed(self) -> None:
        """The 503 is signed, so the peer can trust it."""
        self.site.state.peers.requests.take(PEER_REQUESTS_MAX)
        for head in (self.head(b"body"), self.head(b"")):
            self.assertEqual(self.refusal(self.send(head)).status, 503)
        self.site.state.peers.requests.give_back(PEER_REQUESTS_MAX)

    def test_bug_in_the_peers_resource_is_answered_signed(self) -> None:
        """The peer gets a signed 500 without details."""
        self.peer_resource.failure = ZeroDivisionError("secret detail")
        refused = self.refusal(self.send(self.head(b"body") + b"body"))
        self.assertEqual(refused.status, 500)
        self.assertNotIn("secret", refused.message)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
