"""The commands of the web UI's console."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from tests.support.resp.redis_case import OneNodeCase
from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.resp.console import REPLY_S, run_command


class ConsoleTests(OneNodeCase):
    """Each command has a connection of its own."""

    def type_in(self, text: str, wait_s: float = 0.5) -> Deferred[bytes]:
        """Run a command in database 2; check that its connection is closed then."""
        port, words = self.port_of(), text.encode().split()
        reply = run_command(port, words, db=2, password=b"", host="10.0.0.9")
        self.cluster.advance(wait_s)
        self.assertEqual((port.connections, len(port.shared.clients)), (1, 1))
        return reply

    def test_replies(self) -> None:
        """Commands with and without keys run, and an error is a reply."""
        for command, reply in (
            ("RPUSH jobs a b", b":2\r\n"),
            ("LPOP jobs", b"$1\r\na\r\n"),
            ("KEYS *", b"*1\r\n$4\r\njobs\r\n"),
            ("GET jobs", b"-WRONGTYPE"),
        ):
            self.assertIn(reply, self.successResultOf(self.type_in(command)))
        self.cluster.advance(60)
        self.assert_replies(("SELECT 2", "OK"), ("LRANGE jobs 0 -1", [b"b"]))

    def test_time_limit(self) -> None:
        """A command that blocks is ended, and takes no later element."""
        self.failureResultOf(self.type_in("BLPOP jobs 0", REPLY_S + 1), Unanswered)
        self.successResultOf(self.type_in("RPUSH jobs a"))
        self.assertEqual(self.successResultOf(self.type_in("LLEN jobs")), b":1\r\n")

    def test_scripts_are_refused(self) -> None:
        """A client of the HTTP port does not reach the Lua sandbox."""
        for command in "eval return 0", "EVALSHA_RO 0 0", "SCRIPT LOAD return":
            self.assertRaises(BadRequest, self.type_in, command)

    def test_state_is_refused(self) -> None:
        """MULTI is refused, since the next commands would run at once."""
        error = self.assertRaises(BadRequest, self.type_in, "multi")
        self.assertIn("use redis-cli", str(error))
