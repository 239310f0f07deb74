"""Limits for connections, unfinished heads, unread answers and reactor turns."""

from __future__ import annotations

import itertools
from dataclasses import replace

from twisted.internet.task import Clock

from tests.support.web.port.site_case import (
    CHUNKED,
    GET,
    SETTINGS,
    Answer,
    Client,
    ServerCase,
    put,
)
from twisted_kvs.core.memory_limits import PLENTY
from twisted_kvs.limits import admission
from twisted_kvs.limits.connection_limit import OVER_LIMIT_MAX
from twisted_kvs.web.port.connection import OVER_LIMIT_S
from twisted_kvs.web.port.readers import HEAD_BYTES_MAX
from twisted_kvs.web.port.request import Right

CONNECTIONS_MAX = 4


class CrowdCase(ServerCase):
    """A port that can be overloaded."""

    def assert_refused(self, answer: Answer) -> None:
        """Check for a 503 that says when to retry."""
        self.assertEqual((answer.status, answer.is_error), (503, True))
        self.assertEqual(answer.headers["retry-after"], "1")


class ConnectionTests(CrowdCase):
    """A port that allows few connections."""

    settings = replace(SETTINGS, connections_max=CONNECTIONS_MAX)

    def clients(self, count: int, sent: bytes = b"") -> list[Client]:
        """Connect clients, and let each send something."""
        return [self.send(*([sent] if sent else [])) for _ in range(count)]

    def test_the_longest_idle_connection_gives_way(self) -> None:
        """At the limit, a new connection replaces the one that was idle longest."""
        idle = self.clients(CONNECTIONS_MAX)
        newcomer = self.send(GET)
        self.assertEqual(Answer(newcomer.heard).status, 200)
        self.assertEqual([bool(c.lost) for c in idle], [True, False, False, False])

    def test_replaced_connection_gets_its_answer(self) -> None:
        """An idle connection that is closed for another one gets its pending answer."""
        client, transport = self.connect()
        self.clients(CONNECTIONS_MAX - 1, put(5))
        transport.write(GET)
        while not self.resource.seen:
            self.assertTrue(self.net.step())
        self.connect()
        self.net.flush()
        self.assertEqual(Answer(client.heard).status, 200)
        self.assertTrue(client.lost)

    def test_connection_that_reads_its_answer_is_not_idle(self) -> None:
        """The connection stays open, and an idle one is closed instead."""
        self.resource.size = 1_000_000
        reading, transport = self.connect()
        transport.pauseProducing()
        transport.write(GET)
        self.net.flush()
        idle = self.clients(CONNECTIONS_MAX)
        self.net.flush()
        self.assertTrue(idle[0].lost)
        transport.resumeProducing()
        self.net.flush()
        self.assertEqual(len(Answer(reading.heard).body), self.resource.size)

    def test_busy_connections_stay(self) -> None:
        """If no connection is idle, a new one gets 503 and the others stay open."""
        busy = self.clients(CONNECTIONS_MAX, put(5))
        for request in (GET, put(3) + b"abc"):
            answer = self.ask(request)
            self.assert_refused(answer)
            self.assertEqual(answer.headers["connection"], "close")
        self.assertFalse(any(c.lost for c in busy))

    def test_room_that_is_free_again_is_used(self) -> None:
        """After a connection has closed, the next one is answered."""
        connections = [self.connect() for _ in range(CONNECTIONS_MAX)]
        for _, transport in connections:
            transport.write(put(5))
        self.net.flush()
        self.assert_refused(self.ask(GET))
        connections[0][1].loseConnection()
        self.net.flush()
        self.assertEqual(self.ask(GET).status, 200)

    def test_silent_connection_over_the_limit(self) -> None:
        """A connection over the limit that sends nothing is closed within seconds."""
        self.clients(CONNECTIONS_MAX, put(5))
        silent = self.send()
        self.net.advance(OVER_LIMIT_S / 2)
        self.assertFalse(silent.lost)
        for _ in range(3):
            self.net.advance(OVER_LIMIT_S / 2)
            self.net.flush()
        self.assertTrue(silent.lost)

    def test_number_of_connections_over_the_limit(self) -> None:
        """A port has at most ``OVER_LIMIT_MAX`` connections over the limit."""
        self.clients(CONNECTIONS_MAX, put(5))
        beyond = self.clients(OVER_LIMIT_MAX + 10)
        self.net.flush()
        self.assertEqual(self.site.connections, CONNECTIONS_MAX + OVER_LIMIT_MAX)
        self.assertTrue(all(c.lost for c in beyond[:10]))
        self.assertFalse(any(c.lost for c in beyond[10:]))


