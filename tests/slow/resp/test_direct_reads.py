"""A Redis read at another node goes to a healthy primary without routing (R54)."""

from __future__ import annotations

from collections import Counter
from typing import Any

from tests.support.resp.redis_case import RedisCase
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.requests.shortcuts import direct_reads

READS = (("GET", "k"), ("GETRANGE", "k", "0", "-1"))
"""One travels as a key, the other as a step."""


class DirectCase(RedisCase):
    """Three replicas and a proxy, with a client at each; the first is the primary."""

    def begin(self, **tuned: Any) -> None:
        self.start(4, 3, **tuned)
        self.cluster.advance(3)
        self.lines = [self.connect(at) for at in range(4)]
        for line in self.lines:
            self.assertEqual(line.ask("SET", "k", "old"), "OK")
        self.cluster.advance(1)
        self.sent: Counter[str] = Counter()
        self.cluster.network.observe = lambda line: self.sent.update(
            line.replace(",", "").split()[3:4]
        )

    def assert_sent(self, *, direct: int, routed: int) -> None:
        self.assertEqual(
            (self.sent["DirectRead"], self.sent["Forward"]), (direct, routed)
        )
        self.sent.clear()


class AnswerTests(DirectCase):
    """The primary answers."""

    def test_one_message(self) -> None:
        """Replicas and proxies show the primary's last write."""
        self.begin()
        for number, line in enumerate(self.lines[1:]):
            for read in READS:
                self.lines[0].ask("SET", "k", value := f"{read[0]}{number}")
                self.assertEqual(line.ask(*read), value.encode())
                self.assert_sent(direct=1, routed=0)

    def test_kinds_of_values(self) -> None:
        """A GET has the reply that it has at the primary."""
        self.begin()
        primary, other = self.lines[0], self.lines[2]
        for command in (
            *("INCR counter", "HSET hash f v", "RPUSH list a", "XADD stream * f v"),
            *("SET gone v PX 1", "SET deleted v", "DEL deleted", "PFADD hll a"),
        ):
            primary.ask(*command.split())
        primary.ask("SET", "empty", "")
        primary.ask("SET", "binary", b"\0\xff")
        primary.ask("SET", "large", "x" * (LARGE_BYTES + 1))
        self.cluster.advance(0.1)
        keys = "counter hash list stream gone deleted hll empty binary large none"
        for key in keys.split():
            self.assertEqual(repr(other.ask("GET", key)), repr(primary.ask("GET", key)))
        self.assertEqual(self.sent["DirectRead"], len(keys.split()))

    def test_clients_share_a_message(self) -> None:
        """GETs that arrive meanwhile leave together, and each gets its own value."""
        self.begin()
        lines = [self.connect(1) for _ in range(20)]
        for number, line in enumerate(lines):
            line.ask("SET", f"k{number}", str(number) * 20_000)
        self.sent.clear()
        for number, line in enumerate(lines):
            line.send("GET", f"k{number}")
        for number, line in enumerate(lines):
            self.assertEqual(line.answer(), str(number).encode() * 20_000)
        self.assertEqual(self.sent["DirectRead"], 2)

    def test_session(self) -> None:
        """A client that then reads at its own node does not go back in time."""
        for read in READS:
            self.begin()
            self.cluster.network.faults.cuts.add((self.names[1], self.names[2]))
            self.patch(self.node(0).replication.pushes, "_send_next", lambda *_: None)
            self.lines[0].send("SET", "k", "new")
            self.cluster.advance(0.01)
            self.assertEqual(self.lines[2].ask(*read), b"new")
            self.lines[2].ask("READONLY")
            self.assertEqual(self.lines[2].ask(*read), b"new")


class DeclineTests(DirectCase):
    """The read is routed instead."""

    def test_primary_lacks_a_write(self) -> None:
        """
        A read is routed if the primary lacks a write that the client's node has taken
        over HTTP.
        """
        for read in READS:
            self.begin(write_copies=1)
            self.patch(self.node(1).replication.pushes, "_send_next", lambda *_: None)
            self.client().put(self.names[1], "k", "new")
            self.assertEqual(self.lines[1].ask(*read), b"new")
            self.assertEqual(self.sent["Forward"], 1)

    def test_no_longer_the_primary(self) -> None:
        """
        A former primary declines a direct read, although the client's node knows
        neither of its successor nor of the successor's newer write.
        """
        for read in READS:
            self.begin()
            self.node(0).primary_order.go_last()
            self.assertEqual(self.lines[3].ask(*read), b"old")
            self.assertGreater(self.sent["Forward"], 0)

    def test_silent_primary(self) -> None:
        """Only the first read waits for it, and the primary is not blamed for that."""
        self.begin()
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.lines[1].send("GET", "k")
        self.cluster.advance(direct_reads.LIMIT_S + 0.01)
        self.assertIsNone(self.node(1).requests.reading.direct_reads.primary())
        self.assertEqual(self.lines[1].answer(limit_s=0.7), b"old")
        self.assertEqual(self.lines[1].ask("GET", "k", limit_s=0.3), b"old")
        self.assertEqual(self.sent["DirectRead"], 1)

    def test_majority_keys(self) -> None:
        """
        Reads of majority keys need a round, even in a script that does not declare
        them.
        """
        self.begin(majority_keys=("k",))
        script = "EVAL_RO", "return redis.call('GET', 'k')", "1", "other"
        for read in (*READS, script):
            self.assertEqual(self.lines[1].ask(*read), b"old")
            self.assertEqual(self.sent["DirectRead"], 0)


class SiteTests(SitesCase):
    """Each site has its own primary."""

    def test_stays_at_the_site(self) -> None:
        """Only a node that is not the primary of its site sends direct reads."""
        self.spread("aabb", k=4)
        primaries = [
            node.requests.reading.direct_reads.primary() for node in self.nodes()
        ]
        self.assertEqual(primaries, [None, self.names[0], None, self.names[2]])
