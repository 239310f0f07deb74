"""Connections that were open while the process or its machine was suspended."""

from __future__ import annotations

from tests.support.web.port.site_case import GET, Answer, ServerCase, put
from twisted_kvs.limits.port import SUSPENDED_S
from twisted_kvs.web.port.request import Right


class PauseTests(ServerCase):
    """Clients may have given up during the pause, and written to another node."""

    right = Right.WRITE

    def pause(self, waiting: bytes = b"") -> None:
        """Let time pass; what waits in the first socket is read before timers fire."""
        self.net.rightNow += SUSPENDED_S + 0.1
        if waiting:
            self.net.connections[0][1].protocol.dataReceived(waiting)
        self.net.flush()

    def test_the_rest_of_an_upload(self) -> None:
        """A write whose body arrives only after the pause is refused."""
        client, transport = self.connect()
        transport.write(put(5) + b"he")
        self.net.flush()
        self.pause()
        transport.write(b"llo")
        self.net.flush()
        answer = Answer(client.heard)
        self.assertEqual((answer.status, answer.headers["connection"]), (503, "close"))
        self.assertTrue(client.lost)

    def test_a_write_that_waited_in_the_socket(self) -> None:
        """The write is refused, even if the node reads it before its timers fire."""
        client, _ = self.connect()
        idle, _ = self.connect()
        self.pause(put(5) + b"hello")
        self.assertEqual(Answer(client.heard).status, 503)
        self.assertTrue(client.lost and idle.lost)

    def test_idle_connections_are_closed(self) -> None:
        """Idle connections are closed, because TCP may still deliver old requests."""
        client, _ = self.connect()
        self.pause()
        answer = self.ask(put(5) + b"hello")
        self.assertEqual((answer.status, answer.body), (200, b"hello"))
        self.assertTrue(client.lost)
        self.assertEqual(client.heard, b"")

    def test_reads_are_answered(self) -> None:
        """A read is answered, because it changes nothing, and its connection closes."""
        self.right = Right.READ
        client, _ = self.connect()
        self.pause(GET)
        self.assertEqual(Answer(client.heard).status, 200)
        self.assertTrue(client.lost)
