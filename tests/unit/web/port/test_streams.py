"""Streamed answers on a network in memory, for requests read by either parser."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import globalLogPublisher

from tests.support.memory_network import MemoryTransport
from tests.support.web.fakes import no_link
from tests.support.web.port.site_case import (
    GET,
    SETTINGS,
    Answer,
    Client,
    ServerCase,
    Told,
)
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.errors import Unanswered, Unauthorized
from twisted_kvs.core.memory_limits import PLENTY
from twisted_kvs.limits.outbox import CLOSE_S
from twisted_kvs.limits.port import SWEEP_S
from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Stream
from twisted_kvs.web.port.client_gate import ClientGate
from twisted_kvs.web.port.connection import IDLE_S, READ_AHEAD_BYTES
from twisted_kvs.web.port.open_stream import TOKEN_CHECK_S
from twisted_kvs.web.port.request import HttpRequest, Reply, Right, Route

WATCH = b"GET /watch HTTP/1.1\r\nHost: x\r\n\r\n"
OLD = b"GET /watch HTTP/1.0\r\n\r\n"
END = b"0\r\n\r\n"
STREAMS_MAX = 3


class Feed:
    """Pieces that a test provides, one after another."""

    def __init__(self, *pieces: bytes | None) -> None:
        """Start with these pieces."""
        self._pieces = list(pieces)
        self._awaited: Deferred[bytes | None] | None = None
        self.asked = self.closed = 0
        self.bug: Exception | None = None

    async def next(self) -> bytes | None:
        """Return the next piece, or wait for it."""
        assert self._awaited is None, "asked for two at once"
        self.asked += 1
        if self._pieces:
            return self._pieces.pop(0)
        self._awaited = Deferred()
        return await self._awaited

    def give(self, piece: bytes | None) -> None:
        """Provide the awaited piece."""
        assert self._awaited is not None
        awaited, self._awaited = self._awaited, None
        awaited.callback(piece)

    def fail(self, error: Exception) -> None:
        """Fail instead of providing the awaited piece."""
        assert self._awaited is not None
        self._awaited.errback(error)

    def close(self) -> None:
        """Count the call, or fail."""
        self.closed += 1
        if self.bug is not None:
            raise self.bug


class StreamCase(ServerCase):
    """A port with an operation that answers with streams."""

    settings = replace(SETTINGS, streams_max=STREAMS_MAX, requests_in_flight_max=1)

    def setUp(self) -> None:
        """Start without streams."""
        super().setUp()
        self.feeds: list[Feed] = []
        self.prepared: list[Feed] = []
        self.late: Deferred[Reply] | None = None

    def match(self, request: HttpRequest) -> Route:
        """Return the route of a request."""
        if request.path == b"/watch":
            return Route(self.watch, Kind.LIST, Right.READ)
        return super().match(request)

    def watch(self, request: HttpRequest) -> Reply | Deferred[Reply]:
        """Answer with a stream, at once or later."""
        self.feeds.append(self.prepared.pop(0) if self.prepared else Feed())
        return self.late or self.stream()

    def stream(self) -> Stream:
        """Return the stream of the last feed."""
        return Stream(self.feeds[-1], "application/x-ndjson", (("KVS-Stale", "true"),))

    def watchers(self, *feeds: Feed) -> Iterator[tuple[Client, Feed]]:
        """Start a stream by each parser; ours reads only heads that arrive whole."""
        for at, pieces in enumerate(([WATCH], [WATCH[:1], WATCH[1:]])):
            self.prepared += feeds[at : at + 1]
            yield self.send(*pieces), self.feeds[-1]

    def freeze(self, client: Client) -> MemoryTransport:
        """Let a client stop reading; return the server's transport."""
        transport: Any = client.transport
        server: MemoryTransport = transport.other
        server.frozen = True
        return server

    def assert_sent(self, client: Client, body: bytes) -> None:
        """Check for a complete head and exactly this body."""
        head, _, sent = client.heard.partition(b"\r\n\r\n")
        self.assertIn(b"Transfer-Encoding: chunked\r\n", head)
        self.assertNotIn(b"Content-Length", head)
        self.assertIn(b"X-Accel-Buffering: no\r\n", head)
        self.assertEqual(sent, body)

    def tearDown(self) -> None:
        """Check that each feed was closed once and that no stream is still counted."""
        super().tearDown()
        self.assertEqual([feed.closed for feed in self.feeds], [1] * len(self.feeds))
        self.assertEqual(self.site.state.streams.used, 0)


