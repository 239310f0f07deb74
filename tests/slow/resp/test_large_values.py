"""Values of the largest size with default settings, and writes that are refused."""

from __future__ import annotations

from base64 import b64encode
from collections import Counter
from random import Random
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from tests.support.memory_limits import patch_limits
from tests.support.resp.redis_case import RedisCase
from tests.support.web.backup_case import JSON, PROXY, REPLICA, BackupCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.values import from_stored
from twisted_kvs.limits.refused_writes import LOG_INTERVAL_S
from twisted_kvs.replication.pushes import large_values
from twisted_kvs.simulation.world.values import durable_values
from twisted_kvs.web.answers import Answers

LARGEST = 16 * MIB
NOISE = Random(0).randbytes(3 * MIB)


class LargeValueTests(BackupCase):
    """Three replicas and a proxy."""

    def setUp(self) -> None:
        self.begin()
        self.cluster.advance(1)

    def test_redis(self) -> None:
        """Each kind of node takes 16 MiB of text or bytes, and another returns them."""
        for at, other, byte in (0, 1, b"x"), (1, PROXY, b'"'), (PROXY, 0, b"\xff"):
            self.assertEqual(self.connect(at).ask("SET", "k", byte * LARGEST), "OK")
            self.assertTrue(self.connect(other).ask("GET", "k") == byte * LARGEST)
        self.assert_refused(self.connect().ask("APPEND", "k", "x"), f"is {LARGEST}")

    def test_several(self) -> None:
        """A proxy takes an MSET that is larger than a message between nodes."""
        ask, value = self.connect(PROXY).ask, bytes(13 * MIB)
        self.assertEqual(ask("MSET", "a", value, "b", value, "c", value), "OK")
        self.assertEqual(self.connect().ask("EXISTS", "a", "b", "c"), 3)

    def test_http(self) -> None:
        """``/v1/`` takes 16 MiB, even if the disks need more than a second for it."""
        for disk in self.cluster.disks.values():
            disk.delay_s = 1.2, 1.2
        content = bytes(LARGEST)
        batch = b'{"writes": [{"key": "b", "base64": "%b"}]}' % b64encode(content)
        answer = self.http(REPLICA, "POST", "/v1/batch", batch, content_type=JSON)
        self.assertEqual(answer.status, 200)
        self.assertEqual(self.http(PROXY, "PUT", "/v1/raw/a", content).status, 201)
        self.cluster.advance(3)
        self.assertTrue(self.http(PROXY, "GET", "/v1/raw/a").body == content)

    def test_slow_replica(self) -> None:
        """A large write is answered when each replica can show it."""
        self.cluster.disks[self.names[2]].delay_s = 0.5, 0.5
        self.assertEqual(self.connect().ask("SET", "k", bytes(3 * MIB)), "OK")
        self.assertEqual(len(durable_values(self.node(2))("k")), 1)

    def test_slow_read(self) -> None:
        """A proxy waits for a large value, and does not say that the key has none."""
        self.connect().ask("SET", "k", Random(0).randbytes(3 * MIB))
        self.cluster.advance(1)
        network = self.cluster.network

        def hold_up(link: tuple[Name, Name], packed: bytes, kind: str) -> None:
            if len(packed) > MIB:
                network.busy_until[link[0]] = self.cluster.clock.seconds() + 1.5

        self.patch(network, "count", hold_up)
        for path in "/v1/raw/k", "/v1/keys?key=k":
            self.assertGreater(len(self.http(PROXY, "GET", path).body), MIB)


