"""The fields of a hash expire, whether it is stored whole or in pages (R63)."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from tests.support.resp.pages_case import TINY, WHOLE, PagesCase
from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.errors import StorageFull
from twisted_kvs.core.keys.rows import ROWS, head_of
from twisted_kvs.core.settings import LARGE_BYTES, PageSize
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Antichain
from twisted_kvs.requests.background.active_expiry import ActiveExpiry

NAMES = [f"f{n}" for n in range(12)]


class FieldCase(PagesCase):
    """A hash ``h`` of twelve fields, each with its own name as its value."""

    size: PageSize = WHOLE

    def setUp(self) -> None:
        self.begin(self.size)
        self.ask("HSET", "h", *[word for name in NAMES for word in (name, f"<{name}>")])

    def on(self, command: str, *names: str) -> Any:
        """Return the reply to a command that ends with some fields."""
        return self.ask(*command.split(), "FIELDS", len(names), *names)

    def events(self, line: Any) -> list[bytes]:
        """Return the notifications that a subscriber has received since last asked."""
        return [message[-1] for message in line.received()]

    def stop_active_expiry(self) -> None:
        self.pause("expiry of fields")
        self.patch(ActiveExpiry, "beat", lambda _: None)  # For nodes that start later.

    def stored(self, at: int = 0) -> bytes:
        """Return all values in a node's store."""
        storage = self.node(at).storage
        found = [one for _, siblings in storage.listed(ROWS) for one in siblings]
        return b"".join([storage.load(one).value or b"" for one in found])


