"""``kvs import redis://`` with servers that fail, or are no Redis."""

from __future__ import annotations

import contextlib
import socket
from threading import Thread

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadRequest
from twisted_kvs.transfer import redis_connection
from twisted_kvs.transfer.loads.migration import ImportedKey, Migration
from twisted_kvs.transfer.redis.source import read_redis
from twisted_kvs.transfer.redis_connection import RedisTls, parse_url


def bulk(content: bytes) -> bytes:
    """Return a reply."""
    return b"$%d\r\n%b\r\n" % (len(content), content)


INFO = bulk(b"# Keyspace\r\ndb0:keys=2\r\n")
UNTIL_VALUES = (
    INFO
    + b"*2\r\n%b*2\r\n%b%b" % (bulk(b"0"), bulk(b"a"), bulk(b"b"))
    + b"+set\r\n+string\r\n:2\r\n:1\r\n"
)
SET = b"*2\r\n%b%b:-1\r\n" % (bulk(b"x"), bulk(b"y"))
STRING = bulk(b"v") + b":-1\r\n"


class SourceTests(SynchronousTestCase):
    """A server sends these bytes, whatever it is asked."""

    def run_with(self, *connections: bytes, stalls: bool = False) -> tuple[int, str]:
        """Return how many keys would be written, and all messages."""
        listener = socket.create_server(("127.0.0.1", 0))
        listener.settimeout(60)
        self.addCleanup(listener.close)

        port = b"%d" % listener.getsockname()[1]

        def serve() -> None:
            for replies in connections:
                with listener.accept()[0] as client, contextlib.suppress(OSError):
                    client.sendall(replies.replace(b"PORT", port))
                    if not stalls:
                        client.shutdown(socket.SHUT_WR)
                    while client.recv(4096):
                        pass

        server = Thread(target=serve)
        server.start()
        self.addCleanup(server.join)
        url = parse_url(f"redis://127.0.0.1:{listener.getsockname()[1]}")
        said: list[str] = []
        move = Migration(said.append)
        lines = b"".join(map(b"".join, move.loads(read_redis(url, RedisTls()))))
        return len(lines.splitlines()), " ".join([*said, str(move.error or "")])

    def test_dies_anywhere(self) -> None:
        """Only keys that have arrived completely are written, and it is an error."""
        replies = UNTIL_VALUES + SET + STRING
        self.assertEqual(self.run_with(replies), (2, ""))
        for size in range(len(replies)):
            written, said = self.run_with(replies[:size])
            self.assertEqual(written, int(size >= len(UNTIL_VALUES + SET)))
            self.assertIn("has closed the connection", said)

    def test_short_loads(self) -> None:
        """The node is never far behind, so a failure of the server shows soon."""
        keys = (ImportedKey(0, b"%d" % n, b"1") for n in range(7000))
        loads = map(b"".join, Migration(self.fail).loads(keys))
        self.assertEqual([len(one.splitlines()) for one in loads], [3000, 3000, 1000])

    def test_stalls(self) -> None:
        """The import does not wait for ever."""
        self.patch(redis_connection, "SILENT_S", 0.05)
        self.assertIn("has not answered", self.run_with(b"", stalls=True)[1])

    def test_changes_meanwhile(self) -> None:
        """A key that is gone is skipped; one of another type is reread, or named."""
        wrong, is_set = b"-WRONGTYPE no\r\n:-1\r\n", b"+set\r\n:2\r\n"
        first = UNTIL_VALUES + SET.replace(b":-1", b":-2") + wrong
        self.assertEqual(self.run_with(first + is_set + SET), (1, ""))
        said = "left out 'b' in database 0: its type has changed meanwhile "
        self.assertEqual(self.run_with(first + (is_set + wrong) * 2), (0, said))

    def test_refusal_of_all_keys(self) -> None:
        """An error such as BUSY ends the import, unlike an error about a single key."""
        said = self.run_with(UNTIL_VALUES + b"-BUSY Redis is busy\r\n")[1]
        self.assertIn("refuses SMEMBERS: BUSY", said)

    def test_keys_not_counted_yet(self) -> None:
        """A node of this store is asked for all databases, whatever its INFO says."""
        info = bulk(b"server_name:twisted-kvs\r\n# Keyspace\r\n")
        empty = b"*2\r\n%b*0\r\n+OK\r\n" % bulk(b"0")
        last = UNTIL_VALUES.removeprefix(INFO) + SET + STRING + b"*0\r\n"
        self.assertEqual(self.run_with(info + empty * 15 + last), (2, ""))

    def test_libraries_not_counted(self) -> None:
        """A Redis 7 is asked for its functions although its INFO omits their number."""
        info = bulk(b"redis_version:7.2.4\r\n# Keyspace\r\n")
        for refusal in (
            "NOPERM no permissions",
            "ERR FUNCTION is not supported: functions need 0.7.0 or later",
            "ERR the replica does not know the command 'kvs.function'",
        ):
            said = self.run_with(info + f"-{refusal}\r\n".encode())[1]
            self.assertIn(f"refuses FUNCTION LIST: {refusal}", said)
        self.assertEqual(self.run_with(info + b"-ERR unknown command\r\n"), (0, ""))

    def test_slots_move(self) -> None:
        """A key may have gone to a master that was read before."""
        info = bulk(b"cluster_enabled:1\r\n# Keyspace\r\n")
        slots = b"*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$0\r\n\r\n:%b\r\n"
        said = self.run_with(info + slots % b"PORT", info + slots % b"1")[1]
        self.assertIn("have moved; import again", said)

    def test_huge_reply(self) -> None:
        """
        The import drops a reply over the limit, reads the next key, and then scans the
        large set.
        """
        self.patch(redis_connection, "REPLY_BYTES_MAX", 1000)
        huge = b"*2\r\n%b%b:-1\r\n" % (bulk(b"x" * 200_000), bulk(b"y"))
        scanned = b":2\r\n:-1\r\n*2\r\n%b*1\r\n%b" % (bulk(b"0"), bulk(b"y"))
        written, said = self.run_with(UNTIL_VALUES + huge + STRING + scanned)
        self.assertEqual((written, said), (2, ""))

    def test_other_servers(self) -> None:
        """The message says what the server is."""
        for replies, words in (
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", "is no Redis"),
            (b"J\0\0\0\x0a8.0.36", "is no Redis"),
            (b"+OK POP3 ready\r\n", "is no Redis"),
            (b"*1\r\n" * 5000, "is no Redis"),
            (bulk(b"redis_mode:sentinel"), "is a Sentinel"),
            (bulk(b"loading:1"), "is loading"),
            (bulk(b"master_1_sync_in_progress:1"), "is loading"),
            (bulk(b"# Keyspace\ndb0:keys=1") + b":1\r\n", "not answer as Redis"),
        ):
            self.assertIn(words, self.run_with(replies, stalls=True)[1])

    def test_urls(self) -> None:
        """URLs have the form of redis-cli, and no error shows the password."""
        self.assertEqual(
            parse_url("rediss://ann:a%2Fb@[::1]:7/3"),
            ("::1", 7, True, (b"ann", b"a/b"), 3),
        )
        self.assertEqual(
            parse_url("redis://:pw@h/"), ("h", 6379, False, (b"pw",), None)
        )
        for bad in (
            "redis://:secret/x@h",
            "redis://",
            "http://h",
            "redis://a?secret@h",
        ):
            error = self.assertRaises(BadRequest, parse_url, bad)
            self.assertNotIn("secret", str(error))
        self.assertIn("has a query", str(error))
