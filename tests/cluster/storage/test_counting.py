"""No key, and no bug in a derived figure, fails a commit (R24)."""

from __future__ import annotations

from itertools import product
from typing import NoReturn

import apsw
from twisted.logger import capturedLogs

from tests.support.resp.redis_case import RedisCase
from tests.support.storage.commits import A, B
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.versions import Version
from twisted_kvs.requests.background.summarizer import Summarizer
from twisted_kvs.simulation.checks import monitor
from twisted_kvs.storage.api import END
from twisted_kvs.storage.sqlite.queries import key_counts as readable

ODD_KEYS = [
    *["k" * length for length in range(1, 300)],
    *map("".join, product('k1 "\\\x01\x7f%é\u2028\U0001f511', repeat=2)),
    *["null", "1", "1.0", "[]", "\\u0000"],
]


def _fail(*_: object) -> NoReturn:
    raise ValueError("a bug")


class StoreTests(SqliteCase):
    """The durable store counts siblings and expired values with SQL."""

    def put_siblings(self, key: str, counter: int) -> None:
        self.put(*[Version(one, counter, key, b"1", counter, {}) for one in (A, B)])

    def test_the_release_of_sqlite(self) -> None:
        """A checkpoint during a commit is safe."""
        self.assertGreaterEqual(apsw.SQLITE_VERSION_NUMBER, 3_051_003)

    def test_any_key(self) -> None:
        """Each key counts once, whatever SQLite might take it for."""
        for counter, key in enumerate(dict.fromkeys(ODD_KEYS), 1):
            self.put_siblings(key, counter)
            counts = self.storage.readable.keys.values()
            self.assertEqual(sum([one.keys for one in counts]), counter, key)

    def test_a_query_that_fails(self) -> None:
        """The store commits and opens, and counts again once the bug is gone."""
        bug = self.patch(readable, "_OF_KEYS", "SELECT json(?1 || '!')")
        self.put_siblings("a", 1)
        self.assertIn("malformed JSON", self.storage.count_fault)
        self.reopen()
        self.put_siblings("b", 2)
        self.assertTrue(self.storage.count_fault)
        bug.restore()
        self.reopen()
        self.assertEqual((self.storage.count(), self.storage.count_fault), (4, ""))
        self.assertEqual(self.storage.readable.keys[0].keys, 2)

    def test_damage_is_no_bug(self) -> None:
        """A count that meets a damaged page still ends the store."""

        def meet_damage(*_: object) -> NoReturn:
            raise apsw.exception_for(apsw.SQLITE_CORRUPT)

        self.patch(readable, "recounted", meet_damage)
        commit = self.commits.of(insert=[Version(A, 1, "k", b"1", 1, {})])
        self.failureResultOf(self.storage.commit(commit), StoreRefused)


class ClusterTests(RedisCase):
    """All replicas meet the same bug."""

    def test_counts(self) -> None:
        """DBSIZE is true, the cap holds and empties nothing, and nodes log once."""
        self.start(3, data_bytes_max=20_000, eviction_policy="allkeys-lru")
        self.cluster.advance(2)
        line = self.connect(1)
        self.patch(readable, "recounted", _fail)
        self.patch(monitor, "check_key_counts", lambda _: None)
        with capturedLogs() as events:
            for number in range(40):
                self.assertEqual(line.ask("SET", number, "v" * 1000, "EX", 99), "OK")
            self.cluster.advance(3)
        kept = line.ask("EXISTS", *range(40))
        self.assertIn(kept, range(12, 21))
        self.assertEqual(line.ask("DBSIZE"), kept)
        faults = [one["fault"] for one in events if "fault" in one]
        self.assertEqual(faults, ["ValueError: a bug"] * 3)

    def test_equal_expiry_times(self) -> None:
        """DBSIZE is true while the count has stopped between them."""
        self.patch(readable, "PASSED_ROWS", 1)
        self.patch(monitor, "BUFFERS_EVERY", 1)
        self.start(1, k=1, data_bytes_max=20_000)
        line, disk = self.connect(), self.cluster.disks[self.names[0]]
        at_ms = self.cluster.wall_us(self.names[0]) // 1000 + 100
        for key in "abcde":
            line.ask("SET", key, 1, "PXAT", at_ms)
        self.cluster.advance(3, until=lambda: disk.readable.until.dot != END)
        self.assertEqual(disk.readable.keys[0].keys, 3)
        self.assertEqual(line.ask("DBSIZE"), 0)

    def test_summaries(self) -> None:
        """Writes go on if the figures of collections and streams cannot follow them."""
        self.start(3)
        self.cluster.advance(2)
        bug = self.patch(Summarizer, "committed", _fail)
        self.assertEqual([self.connect(at).ask("INCR", "n") for at in (0, 1)], [1, 2])
        bug.restore()
        self.assertTrue(self.flushLoggedErrors(ValueError))