class MemoryTests(CrowdCase):
    """Memory for requests that clients do not finish and answers they do not read."""

    def test_unfinished_heads_are_bounded(self) -> None:
        """All unfinished heads have one limit; a head over the limit gets 503."""
        head = b"GET /kv-store/k HTTP/1.1\r\nX: " + b"x" * (HEAD_BYTES_MAX // 2)
        fit = PLENTY.headers_bytes // len(head)
        for _ in range(fit):
            self.assertEqual(self.send(head).heard, b"")
        self.assertGreater(self.site.state.header_bytes.used, fit * HEAD_BYTES_MAX // 2)
        self.assert_refused(self.ask(head))

    def test_a_head_counts_until_it_ends(self) -> None:
        """A head counts towards the limit only while it is unfinished."""
        _, transport = self.connect()
        transport.write(CHUNKED[:20])
        self.net.flush()
        self.assertEqual(self.site.state.header_bytes.used, 20)
        transport.write(CHUNKED[20:])
        self.net.flush()
        self.assertEqual(self.site.state.header_bytes.used, 0)

    def test_unfinished_head_after_another_request(self) -> None:
        """An unfinished head counts, even if its first line is unfinished, too."""
        whole = b"HEAD /k HTTP/1.1\r\n\r\n"
        for begun in (b"GET /k HTTP/1.1\r\nX: " + b"x" * 999, b"GET /" + b"x" * 999):
            self.send(whole + begun)
            self.assertGreater(self.site.state.header_bytes.used, 999)
            self.net.connections[-1][0].abortConnection()
            self.net.flush()
            self.assertEqual(self.site.state.header_bytes.used, 0)

    def test_unread_health_checks_are_bounded(self) -> None:
        """Over the limit for answers, a client gets one health check, but not two."""
        self.right = Right.NONE
        self.site.state.answers.take(PLENTY.answers_bytes)
        first = Answer(self.send(GET + GET).heard)
        self.assertEqual(first.status, 200)
        self.assert_refused(Answer(first.rest))
        self.site.state.answers.give_back(PLENTY.answers_bytes)

    def test_unread_answers_are_bounded(self) -> None:
        """All unread answers have one limit; new requests over the limit get 503."""
        held = self.site.state.answers
        self.resource.keep = True
        waiting = self.send(GET)
        held.take(PLENTY.answers_bytes)
        self.resource.keep = False
        self.assert_refused(self.ask(GET))
        # A request that was executed is answered all the same.
        self.resource.kept[0].finish()
        self.net.flush()
        self.net.advance(0)
        self.assertEqual(Answer(waiting.heard).status, 200)
        held.give_back(PLENTY.answers_bytes)
        self.assertEqual(self.ask(GET).status, 200)


class TurnTests(CrowdCase):
    """More requests in one turn of the reactor than can be answered in time."""

    def setUp(self) -> None:
        """Give the turns of the reactor a clock of their own."""
        super().setUp()
        self.turns = Clock()
        self.site.state.turn = admission.LoadShedder(self.turns)

    def test_late_requests_of_a_turn_are_refused(self) -> None:
        """After ``TURN_S`` in one turn, further requests get 503."""
        self.assertEqual(self.ask(GET).status, 200)
        # The reactor is busy, so no timers fire.
        self.turns.rightNow += admission.TURN_S / 2
        self.assertEqual(self.ask(GET).status, 200)
        self.turns.rightNow += admission.TURN_S
        self.assert_refused(self.ask(GET))
        self.turns.advance(0)
        self.assertEqual(self.ask(GET).status, 200)

    def test_a_refused_request_keeps_its_connection(self) -> None:
        """A client that gets 503 can retry over the same connection."""
        self.site.state.turn.check()
        self.turns.rightNow += 2 * admission.TURN_S
        client, transport = self.connect()
        for request in (put(3) + b"abc", GET):
            client.heard = b""
            transport.write(request)
            self.net.flush()
            self.assert_refused(Answer(client.heard))
        self.assertFalse(client.lost)
        self.turns.advance(0)

    def test_turns_are_shorter_at_the_limit_of_requests(self) -> None:
        """The requests in flight need several turns, and must be answered in time."""
        state = self.site.state
        state.clients.requests.take(state.settings.requests_in_flight_max)
        self.assert_refused(self.ask(GET))
        state.clients.requests.give_back(state.settings.requests_in_flight_max)
        self.turns.advance(0)
        self.assertEqual(self.ask(GET).status, 200)
        self.turns.rightNow += 0.75 * admission.TURN_S
        self.assert_refused(self.ask(GET))

    def test_turns_are_shorter_during_overload(self) -> None:
        """The time for a turn halves after a refusal and grows again without one."""
        turn = self.site.state.turn

        def length() -> float:
            turn.check()
            took = 0.0
            while not turn.spent and took < 2 * admission.TURN_S:
                took += 0.001
                self.turns.rightNow += 0.001
            self.turns.advance(0)
            return took

        lengths = [length() for _ in range(10)]
        for before, after in itertools.pairwise(lengths):
            self.assertLessEqual(after, before + 0.002)
        self.assertAlmostEqual(lengths[0], admission.TURN_S)
        self.assertAlmostEqual(lengths[-1], admission.TURN_MIN_S)
        for _ in range(20):
            turn.check()
            self.turns.advance(0)
        self.assertAlmostEqual(length(), admission.TURN_S)