class StreamTests(StreamCase):
    """What a client receives, and when the next piece is asked for."""

    def test_pieces_arrive_as_they_come(self) -> None:
        """The head and each piece are sent at once; the connection stays open."""
        for client, feed in self.watchers():
            answer = Answer(client.heard)
            self.assertEqual(answer.status, 200)
            self.assertEqual(answer.headers["content-type"], "application/x-ndjson")
            self.assertEqual(answer.headers["kvs-stale"], "true")
            self.assert_sent(client, b"")
            feed.give(b"first\n")
            self.net.flush()
            self.assert_sent(client, b"6\r\nfirst\n\r\n")
            feed.give(b"")
            self.net.flush()
            feed.give(b"x" * 17)
            self.net.flush()
            feed.give(None)
            self.net.flush()
            whole = b"6\r\nfirst\n\r\n11\r\n" + b"x" * 17 + b"\r\n" + END
            self.assert_sent(client, whole)
            self.assertEqual((feed.closed, client.lost), (1, False))

    def test_chunks_that_take_time(self) -> None:
        """Each is sent when it is ready, and no timer outlives the client."""
        clock = self.net

        class Ticks:
            async def next(self) -> bytes | None:
                await deferLater(clock, 1.0)
                return b"tick\n"

            def close(self) -> None:
                pass

        self.patch(self, "watch", lambda _: Stream(Ticks(), "application/x-ndjson"))
        client = self.send(WATCH)
        self.net.advance(3.5)
        self.assertEqual(client.heard.count(b"tick\n"), 3)
        assert client.transport is not None
        client.transport.loseConnection()
        self.net.flush()
        self.assertEqual(self.net.getDelayedCalls(), [])
        self.feeds.clear()

    def test_a_stream_that_comes_later(self) -> None:
        """A stream that comes after its client has left is closed."""
        for leaves in (False, True):
            for pieces in ([WATCH], [WATCH[:1], WATCH[1:]]):
                self.late = Deferred()
                client, transport = self.connect()
                for piece in pieces:
                    transport.write(piece)
                    self.net.flush()
                self.assertEqual(self.site.state.clients.requests.used, 1)
                if leaves:
                    transport.loseConnection()
                    self.net.flush()
                self.late.callback(self.stream())
                self.net.flush()
                self.assertEqual(self.site.state.clients.requests.used, 0)
                self.assertEqual(bool(client.heard), not leaves)
                self.assertEqual(self.feeds[-1].closed, leaves)

    def test_clients_without_chunks(self) -> None:
        """An HTTP/1.0 client gets the bare pieces, and then the connection closes."""
        self.prepared = [Feed(b"a\n", b"b\n", None)]
        client = self.send(OLD)
        head, _, body = client.heard.partition(b"\r\n\r\n")
        self.assertNotIn(b"Transfer-Encoding", head)
        self.assertIn(b"Connection: close", head)
        # nginx speaks HTTP/1.0 to servers, unless it is told otherwise.
        self.assertIn(b"X-Accel-Buffering: no", head)
        self.assertEqual((body, client.lost), (b"a\nb\n", True))

    def test_head(self) -> None:
        """HEAD gets the headers of GET, and then the next request is answered."""
        for pieces in ([b"HEAD", WATCH[3:]], [b"HEAD" + WATCH[3:]]):
            told = Answer(self.send(*pieces, GET).heard)
            self.assertEqual(told.headers["kvs-stale"], "true")
            self.assertEqual(Answer(told.rest).status, 200)

    def test_pipelined_requests_wait(self) -> None:
        """Requests sent during a stream are answered later, and take little memory."""
        for pieces in ([WATCH + GET], [WATCH[:1], WATCH[1:] + GET], [WATCH, GET]):
            client = self.send(*pieces)
            self.assertEqual(self.resource.seen, [])
            self.feeds[-1].give(None)
            self.net.flush()
            self.assertIn(END + b"HTTP/1.1 200 OK", client.heard)
            self.resource.seen.clear()

        _, transport = self.connect()
        transport.write(WATCH + GET * 10_000)
        for _ in range(10):
            self.net.flush()
            self.feeds[-1].give(b"x" * 100_000)
        self.net.flush()
        arrived = sum(map(len, transport.deliveries))
        self.assertLess(arrived, READ_AHEAD_BYTES + 64 * 1024)

    def test_a_piece_is_asked_for_when_the_last_was_taken(self) -> None:
        """For a client that does not read, the node keeps only one piece."""
        for pieces in ([WATCH], [WATCH[:1], WATCH[1:]]):
            feed = Feed(*[b"!" * 100_000] * 50, None)
            self.prepared = [feed]
            client, transport = self.connect()
            transport.other.frozen = True
            for piece in pieces:
                transport.write(piece)
                self.net.flush()
            self.net.advance(CLOSE_S - SWEEP_S)
            self.assertEqual((feed.asked, client.heard), (1, b""))
            transport.other.frozen = False
            self.net.flush()
            self.assertEqual(client.heard.count(b"!"), 5_000_000)
            self.assertTrue(client.heard.endswith(END))
            self.assertEqual(feed.closed, 1)


