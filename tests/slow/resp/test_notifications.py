"""The events of keyspace notifications (R36)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from tests.support.resp.notifications import PATTERN, told
from tests.support.resp.redis_case import OneNodeCase, RedisCase
from tests.support.web.backup_case import JSON, BackupCase
from twisted_kvs.commands import meter
from twisted_kvs.commands.families import lists
from twisted_kvs.core.replica.records import event_records
from twisted_kvs.requests.feed import events, waiters, watching
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)


def send_all(line: SimulatedRedisClient, commands: Iterable[str]) -> None:
    """Send commands as one pipeline."""
    line.write(b"".join(encode_command(*one.split()) for one in commands))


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


class EventTests(EventCase):
    """Subscribers at all nodes hear what Redis would tell them."""

    http: Any = BackupCase.http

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
            (f"RPUSH q a {'b' * 3000}", "q rpush"),
            ("LSET q 1 c", "q lset"),
            ("LTRIM q 0 9", "q ltrim"),
            ("EXPIRE q 100", "q expire"),
            ("BLPOP q 1", "q lpop"),
            ("RENAME q r", "q rename_from", "r rename_to"),
            ("RPOP r", "r rpop", "r del"),
        ):
            self.ask(*command.split())
            self.assert_told(0.05, *expected)

    def test_values_that_merge(self) -> None:
        """CRDTs have the same events.  An emptied one is deleted, not expired."""
        for command, *expected in (
            ("HSET h a 1 b 2", "h hset"),
            ("EXPIRE h 5", "h expire"),
            ("HDEL h a", "h hdel"),
            ("HDEL h b", "h hdel", "h del"),
            ("HDEL h b",),
            ("SADD s a", "s sadd"),
            ("SADD s a",),
            ("DEL s", "s del"),
            ("DEL s",),
            ("INCR n", "n incrby"),
            ("EXPIRE n 5", "n expire"),
            ("PERSIST n", "n persist"),
            ("EXPIRE n 5", "n expire"),
            ("INCR n", "n incrby"),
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
        self.assert_told(1, "n incrby")
        self.simulation.injector.heal()
        self.assert_told(15, "n incrby")

    def test_one_event_for_each_command(self) -> None:
        """Commands that share a request and a version each have their event."""
        commands = (
            "HSET h a 1 b 2",
            "SET k 1",
            "HDEL h b",
            "SET k 2",
            "DEL k",
            "SET k 3",
        )
        for at in range(4):
            line = self.connect(at)
            line.ask("FLUSHALL")
            send_all(line, commands)
            self.assert_told(
                0.5, "h hset", "k set", "h hdel", "k set", "k del", "k set"
            )

    def test_a_blocked_client(self) -> None:
        """The pop of a client that has waited comes after the push."""
        self.connect(3).send("BLMOVE", "q", "r", "LEFT", "RIGHT", 0)
        self.assert_told(1)
        self.ask("LPUSH", "q", "a")
        self.assert_told(3, "q lpush", "r rpush", "q lpop", "q del")

    def test_a_failed_step(self) -> None:
        """A transaction that exceeds a limit writes nothing, and has no event."""
        self.patch(lists, "LENGTH_MAX", 1)
        commands = "MULTI", "HSET h a 1", "RPUSH q a b", "EXEC", "SADD s a"
        send_all(self.connect(1), commands)
        self.assert_told(1, "s sadd")

    def test_failed_commands_over_http(self) -> None:
        """They write nothing, so they have no event, and a retry runs them again."""
        self.ask("MSET", "a", 1, "s", "text")
        self.assert_told(1, "a set", "s set")
        body = b'{"commands": [["DEL", "a"], ["LPUSH", "s", "x"]]}'
        post = partial(self.http, 0, "POST", "/v1/commands", body)
        post = partial(post, content_type=JSON, idempotency_key="one")
        self.assertEqual(post().status, 400)
        self.assert_told(1)
        self.ask("DEL", "s")
        self.assertEqual(post().status, 200)
        self.assert_told(1, "s del", "a del", "s lpush")

    def test_a_write_that_loses(self) -> None:
        """After a partition, the last event of a key says whether it exists."""
        self.ask("MSET", "a", 1, "b", 1)
        self.ask("HSET", "h", "x", 1)
        self.assert_told(1, "a set", "b set", "h hset")
        self.cluster.network.partition(self.names[:1], self.names[1:])
        self.cluster.advance(4)
        alone = self.connect(0).ask
        alone("DEL", "a", "h")
        alone("SET", "b", 2)
        alone("LPUSH", "q", 1)
        self.cluster.advance(1)
        self.ask("SET", "a", 2)
        self.ask("DEL", "b")
        self.ask("HSET", "h", "y", 1)
        self.cluster.advance(1)
        list(map(told, self.lines))
        self.simulation.injector.heal()
        self.cluster.advance(15)
        self.assertEqual(told(self.lines[0]), ["a set", "b del", "h hset"])
        for line in self.lines[1:]:
            self.assertEqual(told(line), ["q lpush", "h set"])

    def test_a_reader_that_lags(self) -> None:
        """It gets the events of a primary's long and short steps in their order."""
        self.patch(watching, "PIECE_BYTES", 1)
        self.patch(meter, "SHORT_US_MAX", 500)
        self.patch(waiters, "WAKE_S", 1.0)
        many, expected = [word for n in range(2000) for word in (n, n)], list[str]()
        for number in range(3):
            self.ask("HSET", f"long{number}", *many)
            self.ask("SADD", f"short{number}", "a")
            expected += f"long{number} hset", f"short{number} sadd"
        self.assert_told(10, *expected)

    def test_a_new_primary(self) -> None:
        """A node that has started after the subscription records events, too."""
        self.simulation.injector.restart(0)
        self.cluster.advance(6)
        for at in (1, 2):
            self.cluster.kill(self.names[at])
        self.cluster.advance(6)
        self.connect(0).ask("HSET", "h", "a", 1)
        self.cluster.advance(2)
        self.assertEqual(told(self.lines[3]), ["h hset"])

    def test_no_subscriber(self) -> None:
        """After the last subscriber has left, no node keeps or sends events."""
        self.ask("HSET", "h", "a", 1)
        for line in self.lines:
            line.hang_up()
        self.cluster.advance(10)
        self.ask("HSET", "h", "a", 2)
        self.cluster.advance(1)
        for replica in [self.node(at).replica for at in range(4)]:
            self.assertEqual(replica.event_records.between({}, replica.applied_vv), [])

    def test_too_many_events(self) -> None:
        """Beyond the limit of a record, each changed key has one event."""
        self.patch(event_records, "RECORDS_BYTES_MAX", 1000)
        send_all(self.connect(1), ["MULTI", *["HINCRBY h a 1"] * 10, "EXEC"])
        self.assert_told(1, "h set")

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


