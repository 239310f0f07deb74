"""The events of keyspace notifications (R36)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from tests.selection import slow
from twisted_kvs.requests.feed import events
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient

from .notifications import PATTERN, told
from .redis_case import OneNodeCase, RedisCase


class EventCase(RedisCase):
    """A subscriber at each of three replicas, and one at a proxy."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)
        self.lines = [self.subscribed(at) for at in range(4)]
        self.ask = self.connect(1).ask

    def subscribed(self, at: int) -> SimulatedRedisClient:
        """Return a client that hears of all keys."""
        line = self.connect(at)
        self.assertIsInstance(line.ask("PSUBSCRIBE", PATTERN), list)
        return line

    def assert_told(self, seconds: float, *expected: str) -> None:
        """Check what each subscriber has heard after some time."""
        self.cluster.advance(seconds)
        self.assertEqual(list(map(told, self.lines)), [list(expected)] * 4)


@slow
class EventTests(EventCase):
    """Subscribers at all nodes hear what Redis would tell them."""

    def test_commands(self) -> None:
        """Each change has its event; a command that changes nothing has none."""
        for command, *expected in (
            ("SET k 1", "k set"),
            ("EXPIRE k 100", "k expire"),
            ("SET k 2 KEEPTTL", "k set"),
            ("PERSIST k", "k persist"),
            ("SET k 2", "k set"),
            ("SET k 3 EX 100", "k set", "k expire"),
            ("SET k 4 NX",),
            ("DEL k", "k del"),
            ("DEL k other",),
            (f"RPUSH q a {'b' * 3000}", "q set"),
            ("LSET q 1 c", "q set"),
            ("EXPIRE q 100", "q expire"),
            ("BLPOP q 1", "q set"),
            ("RPOP q", "q del"),
        ):
            self.ask(*command.split())
            self.assert_told(0.05, *expected)

    def test_values_that_merge(self) -> None:
        """CRDTs have the same events.  An emptied one is deleted, not expired."""
        for command, *expected in (
            ("HSET h a 1 b 2", "h set"),
            ("EXPIRE h 5", "h expire"),
            ("HDEL h a", "h set"),
            ("HDEL h b", "h del"),
            ("HDEL h b",),
            ("SADD s a", "s set"),
            ("DEL s", "s del"),
            ("DEL s",),
            ("INCR n", "n set"),
            ("EXPIRE n 5", "n expire"),
            ("PERSIST n", "n persist"),
            ("EXPIRE n 5", "n expire"),
            ("INCR n", "n set"),
        ):
            self.ask(*command.split())
            self.cluster.advance(0.05)
            self.assertEqual(list(map(told, self.lines)), [expected] * 4, command)
        self.assert_told(20, "n expired")

    def test_a_merge(self) -> None:
        """After a partition both sides are told that their counter has changed."""
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(4)
        self.connect(0).ask("INCR", "n")
        self.ask("INCR", "n")
        self.assert_told(1, "n set")
        self.simulation.injector.heal()
        self.assert_told(15, "n set")

    def test_a_deletion_is_told_once(self) -> None:
        """The compaction of a delete is no event, not even for a later subscriber."""
        self.ask("SET", "k", "v")
        self.ask("DEL", "k")
        self.assert_told(0.1, "k set", "k del")
        late = self.subscribed(0)
        self.assert_told(15)
        self.assertEqual((self.node(0).storage.count(), told(late)), (0, []))

    def test_expiry(self) -> None:
        """
        An expiry is announced once and soon, but not for a value that was renewed or
        replaced.
        """
        for key in "abc":
            self.ask("SET", key, "v", "PX", 1000)
        self.ask("PEXPIRE", "b", 3000)
        self.ask("SET", "c", "v")
        self.cluster.advance(0.9)
        self.assertNotIn("a expired", [one for n in self.lines for one in told(n)])
        self.assert_told(0.5, "a expired")
        self.ask("DEL", "a")
        self.assert_told(15, "b expired")

    def test_a_change_just_before_the_end(self) -> None:
        """The value has not expired, although the change arrives after its end."""
        ask = self.connect(0).ask
        ask("GET", "k")
        self.cluster.network.faults.delay_s = 0.12, 0.12
        for command, *expected in (
            ("EXPIRE k 100", "k expire"),
            ("SET k new", "k set"),
            ("DEL k", "k del"),
        ):
            self.expire_soon(ask)
            ask(*command.split())
            self.assert_told(2, *expected)

    def test_a_renewal_on_a_slow_disk(self) -> None:
        """A replica tells no expiry that a commit under way removes."""
        ask = self.connect(0).ask
        self.expire_soon(ask)
        self.cluster.disks[self.names[0]].delay_s = 0.7, 0.7
        self.assertEqual(ask("EXPIRE", "k", 100), 1)
        self.cluster.advance(3)
        self.assertEqual(told(self.lines[0]), ["k expire"])

    def test_a_renewal_behind_a_partition(self) -> None:
        """Subscribers that were told of the expiry hear that the value is back."""
        ask = self.connect(0).ask
        self.expire_soon(ask)
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.assertEqual(ask("EXPIRE", "k", 100), 1)
        self.cluster.advance(2)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertEqual(told(self.lines[2]), ["k expired", "k set", "k expire"])

    def expire_soon(self, ask: Callable[..., object]) -> None:
        """Write a value, and wait until 10 ms before its end."""
        ends_ms = self.cluster.wall_us(self.names[0]) // 1000 + 3000
        ask("SET", "k", "v", "PXAT", ends_ms)
        self.cluster.advance(
            ends_ms / 1e3 - self.cluster.wall_us(self.names[0]) / 1e6 - 0.01
        )
        self.assert_told(0, "k set", "k expire")

    def test_a_short_life(self) -> None:
        """A value that has expired before it arrives is told, and then its expiry."""
        self.cluster.network.faults.delay_s = 0.15, 0.15
        self.connect(0).ask("SET", "k", "v", "PX", 1)
        self.assert_told(10, "k set", "k expire", "k expired")

    def test_many_expiries(self) -> None:
        """
        Each expiry is announced once, even if they have the same time and fill many
        pages.
        """
        self.patch(events, "EXAMINED_MAX", 7)
        at_ms = self.cluster.wall_us(self.names[0]) // 1000 + 3000
        for number in range(40):
            self.ask("SET", number, "v", "PXAT", at_ms + number // 20)
        self.cluster.advance(15)
        for line in self.lines:
            expired = Counter(one for one in told(line) if one.endswith("expired"))
            self.assertEqual(expired, Counter(f"{n} expired" for n in range(40)))

    def test_a_partition(self) -> None:
        """Values expire on both sides, and a key that both delete is told once."""
        self.ask("SET", "a", "v", "EX", 6)
        self.ask("SET", "b", "v")
        self.assert_told(1, "a set", "a expire", "b set")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(4)
        self.connect(0).ask("DEL", "b")
        self.ask("DEL", "b")
        self.assert_told(2, "b del", "a expired")
        self.simulation.injector.heal()
        self.assert_told(15)

    def test_the_replica_of_a_proxy_dies(self) -> None:
        """The next replica continues where the dead one has stopped."""
        self.ask("SET", "a", "v", "EX", 2)
        self.assert_told(1, "a set", "a expire")
        self.cluster.kill(self.names[0])
        self.ask("SET", "b", "v")
        self.cluster.advance(10)
        self.assertEqual(told(self.lines[3]), ["b set", "a expired"])

    def test_changes_that_are_not_remembered(self) -> None:
        """The current state of the key is told."""
        self.patch(events, "CHANGES_BYTES_MAX", 0)
        self.ask("SET", "k", "v", "EX", 100)
        self.assert_told(0.1, "k set", "k expire")
        self.ask("DEL", "k")
        self.assert_told(15, "k del")


class LoneNodeTests(OneNodeCase):
    """A node that runs alone compacts without waiting for others."""

    def test_compaction_comes_first(self) -> None:
        """An expiry is told although the value was removed before the node looked."""
        self.patch(events, "EXPIRY_S", 10.0)
        line = self.connect()
        line.ask("PSUBSCRIBE", PATTERN)
        self.ask("SET", "k", "v", "PX", 500)
        self.cluster.advance(20)
        self.assertEqual(told(line), ["k set", "k expire", "k expired"])

    def test_chosen_events(self) -> None:
        """The option notify-keyspace-events chooses events and channels."""
        option, line = "notify-keyspace-events", self.connect()
        self.assertEqual(self.ask("CONFIG", "GET", option), [option.encode(), b"AKE"])
        self.assert_refused(self.ask("CONFIG", "SET", option, "K?"), "letters")
        self.assertEqual(self.ask("CONFIG", "SET", option, "Enx"), "OK")
        self.assertEqual(self.ask("CONFIG", "GET", option), [option.encode(), b"xnE"])
        line.ask("PSUBSCRIBE", "*")
        self.ask("SET", "k", "1")
        self.ask("SET", "k", "2", "PX", 100)
        self.cluster.advance(1)
        self.assertEqual(told(line), ["new k", "expired k"])