class WholeTests(FieldCase):
    """A small hash at one node."""

    def test_replies(self) -> None:
        """A TTL is set, read, kept by an increment, and removed by a write."""
        self.assertEqual(self.on("HEXPIRE h 100", "f0", "f1", "none"), [1, 1, -2])
        self.assertEqual(self.on("HEXPIRE h 50 GT", "f0", "f2"), [0, 0])
        self.assertEqual(self.on("HEXPIRE h 50 LT", "f0", "f2"), [1, 1])
        self.assertEqual(self.on("HTTL h", "f0", "f1", "f3", "x"), [50, 100, -1, -2])
        self.assertEqual(self.on("HPERSIST h", "f2", "f3", "x"), [1, -1, -2])
        self.assertEqual(self.on("HGETEX h EX 70", "f3", "x"), [b"<f3>", None])
        self.assertEqual(
            self.ask("HSETEX", "h", "FNX", "EX", "80", "FIELDS", "1", "n", "1"), 1
        )
        self.assertEqual(self.ask("HINCRBY", "h", "n", 2), 3)
        self.assertEqual(
            self.ask("HSETEX", "h", "KEEPTTL", "FIELDS", "1", "f3", "new"), 1
        )
        self.assertEqual(self.ask("HSET", "h", "f0", "new"), 0)
        self.assertEqual(self.on("HTTL h", "f0", "f2", "f3", "n"), [-1, -1, 70, 80])
        self.assertEqual(self.on("HEXPIRE h 0", "f4", "f4"), [2, -2])
        self.assertEqual(self.ask("TTL", "h"), -1)

    def test_expired_without_a_write(self) -> None:
        """No command shows an expired field, although it is still stored."""
        self.stop_active_expiry()
        self.on("HEXPIRE h 1", *NAMES[1:])
        self.cluster.advance(1.1)
        self.assertIn(b"<f1>", self.stored())
        for command, expected in (
            ("HGET h f1", None),
            ("HEXISTS h f1", 0),
            ("HLEN h", 1),
            ("HGETALL h", [b"f0", b"<f0>"]),
            ("HSCAN h 0 COUNT 100 NOVALUES", [b"0", [b"f0"]]),
            ("HRANDFIELD h -3", [b"f0"] * 3),
            ("KVS.ELEMENTS h hash 0", [b"0", [[b"f0", b"<f0>"]]]),
            ("HDEL h f1", 0),
            ("HSETNX h f2 new", 1),
            ("HINCRBY h f3 5", 5),
            ("HSET h f4 new f0 new", 1),
            ("HTTL h FIELDS 3 f2 f3 f4", [-1, -1, -1]),
            ("HLEN h", 4),
        ):
            self.assertEqual(self.ask(*command.split()), expected, command)

    def test_the_last_field(self) -> None:
        """A hash ends with its last field; the next one begins without a TTL."""
        self.stop_active_expiry()
        self.ask("EXPIRE", "h", 100)
        self.on("HEXPIRE h 1", *NAMES)
        self.assertEqual([self.ask("TTL", "h"), self.ask("DBSIZE")], [100, 1])
        self.cluster.advance(1.01)
        for command, expected in ("EXISTS h", 0), ("KEYS *", []), ("DBSIZE", 0):
            self.assertEqual(self.ask(*command.split()), expected, command)
        self.assertEqual(self.ask("HSET", "h", "f0", "new"), 1)
        self.assertEqual([self.ask("TTL", "h"), self.ask("HLEN", "h")], [-1, 1])

    def test_another_type(self) -> None:
        """The key of an expired hash can get any type."""
        self.on("HEXPIRE h 1", *NAMES)
        self.cluster.advance(1.01)
        self.assertEqual(self.ask("SADD", "h", "f0"), 1)
        self.assertEqual(self.ask("SMEMBERS", "h"), [b"f0"])

    def test_copies(self) -> None:
        """COPY and RENAME take the TTLs along, and give the key none."""
        self.on("HEXPIRE h 100", *NAMES)
        self.ask("COPY", "h", "copy")
        self.ask("RENAME", "copy", "renamed")
        self.assertEqual(self.on("HTTL renamed", *NAMES), [100] * 12)
        self.assertEqual(self.ask("TTL", "renamed"), -1)

    def test_watch(self) -> None:
        """A transaction fails if a field of a watched hash has expired."""
        self.stop_active_expiry()
        self.on("HEXPIRE h 2", "f0")
        for expected in [1], None:
            self.ask("WATCH", "h")
            self.cluster.advance(1.1)
            self.ask("MULTI")
            self.ask("EXISTS", "h")
            self.assertEqual(self.ask("EXEC"), expected)

    def test_space_is_freed(self) -> None:
        """Expired fields leave the store, and then nothing more is written."""
        self.on("HEXPIRE h 1", *NAMES[::2])
        self.cluster.advance(10)
        stored, vv = self.stored(), self.node(0).replica.durable.vv
        self.assertEqual([n for n in NAMES if f"<{n}>".encode() in stored], NAMES[1::2])
        self.cluster.advance(10)
        self.assertEqual(self.node(0).replica.durable.vv, vv)
        self.on("HEXPIRE h 1", *NAMES[1::2])
        self.cluster.advance(15)
        self.assertEqual(self.stored(), b"")

    def test_a_large_field(self) -> None:
        """A field that is stored in pieces is freed, too."""
        self.ask("HSET", "h", "large", b"x" * (LARGE_BYTES + 1))
        self.on("HEXPIRE h 1", "large")
        self.cluster.advance(10)
        self.assertLess(len(self.stored()), 10_000)

    def test_many_large_fields(self) -> None:
        """An expiry is reported in time, however many values in pieces have TTLs."""
        for n in range(8):
            self.ask("HSET", f"big{n}", "large", b"x" * (LARGE_BYTES + 1), "kept", 1)
            self.on(f"HEXPIRE big{n} 1000", "large")
        line = self.connect()
        line.ask("PSUBSCRIBE", "__keyspace@0__:big*")
        for n in range(3):
            self.on(f"HEXPIRE big{n} 1", "large")
            self.cluster.advance(1.9)
            self.assertEqual(self.events(line), [b"hexpire", b"hexpired"], n)

    def test_events_after_a_restart(self) -> None:
        """A node that never saw the TTLs set reports their end, once each."""
        self.on("HEXPIRE h 20", "f0")
        self.on("HEXPIRE h 30", *NAMES[1:])
        self.simulation.injector.restart(0)
        self.cluster.advance(6)
        line = self.connect()
        line.ask("SUBSCRIBE", "__keyspace@0__:h")
        for expected in [b"hexpired"], [b"hexpired", b"del"]:
            self.cluster.advance(16 if len(expected) == 1 else 10)
            self.assertEqual(self.events(line), expected)

    def end_fields_then_key(self) -> Any:
        """Let both TTLs end before the primary looks; return a subscriber."""
        at_ms = self.node(0).runtime.wall_us() // 1000 + 3000
        self.on(f"HPEXPIREAT h {at_ms}", *NAMES)
        self.cluster.advance(1)
        self.ask("PEXPIREAT", "h", at_ms + 1)
        line = self.connect()
        line.ask("SUBSCRIBE", "__keyspace@0__:h")
        resume = self.pause("expiry of fields")
        self.cluster.advance(2.5)
        resume()
        return line

    def test_key_ttl_just_after_the_last_field(self) -> None:
        """The end of such a hash is reported in time, and once."""
        line = self.end_fields_then_key()
        for wait_s, expected in (1, [b"hexpired", b"del"]), (15, []):
            self.cluster.advance(wait_s)
            self.assertEqual(self.events(line), expected)

    def test_a_write_after_both_ttls(self) -> None:
        """A client's write that comes before the primary's does not hide the end."""
        line = self.end_fields_then_key()
        self.ask("SET", "h", "new")
        self.cluster.advance(3)
        self.assertEqual(self.events(line), [b"hexpired", b"del", b"set"])

    def test_tracking(self) -> None:
        """A client that caches a hash is told when a field expires."""
        self.on("HEXPIRE h 3", "f0")
        self.ask("HELLO", 3)
        self.ask("CLIENT", "TRACKING", "ON")
        self.ask("HGET", "h", "f0")
        self.cluster.advance(2)
        self.assertEqual(self.line.received(), [])
        self.cluster.advance(2)
        self.assertEqual(self.line.received(), [[b"invalidate", [b"h"]]])