class CatchUpTests(EventCase):
    """Node 2 is cut off, and later gets the writes of that time in one commit."""

    def leave(self) -> None:
        self.cluster.advance(1)
        self.cluster.network.partition(self.names[2:3], self.names[:2] + self.names[3:])
        self.cluster.advance(4)
        list(map(told, self.lines))

    def come_back(self) -> list[str]:
        self.cluster.advance(1)
        self.simulation.injector.heal()
        self.cluster.advance(15)
        return told(self.lines[2])

    def test_a_write_over_http_is_renewed(self) -> None:
        self.ask("SET", "k", "old")
        self.leave()
        self.client().put(self.names[0], "k", "new")
        self.ask("EXPIRE", "k", 1000)
        self.assertEqual(self.come_back(), ["k set", "k expire"])

    def test_a_write_without_an_event_is_renewed(self) -> None:
        self.ask("SADD", "s", "a")
        self.leave()
        self.ask("SADD", "s", "a")
        self.ask("EXPIRE", "s", 1000)
        self.assertEqual(self.come_back(), ["s expire"])

    def test_fields_expire(self) -> None:
        self.leave()
        for key, fields in ("h", "a 1 b 2"), ("g", "a 1"):
            self.ask("HSET", key, *fields.split())
            self.ask("HPEXPIRE", key, 200, "FIELDS", 1, "a")
            self.cluster.advance(2)
        expected = "h hset,h hexpire,h hexpired,g hset,g hexpire,g hexpired,g del"
        self.assertEqual(told(self.lines[0]), expected.split(","))
        self.assertEqual(self.come_back(), expected.split(","))

    def test_a_renewal_in_a_large_transfer(self) -> None:
        """The subscriber was told of the expiry, and hears that the value is back."""
        self.ask("SET", "k", "v", "EX", 8)
        self.leave()
        self.ask("EXPIRE", "k", 1000)
        self.cluster.advance(5)
        for part in range(5):
            self.ask("MSET", *[w for n in range(250) for w in (f"{part}.{n}", 1)])
        heard = self.come_back()
        self.assertEqual(heard[:3], ["k expired", "k set", "k expire"])
        self.assertEqual(heard[3:], told(self.lines[0])[1:])

    def test_a_delete_has_lost_elsewhere(self) -> None:
        """The winner is renewed before this node hears of the conflict."""
        self.ask("SET", "k", "old")
        self.cluster.advance(1)
        a, b, c, d = self.names
        partition, heal = self.cluster.network.partition, self.simulation.injector.heal
        partition([c], [a, d], [b])
        self.cluster.advance(5)
        self.connect(1).ask("DEL", "k")
        self.cluster.advance(1)
        self.connect(0).ask("SET", "k", "new")
        heal()
        partition([c], [a, b, d])
        self.cluster.advance(8)
        self.ask("EXPIRE", "k", 1000)
        told(self.lines[2])
        heal()
        partition([b], [a, c, d])
        self.cluster.advance(8)
        self.assertEqual(told(self.lines[2]), ["k set", "k expire"])

    def test_a_write_loses_against_a_flush(self) -> None:
        """The side that has never shown the key hears nothing of it."""
        self.leave()
        self.connect(2).ask("SET", "k", "v")
        self.cluster.advance(1)
        self.ask("FLUSHALL")
        self.come_back()
        self.assertEqual((self.ask("EXISTS", "k"), told(self.lines[0])), (0, []))