class PreloadTests(RedisCase):
    """Three replicas get a large value before its version."""

    def setUp(self) -> None:
        self.start(3, k=3)
        self.cluster.advance(3)
        self.line = self.connect()
        self.line.ask("SET", "k", "old")
        self.sent: Counter[str] = Counter()
        """The whole MiB in the messages of each kind."""
        self.patch(self.cluster.network, "count", self.count)

    def count(self, link: tuple[Name, Name], packed: bytes, kind: str) -> None:
        self.sent += Counter({kind: len(packed) // MIB})

    def assert_everywhere(self, content: bytes) -> None:
        for at in range(3):
            [version] = durable_values(self.node(at))("k")
            self.assertTrue(from_stored(version.value or b"") == content)

    def test_sent_once(self) -> None:
        """Neither the push nor gossip repeats the value, even to a slow replica."""
        self.cluster.disks[self.names[2]].delay_s = 1.5, 1.5
        self.assertEqual(self.line.ask("SETEX", "k", 99, NOISE, limit_s=3), "OK")
        self.cluster.advance(4)
        self.assert_everywhere(NOISE)
        self.assertEqual(self.sent, {"Preload": 6})

    def test_others_go_first(self) -> None:
        """While a value is being stored, clients write, and read the old value."""
        stored: Deferred[None] = Deferred()
        self.patch(self.cluster.disks[self.names[1]], "preload", lambda _: stored)
        self.line.send("SET", "k", NOISE)
        self.cluster.advance(0.5)
        self.assertEqual(self.connect().ask("GETSET", "k", "small"), b"old")
        self.cluster.advance(0.1)
        self.assert_everywhere(b"small")
        stored.callback(None)
        self.assertEqual(self.line.answer(), "OK")
        self.assert_everywhere(NOISE)

    def test_value_is_gone(self) -> None:
        """Replicas pull a value that they have dropped before its push came."""
        stored: Deferred[None] = Deferred()
        self.patch(self.cluster.disks[self.names[0]], "preload", lambda _: stored)
        self.line.send("SET", "k", NOISE)
        self.cluster.advance(large_values.IDLE_S + 1)
        stored.callback(None)
        self.assertEqual(self.line.answer(), "OK")
        self.assert_everywhere(NOISE)
        self.assertIn("PullAnswer", self.sent)

    def test_no_room(self) -> None:
        """Values of failed conditions take limited memory; then pushes are whole."""
        patch_limits(self, preloaded_bytes=4 * MIB)
        self.assertEqual(self.line.ask("SETNX", "k", NOISE), 0)
        self.assert_everywhere(b"old")
        self.assertEqual(self.line.ask("SET", "k", NOISE), "OK")
        self.assert_everywhere(NOISE)
        self.assertEqual(self.sent["Push"], 6)

    def test_stop_while_a_peer_is_silent(self) -> None:
        """The node refuses the write, and does not end without an answer."""
        silent = SimpleNamespace(ask=lambda *_, **__: Deferred())
        self.patch(self.node(1).replication.large_values, "messenger", silent)
        value = b'"%b"' % (b"x" * 3 * MIB)
        answer = Answers(self.node(1)).put("k", value, EMPTY_PAYLOAD)
        self.cluster.advance(0.05)
        self.simulation.injector.stop(1)
        self.failureResultOf(answer, Overloaded)


class RefusalTests(RedisCase):
    """Which writes a node refuses, and how its operator learns of them."""

    def test_full_queue(self) -> None:
        """Redis clients wait if their values do not fit into the queue for the disk."""
        self.start(1, k=1, commit_bytes_max=300_000)
        self.cluster.advance(1)
        lines = [self.connect() for _ in range(4)]
        for line in lines:
            line.ask("GET", "k")
        for at, line in enumerate(lines):
            line.send("SET", at, "x" * 200_000)
        self.assertEqual([line.answer() for line in lines], ["OK"] * 4)

    def test_counted_and_logged(self) -> None:
        """The client's node counts each refused write, and logs one in a minute."""
        self.start(2, k=1, value_bytes_max=10)
        self.cluster.advance(1)
        ask = self.connect(1).ask
        with capturedLogs() as events:
            ask("SET", "k", "x" * 11)
            ask("SET", "k", "x" * MIB)
            ask("SET", "k", "x", "NONSENSE")
            ask("GET", "k" * 5000)
            self.cluster.advance(LOG_INTERVAL_S)
            ask("EVAL", "redis.call('APPEND', 'k', ARGV[1])", 0, "x" * 12)
        first, second = [formatEvent(one) for one in events if "cause" in one]
        self.assertIn("11 bytes; the limit is 10 (too_large, 1 since", first)
        self.assertIn("12 bytes; the limit is 10 (too_large, 3 since", second)
