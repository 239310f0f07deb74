"""The time limits of an exchange on a connection that calls back."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.asynchronous.awaiting import PendingResponse
from twisted_kvs.client.connections.http1 import Response
from twisted_kvs.client.connections.nodes import parse_nodes
from twisted_kvs.client.connections.pool import CLOSED, LATE
from twisted_kvs.client.protocol.session import NoResponse, Send

HEAD, BODY = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n", b"{}"


class PendingResponseTests(SynchronousTestCase):
    """One exchange: a second for the first byte, three for everything."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.outcomes: list[Response | NoResponse] = []
        [node] = parse_nodes("10.0.0.1:80", tls=False)
        self.pending = PendingResponse(
            Send(node, b"", 1.0, 3.0),
            now=self.clock.seconds,
            later=self.clock.callLater,
            done=self.outcomes.append,
        )

    def test_silence(self) -> None:
        """The exchange fails if nothing arrives within a second."""
        self.clock.advance(0.9)
        self.assertEqual(self.outcomes, [])
        self.clock.advance(0.2)
        self.assertEqual(self.outcomes, [NoResponse(LATE)])

    def test_a_long_answer(self) -> None:
        """An answer that has begun may take the rest of the time limit."""
        self.clock.advance(0.9)
        self.pending.received(HEAD)
        self.clock.advance(2)
        self.pending.received(BODY)
        [response] = self.outcomes
        assert isinstance(response, Response)
        self.assertEqual(response.body, BODY)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_an_endless_answer(self) -> None:
        """An answer that is incomplete at the time limit fails."""
        self.clock.advance(0.9)
        self.pending.received(HEAD)
        self.clock.advance(2.2)
        self.assertEqual(self.outcomes, [NoResponse(LATE)])
        self.pending.received(BODY)
        self.pending.closed()
        self.assertEqual(len(self.outcomes), 1)

    def test_a_connection_that_breaks(self) -> None:
        """An answer fails if the connection closes before its end."""
        self.pending.received(HEAD + b"{")
        self.pending.closed()
        self.assertEqual(self.outcomes, [NoResponse(CLOSED)])

    def test_another_protocol(self) -> None:
        """What is not HTTP ends the exchange at once."""
        self.pending.received(b"SSH-2.0-OpenSSH\r\n\r\n")
        self.assertEqual(self.outcomes, [NoResponse("this is not HTTP")])