class SubscriptionTests(RedisCase):
    """One subscriber, at the proxy."""

    def test_it_holds_at_once(self) -> None:
        """The primary names the event of a command right after the subscription."""
        self.start(4, k=3)
        self.cluster.advance(2)
        ask, line = self.connect(0).ask, self.connect(3)
        ask("GET", "h")
        line.ask("PSUBSCRIBE", PATTERN)
        ask("HSET", "h", "a", 1)
        self.cluster.advance(1)
        self.assertEqual(told(line), ["h hset"])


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

    def test_classes(self) -> None:
        """Each event has the class of its command, or that of its value."""
        line = self.connect()
        line.ask("PSUBSCRIBE", PATTERN)
        self.ask("CONFIG", "SET", "notify-keyspace-events", "Kh")
        send_all(self.connect(), ["SET k 1", "RPUSH q a", "HSET h a 1", "HDEL h a"])
        self.cluster.advance(1)
        self.patch(event_records, "RECORDS_BYTES_MAX", 0)
        send_all(self.connect(), ["SET k 1", "RPUSH q a", "HSET h a 1"])
        self.cluster.advance(1)
        self.assertEqual(told(line), ["h hset", "h hdel", "h set"])

    def test_events_that_never_come(self) -> None:
        """A node refuses to turn them on, and a subscription to them."""
        reply = self.ask("CONFIG", "SET", "notify-keyspace-events", "AKEm")
        self.assert_refused(reply, "no keymiss events")
        reply = self.ask("SUBSCRIBE", "news", "__keyevent@0__:keymiss")
        self.assert_refused(reply, "no keymiss events")
        reply = self.ask("PSUBSCRIBE", "__keyevent@*__:overwritten")
        self.assert_refused(reply, "no overwritten events")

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
