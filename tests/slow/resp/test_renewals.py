"""A change of the time to live takes effect, and undoes nothing (R31)."""

from __future__ import annotations

from tests.support.protocol.written import LOCAL, play
from tests.support.resp.notifications import PATTERN, told
from tests.support.resp.redis_case import RedisCase


class RenewalTests(RedisCase):
    """Two replicas, A and B, are cut apart after ``SET k old EX 60``."""

    def after(self, *events: str) -> tuple[object, object]:
        """
        Return the value and its time to live, in minutes, when the network has healed.

        :param events: a side and its command, or seconds to wait.
        """
        self.start(2, k=2)
        self.cluster.advance(1)
        lines = {"A": self.connect(0), "B": self.connect(1)}
        lines["A"].ask("SET", "k", "old", "EX", 60)
        self.simulation.injector.partition(0b01)
        self.cluster.advance(4)
        for event in events:
            side, *command = event.split()
            if command:
                self.assertNotIsInstance(lines[side].ask(*command), Exception)
            self.cluster.advance(0.1 if command else int(side))
        self.simulation.injector.heal()
        self.cluster.advance(15)
        found = []
        for line in lines.values():
            line.ask("READONLY")
            seconds = line.ask("TTL", "k")
            assert isinstance(seconds, int)
            found.append((line.ask("GET", "k"), seconds // 60))
        self.assertEqual(*found)
        return found[0]

    def test_a_logout_stays(self) -> None:
        """A delete wins against a later renewal of the other side."""
        for renewal in "EXPIRE k 100", "PERSIST k", "GETEX k EX 100":
            self.assertIsNone(self.after("A DEL k", f"B {renewal}")[0])

    def test_a_write_stays(self) -> None:
        """Writes compete as if there was no renewal."""
        self.assertEqual(self.after("A SET k new", "B EXPIRE k 999"), (b"new", -1))
        events = "A SET k x", "B SET k y", "B EXPIRE k 330", "A EXPIRE k 999"
        self.assertEqual(self.after(*events), (b"y", 5))

    def test_the_longest_renewal_wins(self) -> None:
        """A short renewal does not end a session that the other side has renewed."""
        for one, other in "AB", "BA":
            found = self.after(f"{one} EXPIRE k 330", f"{other} EXPIRE k 1")
            self.assertEqual(found, (b"old", 5))

    def test_a_shortened_counter(self) -> None:
        """An increment on the other side does not bring back the earlier TTL."""
        self.start(2, k=2)
        self.cluster.advance(1)
        one, other = self.connect(0), self.connect(1)
        one.ask("INCR", "k")
        one.ask("EXPIRE", "k", 9000)
        self.simulation.injector.partition(0b01)
        self.cluster.advance(4)
        one.ask("EXPIRE", "k", 100)
        other.ask("INCR", "k")
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertEqual([other.ask("GET", "k"), other.ask("TTL", "k")], [b"2", 90])

    def test_expired_on_one_side(self) -> None:
        """A renewal outlives the expiry on the other side, but not a delete there."""
        self.assertEqual(self.after("B EXPIRE k 400", "60"), (b"old", 5))
        self.assertIsNone(self.after("B EXPIRE k 400", "60", "A DEL k")[0])

    def test_a_missing_delete(self) -> None:
        """A renewal replaces no delete that its client knows and its node lacks."""
        self.start(2, k=2)
        self.cluster.advance(1)
        one, other = self.connect(0), self.connect(1)
        one.ask("SET", "k", "old")
        self.simulation.injector.partition(0b01)
        self.cluster.advance(4)
        one.ask("DEL", "k")
        session = one.ask("KVS.SESSION")
        assert isinstance(session, bytes)
        self.assertEqual(other.ask("KVS.SESSION", session), 0)
        self.assertEqual(other.ask("EXPIRE", "k", 100), 1)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertIsNone(other.ask("GET", "k"))

    def test_a_session_from_the_other_side(self) -> None:
        """A lock expires, although the clients of its node know missing writes."""
        self.start(2, k=2)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b01)
        self.cluster.advance(4)
        one, ask = self.connect(0), self.connect(1).ask
        one.ask("SET", "other", 1)
        session = one.ask("KVS.SESSION")
        assert isinstance(session, bytes)
        self.assertEqual(ask("KVS.SESSION", session), 0)
        replies = [ask("SETNX", "lock", "me"), ask("EXPIRE", "lock", 2)]
        self.assertEqual([*replies, ask("TTL", "lock")], [1, 1, 2])
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertIsNone(one.ask("GET", "lock"))

    def test_what_a_proxy_has_kept(self) -> None:
        """A proxy that is cut off renews its write only until a replica has it."""
        self.start(2, k=1)
        self.cluster.advance(1)
        replica, proxy = self.connect(0), self.connect(1)
        self.simulation.injector.partition(0b01)
        self.assertEqual(proxy.ask("SET", "k", "old", limit_s=7), "OK")
        self.assertEqual(proxy.ask("EXPIRE", "k", 999, limit_s=4), 1)
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertEqual(replica.ask("DEL", "k"), 1)
        self.cluster.advance(12)
        self.simulation.injector.partition(0b01)
        self.assert_refused(proxy.ask("EXPIRE", "k", 999, limit_s=4), "TRYAGAIN")
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertIsNone(replica.ask("GET", "k"))

    def test_at_a_node_that_is_being_removed(self) -> None:
        """The client hears of the node's removal, and not of a missing replica."""
        for seed in range(4):
            history = (
                "batch node=n0; advance milliseconds=100; view at=n0 target=n0; renew"
            )
            play(history, settings=LOCAL, seed=seed, nodes=2, k=2, keys=1)


class MissingWriteTests(RedisCase):
    """The clients of a proxy know a write that only a dead primary has."""

    def setUp(self) -> None:
        self.injector = self.start(4, k=3).injector
        self.cluster.advance(2)
        self.line = self.connect(3)
        self.ask = self.line.ask
        self.ask("GET", "other")
        self.injector.partition(0b1001)
        self.assertEqual(self.ask("SET", "other", 1), "OK")
        self.injector.kill(0)
        self.injector.heal()
        self.cluster.advance(6)

    def assert_gone(self, *keys: str) -> None:
        """Check that no node has these keys, some time after the primary is back."""
        self.injector.repair_nodes()
        self.cluster.advance(15)
        for at in range(4):
            line = self.connect(at)
            line.ask("READONLY")
            self.assertEqual(line.ask("EXISTS", *keys), 0, at)

    def test_a_lock_expires(self) -> None:
        """Each command that shortens a TTL takes effect, also more than once."""
        at_s = self.cluster.wall_us(self.names[1]) // 10**6 + 10
        commands = [
            ("EXPIRE", "a", 10),
            ("PEXPIRE", "b", 10_000),
            ("EXPIREAT", "c", at_s),
            ("PEXPIREAT", "d", 1000 * at_s),
            ("GETEX", "e", "EX", 10),
        ]
        for command in commands:
            key = str(command[1])
            self.assertEqual(self.ask("SETNX", key, "me"), 1)
            for seconds in 500, 900, 100:
                self.assertEqual(self.ask("EXPIRE", key, seconds), 1)
                self.assertEqual(self.ask("TTL", key), seconds)
            self.assertEqual(self.ask("PERSIST", key), 1)
            self.assertEqual(self.ask("TTL", key), -1)
            self.ask(*command)
            self.assertIn(self.ask("TTL", key), range(5, 11))
        self.assert_gone(*"abcde")

    def test_scripts_and_transactions(self) -> None:
        """A script or transaction that renews a key may change other keys, too."""
        self.ask("SET", "a", "v", "EX", 1000)
        self.ask("SET", "b", "v")
        script = "redis.call('incr', 'n') return redis.call('expire', 'a', 5)"
        self.assertEqual(self.ask("EVAL", script, 0), 1)
        for command in "MULTI", "EXPIRE b 5", "INCR n":
            self.ask(*command.split())
        self.assertEqual(self.ask("EXEC"), [1, 2])
        self.assertEqual([self.ask("TTL", key) for key in "ab"], [5, 5])
        self.assert_gone("a", "b")

    def test_writes_beside_an_increment(self) -> None:
        """A write or delete that replaces nothing wins, even by a slow clock."""
        self.ask("MSET", "a", "old", "b", "old")
        for node in range(1, 4):
            self.injector.skew(node, -60)
        for command in "MULTI", "SET a new", "DEL b", "INCR n", "EXEC":
            self.ask(*command.split())
        self.assertEqual(self.ask("MGET", "a", "b"), [b"new", None])

    def test_it_is_told_as_a_renewal(self) -> None:
        """Subscribers hear of no new value."""
        self.ask("SET", "k", "v")
        self.cluster.advance(1)
        subscriber = self.connect(2)
        subscriber.ask("PSUBSCRIBE", PATTERN)
        self.ask("EXPIRE", "k", 2)
        self.cluster.advance(5)
        self.assertEqual(told(subscriber), ["k expire", "k expired"])

    def test_it_brings_nothing_back(self) -> None:
        """Deletes on the other side of a partition hold, also that of a counter."""
        self.ask("MSET", "a", 1, "n", 1)
        self.cluster.advance(1)
        self.injector.partition(0b0100)
        self.cluster.advance(4)
        other = self.connect(2)
        for command in "DEL a", "INCR n", "DEL n":
            self.assertIn(other.ask(*command.split()), (1, 2))
        self.assertEqual([self.ask("EXPIRE", key, 900) for key in "an"], [1, 1])
        self.injector.heal()
        self.assert_gone("a", "n")