class EndTests(StreamCase):
    """Why a stream ends, other than by its last piece."""

    def test_client_leaves(self) -> None:
        """The feed is closed, and a piece that still arrives is dropped."""
        for client, feed in self.watchers():
            assert client.transport is not None
            client.transport.loseConnection()
            self.net.flush()
            self.assertEqual(feed.closed, 1)
            feed.give(b"late")

    def test_a_bug_while_a_stream_is_closed(self) -> None:
        """The bug is logged, and the connection is closed all the same."""
        for client, feed in self.watchers():
            feed.bug = ValueError("a bug")
            assert client.transport is not None
            client.transport.loseConnection()
            self.net.flush()
            self.assertEqual(self.site.connections, 0)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 2)

    def test_client_takes_nothing(self) -> None:
        """The client is disconnected after 15 s, plus 1 s for each 64 KiB unread."""
        for client, feed in self.watchers():
            server = self.freeze(client)
            self.net.advance(CLOSE_S * 2)
            feed.give(b"x" * 100_000)
            self.net.advance(CLOSE_S - SWEEP_S)
            self.assertTrue(server.connected)
            self.net.advance(2 + 2 * SWEEP_S)
            self.assertFalse(server.connected)
            self.assertEqual(feed.closed, 1)

    def test_clients_that_take_nothing_leave_room_for_answers(self) -> None:
        """Unread pieces may use only half of the limit for unread answers."""
        size = PLENTY.answers_bytes // 2 - 1000
        servers = []
        for client, feed in self.watchers():
            servers.append(self.freeze(client))
            feed.give(b"x" * size)
            self.net.flush()
        self.assertEqual([server.connected for server in servers], [True, False])
        self.assertEqual(self.ask(GET).status, 200)

    def test_one_piece_may_use_more(self) -> None:
        """In a small node, the line of the largest value exceeds half of the limit."""
        servers = []
        for client, feed in self.watchers():
            servers.append(self.freeze(client))
            feed.give(b"x" * (PLENTY.answers_bytes * 2 // 3))
            self.net.flush()
        self.assertEqual([server.connected for server in servers], [True, False])

    def test_an_error_does_not_look_like_the_end(self) -> None:
        """After an error, the connection closes without the last chunk."""
        for error in (Unanswered("no replica answers"), ValueError("a bug")):
            for client, feed in self.watchers():
                feed.give(b"a")
                self.net.flush()
                feed.fail(error)
                self.net.flush()
                self.assert_sent(client, b"1\r\na\r\n")
                self.assertTrue(client.lost)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 2)

    def test_the_node_drains(self) -> None:
        """Streams end after a whole piece, within a second; new ones are refused."""
        watching = list(self.watchers())
        watching[0][1].give(b"a")
        self.net.flush()
        self.site.state.drain()
        self.net.advance(SWEEP_S + 0.1)
        for (client, feed), body in zip(watching, (b"1\r\na\r\n", b""), strict=True):
            self.assert_sent(client, body + END)
            self.assertEqual(feed.closed, 1)
        for client, _ in self.watchers():
            self.assertEqual(Answer(client.heard).status, 503)

    def test_the_node_stops(self) -> None:
        """Closing the port ends each stream with a last chunk, and its connection."""
        watching = list(self.watchers())
        closed = self.site.close(grace_s=5)
        self.net.flush()
        self.successResultOf(closed)
        for client, _ in watching:
            self.assert_sent(client, END)
            self.assertTrue(client.lost)

    def test_a_token_that_is_not_valid_any_more(self) -> None:
        """A stream ends soon after its token has expired or was revoked."""
        token = AccessToken("shop", frozenset({"read"}), "", 60.0)
        valid = True

        def decode(_: bytes) -> AccessToken:
            if valid:
                return token
            raise Unauthorized("revoked")

        def wall_us() -> int:
            return int(self.net.seconds() * 1e6)

        self.site.client_gate = ClientGate(decode, wall_us, no_link)
        watching = list(self.watchers())
        self.net.advance(20)
        for client, _ in watching:
            self.assert_sent(client, b"")
        valid = False
        self.net.advance(TOKEN_CHECK_S + SWEEP_S)
        for client, _ in watching:
            self.assert_sent(client, END)
        valid = True
        watching = list(self.watchers())
        self.net.advance(60 + TOKEN_CHECK_S + SWEEP_S - self.net.seconds())
        for client, _ in watching:
            self.assert_sent(client, END)


class LimitTests(StreamCase):
    """Streams do not use the limits of other requests."""

    def test_streams_have_a_limit_of_their_own(self) -> None:
        """Further streams get 503; streams are neither requests in flight nor idle."""
        for _ in range(STREAMS_MAX):
            self.send(WATCH)
        self.assertEqual(self.site.state.clients.requests.used, 0)
        self.assertEqual(self.site.state.streams.used, STREAMS_MAX)
        for client, feed in self.watchers():
            answer = Answer(client.heard)
            self.assertEqual((answer.status, answer.is_error), (503, True))
            self.assertEqual((feed.asked, feed.closed), (0, 1))
        self.assertEqual(self.ask(GET).status, 200)
        self.net.advance(IDLE_S * 2)
        self.assertEqual(self.site.state.streams.used, STREAMS_MAX)
        self.feeds[0].give(None)
        self.net.flush()
        self.assertTrue(self.send(WATCH).heard.startswith(b"HTTP/1.1 200"))

    def test_counted_and_logged_once_at_the_end(self) -> None:
        """The log has the duration of a stream, but the latency metric ignores it."""
        told = Told()
        globalLogPublisher.addObserver(told)
        self.addCleanup(globalLogPublisher.removeObserver, told)
        self.site.logs_requests = True
        counted = self.site.state.requests.kinds[Kind.LIST]
        watching = list(self.watchers())
        self.net.advance(3)
        self.assertEqual((counted.statuses[200], told.events), (0, []))
        watching[0][1].give(None)
        assert watching[1][0].transport is not None
        watching[1][0].transport.loseConnection()
        self.net.flush()
        self.assertEqual(counted.statuses[200], 2)
        self.assertEqual(sum(counted.seconds.counts), 0)
        self.assertEqual([round(one["ms"]) for one in told.events], [3000, 3000])