class PagedTests(WholeTests):
    """The same with a hash in pages."""

    size = TINY

    def test_a_damaged_page(self) -> None:
        """A page that no replica can read does not keep other hashes from expiring."""
        self.patch(self.simulation.monitor, "on_time_step", lambda: None)
        self.on("HEXPIRE h 1", "f0")
        self.ask("HSETEX", "later", "PX", 1001, "FIELDS", 1, "f", "<later>")
        self.ask("HSET", "later", "kept", 1)
        self.cluster.advance(0.5)
        disk = self.cluster.disks[self.names[0]]
        read = disk.versions

        def damaged(key: str) -> Antichain:
            found = disk.whole(read(key))
            is_hit = any(b"<f0>" in (one.value or b"") for one in found)
            return tuple(replace(v, value=DAMAGED) for v in found) if is_hit else found

        self.patch(disk, "versions", damaged)
        self.node(0).replica.antichains.clear()
        self.cluster.advance(10)
        self.assertNotIn(b"<later>", self.stored())


class OutageTests(RedisCase):
    """Fields of majority keys expire while most members are down."""

    def test_large_fields(self) -> None:
        """Values in pieces are reported together, as soon as a majority is back."""
        self.start(3, 3, majority_keys=("m*",))
        self.cluster.advance(5)
        line, injector = self.connect(0), self.simulation.injector
        for n in range(10):
            large = b"x" * (LARGE_BYTES + 1)
            line.ask("HSET", f"m{n}", "f", large, "kept", 1, limit_s=30)
            line.ask("HEXPIRE", f"m{n}", 1000, "FIELDS", 1, "f", limit_s=30)
        for key in "m8", "m9":
            line.ask("HEXPIRE", key, 4, "FIELDS", 1, "f", limit_s=30)
        line.ask("SUBSCRIBE", "__keyevent@0__:hexpired")
        self.cluster.advance(1)
        for at in 1, 2:
            injector.kill(at)
        self.cluster.advance(12)
        for at in 1, 2:
            injector.restart(at)
        self.cluster.advance(4)
        events: list[Any] = line.received()
        self.assertCountEqual([event[-1] for event in events], [b"m8", b"m9"])


class NoRoomTests(RedisCase):
    """The rewrite of one large hash keeps failing; other writes fit."""

    def setUp(self) -> None:
        super().setUp()
        self.start(1, 1)
        self.cluster.advance(2)
        self.line, self.expiry = (
            self.connect(0),
            self.node(0).requests.redis.active_expiry,
        )

    def write_refused_hash(self) -> None:
        drop, refused = self.expiry._drop, []

        async def refuse(calls: list[list[str]]) -> Any:
            if head_of(calls[0][0]) != "a":
                return await drop(calls)
            refused.append(calls)
            raise StorageFull("no room")

        self.patch(self.expiry, "_drop", refuse)
        self.write("a", 1)
        self.assertTrue(self.cluster.advance(5, until=lambda: bool(refused)))

    def write(self, key: str, ttl_s: int, size: int = LARGE_BYTES + 1) -> None:
        self.line.ask("HSET", key, "f", b"x" * size, "kept", 1, limit_s=30)
        self.line.ask("HEXPIRE", key, ttl_s, "FIELDS", 1, "f", limit_s=30)

    def expired_within(self, seconds: float) -> list[bytes]:
        self.line.ask("SUBSCRIBE", "__keyevent@0__:hexpired")
        self.cluster.advance(seconds)
        events: list[Any] = self.line.received()
        return [event[-1] for event in events]

    def test_other_large_fields(self) -> None:
        """Those of a hash that is written later are reported in time."""
        for n in range(10):
            self.write(f"idle{n}", 1000)
        self.write_refused_hash()
        self.write("b", 1)
        self.assertEqual(self.expired_within(3), [b"b"])

    def test_backlog(self) -> None:
        """Overdue small hashes, as a new primary finds them, are not slowed down."""
        self.write_refused_hash()
        scan = self.expiry._ordinary
        self.cluster.advance(1, until=lambda: not scan.is_running)
        scan.is_running = True
        for n in range(100):
            self.write(f"small{n}", 1, size=1)
        self.cluster.advance(2)
        scan.until_us, scan.backlog, scan.is_running = 0, iter(()), False
        self.assertEqual(len(self.expired_within(1)), 100)
