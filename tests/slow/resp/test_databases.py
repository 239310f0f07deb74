"""Databases, keys of any bytes, and commands with any number of keys (R35)."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.resp.redis_case import OneNodeCase, RedisCase
from twisted_kvs.core.keys.databases import beginnings, database_and_name
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.messages.options import NO_OPTIONS
from twisted_kvs.core.messages.requests import Operation, WatchOptions
from twisted_kvs.core.messages.results import Listed
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

ODD = (b"", b"\0", b"\xac\xed\0\x05t", b"\x01a", b"update_view", b"x" * 4096)
NAMES = st.binary(max_size=6) | st.text(max_size=4).map(str.encode)


def scan(line: SimulatedRedisClient, *options: str | bytes | int) -> list[bytes]:
    """Return all keys of a SCAN."""
    found, cursor = [], b"0"
    while True:
        reply = line.ask("SCAN", cursor, *options)
        assert isinstance(reply, list), reply
        cursor = reply[0]
        found += reply[1]
        if cursor == b"0":
            return sorted(found)


class StoredKeyTests(SynchronousTestCase):
    """Names and their stored keys."""

    @given(st.integers(0, 15), NAMES, NAMES)
    def test_each_name_has_its_own(
        self, database: int, head: bytes, rest: bytes
    ) -> None:
        """A stored key gives its name back, and is found by each beginning of it."""
        key = stored_key(database, head + rest)
        self.assertEqual(database_and_name(key), (database, head + rest))
        self.assertTrue(key.startswith(tuple(beginnings(database, head))))


class DatabaseTests(RedisCase):
    """A replica and a proxy, with odd keys in two databases."""

    def setUp(self) -> None:
        self.start(2, k=1)
        self.cluster.advance(2)
        self.zero, self.one = self.connect(0), self.connect(1)
        self.one.ask("SELECT", 1)
        for name in (*ODD, b"plain"):
            self.assertEqual(self.zero.ask("SET", name, 0), "OK")
            self.assertEqual(self.one.ask("SET", name, 1), "OK")

    def test_they_are_apart(self) -> None:
        """Each database lists and shows only its own keys."""
        names = sorted([*ODD, b"plain"])
        for line, value in (self.zero, b"0"), (self.one, b"1"):
            self.assertEqual([line.ask("GET", name) for name in names], [value] * 7)
            for count in 1, 2, 6, 100:
                self.assertEqual(scan(line, "COUNT", count), names)
            self.assertEqual(line.ask("KEYS", b"\x01*"), [b"\x01a"])
            self.assertEqual(line.ask("DBSIZE"), 7)
        self.assert_refused(self.one.ask("GET", b"x" * 4097), "the limit is 4096")

    def test_flush(self) -> None:
        """FLUSHDB clears only its own database, FLUSHALL all."""
        self.one.ask("FLUSHDB")
        self.assertEqual((self.zero.ask("DBSIZE"), self.one.ask("DBSIZE")), (7, 0))
        self.one.ask("SET", "a", 1)
        self.one.ask("FLUSHALL")
        self.assertEqual((self.zero.ask("DBSIZE"), self.one.ask("DBSIZE")), (0, 0))

    def flush_slowly(self, commit_s: float) -> list[object]:
        """Return the replies to a FLUSHDB whose first commit takes so long."""
        disk = self.cluster.disks[self.names[0]]
        usual, disk.delay_s = disk.delay_s, (commit_s, commit_s)
        self.zero.send("FLUSHDB")
        self.cluster.advance(0.1)
        disk.delay_s = usual
        self.cluster.advance(min(commit_s, self.cluster.settings.redis_wait_s) + 3)
        return self.zero.received()

    def test_flush_outlasts_a_slow_commit(self) -> None:
        """FLUSHDB goes on after a commit so slow that an HTTP request would fail."""
        self.assertEqual(self.flush_slowly(2), ["OK"])
        self.assertEqual(self.zero.ask("DBSIZE"), 0)

    def test_flush_gives_up(self) -> None:
        """
        FLUSHDB waits for the disk as long as other commands, then reports UNKNOWN.
        """
        [reply] = self.flush_slowly(600)
        self.assert_refused(reply, "UNKNOWN")

    def test_select_in_a_transaction(self) -> None:
        """A queued SELECT holds for the commands behind it, and only after EXEC."""
        for end, replies, after in ("DISCARD", "OK", b"0"), ("EXEC", None, b"1"):
            for command in "MULTI", "GET plain", "SELECT 1", "GET plain":
                self.zero.ask(*command.split())
            self.assertEqual(self.zero.ask(end), replies or [b"0", "OK", b"1"])
            self.assertEqual(self.zero.ask("GET", "plain"), after)

    def test_http_sees_what_it_saw(self) -> None:
        """
        HTTP lists and the feed have only the keys of HTTP, unless the client asks for
        all.
        """
        node, wait = self.node(0), self.cluster.wait
        page = wait(
            node.reads.route_read(Operation.KEYS, "", EMPTY_PAYLOAD, NO_OPTIONS)
        )
        assert isinstance(page, Listed)
        self.assertEqual([entry.key for entry in page.entries], ["plain"])
        for watch_options, count in (
            (WatchOptions(), 1),
            (WatchOptions(all=True), 14),
            (WatchOptions(all=True, prefix="pl"), 2),
        ):
            feed = node.requests.reading.watches.begin(watch_options)
            read = feed.read(node.replica.antichains, node.replica.durable)
            self.assertEqual(len(read.keys), count)
            self.one.ask("SET", "plain", 2)
            read = feed.read(node.replica.antichains, node.replica.durable)
            self.assertEqual(len(read.keys), watch_options.all)


class ManyKeysTests(OneNodeCase):
    """Commands with more keys than a batch has."""

    def test_replies(self) -> None:
        """A command that takes several batches has one reply."""
        keys = [f"k{number}" for number in range(510)]
        pairs = [word for key in keys for word in (key, key)]
        self.assertEqual(self.ask("MSET", *pairs, limit_s=9), "OK")
        self.assertEqual(self.ask("MGET", *keys, "x"), [*map(str.encode, keys), None])
        self.assertEqual(self.ask("EXISTS", *keys, "k1"), 511)
        self.assertEqual(self.ask("DEL", *keys[5:], "k9", limit_s=9), 505)
        self.assertEqual(self.ask("DBSIZE"), 5)

    def test_bad_arguments(self) -> None:
        """Nothing is written if the last argument is refused."""
        pairs = ["k", "v"] * 30_000
        self.assert_refused(self.ask("MSET", *pairs, "k"), "wrong number")
        self.assert_refused(self.ask("MSET", *pairs, "k" * 5000, "v"), "limit is 4096")
        self.assert_refused(self.ask("MSET", *pairs, "k", bytes(2**24 + 1)), "limit is")
        self.assertEqual(self.ask("DBSIZE"), 0)
