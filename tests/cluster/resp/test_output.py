"""CLIENT REPLY, and the order of replies and messages."""

from __future__ import annotations

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.simulation.world.redis_client import encode_command


class OutputTests(OneNodeCase):
    """The same holds for a pipeline and for lone commands."""

    def assert_sent(self, commands: str, *expected: object) -> None:
        encoded = [encode_command(*one.split()) for one in commands.split(";")]
        for pieces in encoded, [b"".join(encoded)]:
            self.ask("DEL", "k")
            for piece in pieces:
                self.line.write(piece)
                self.cluster.advance(0.1)
            self.assertEqual(self.line.received(), [*expected])

    def test_off(self) -> None:
        """Commands run, and not even errors are sent."""
        silent = "CLIENT REPLY OFF; SET k 1; GET k; INCR k; STRLEN k; ODD; LPOP k"
        self.assert_sent(f"{silent}; CLIENT REPLY ON; GET k", "OK", b"2")
        self.assert_sent(f"{silent}; CLIENT REPLY SKIP; PING; PING; RESET", "RESET")

    def test_skip(self) -> None:
        """Exactly one command gets no reply."""
        self.assert_sent("CLIENT REPLY SKIP; SET k 1; SET k 2; GET k", "OK", b"2")
        self.assert_sent("CLIENT REPLY SKIP; INCR k; INCR k", 2)
        self.assert_sent("CLIENT REPLY SKIP; RESET; PING", "PONG")

    def test_unanswered_pop(self) -> None:
        """An element stays popped if the client has skipped the reply."""
        self.assert_sent("RPUSH k a b; CLIENT REPLY SKIP; LPOP k", 2)
        self.line.hang_up()
        self.cluster.advance(5)
        self.assertEqual(self.connect().ask("LRANGE", "k", 0, -1), [b"b"])

    def test_own_message(self) -> None:
        """A client's own message follows the reply to the command that published it."""
        self.ask("HELLO", 3)
        self.assert_sent("CLIENT REPLY SKIP; SUBSCRIBE c", [b"subscribe", b"c", 1])
        message = [b"message", b"c", b"m"]
        self.assert_sent("PUBLISH c m; PING", 1, message, "PONG")
        self.assert_sent("MULTI; PUBLISH c m; EXEC", "OK", "QUEUED", [1], message)
        self.assert_sent("EVAL redis.call('publish','c','m') 0", None, message)
