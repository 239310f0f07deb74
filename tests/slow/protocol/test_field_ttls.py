"""The TTLs of hash fields merge, and expire, across nodes (R63)."""

from __future__ import annotations

import math
from typing import Any

from tests.support.protocol.merging_case import MergingCase
from tests.support.resp.pages_case import TINY, WHOLE
from twisted_kvs.core.causality import covers
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.keys.rows import INTERNAL_VALUE, ROWS
from twisted_kvs.core.pages.paths import path_of

OTHERS = " ".join(f"o{n} 0" for n in range(6))
ALL = "FIELDS 7 f " + " ".join(OTHERS.split()[::2])
F = "FIELDS 1 f"
LONG, SHORT = f"HEXPIRE h 1000 {F}", f"HEXPIRE h 3 {F}"
SET, COUNTED = "HSET h f 5", "HINCRBY h f 5"
ENDS, ENDS_ALL = f"HEXPIRE h 10 {F}", f"HEXPIRE h 10 {ALL}"
"""These TTLs last until the partition has begun, and end during ``WAIT``."""
WAIT = "wait"


class FieldCase(MergingCase):
    """Hashes with the field ``f``, and enough others to fill tiny pages."""

    size = WHOLE

    def setUp(self, **tuned: object) -> None:
        super().setUp(page_size=self.size, **tuned)

    def send(self, at: int, commands: str, key: str = "h") -> None:
        """Send commands, with semicolons between them, for a key instead of ``h``."""
        for command in filter(None, commands.split("; ")):
            reply = self.ask(at, command.replace(" h", f" {key}", 1))
            self.assertFalse(isinstance(reply, Exception), (command, reply))

    def race(self, *cases: tuple[str, str, str, object]) -> None:
        """
        Run each case twice: the primary is once on each side of a partition.

        :param cases: the commands before the partition, those of each side, and the
            value and TTL of ``f`` afterwards, or None.  Commands after ``WAIT`` run
            when short TTLs have ended.
        """
        runs = [(*case, sides) for case in cases for sides in ((0, 2), (2, 0))]
        for n, (before, *_) in enumerate(runs):
            self.send(0, f"HSET h {OTHERS}; {before}", f"h{n}")
        self.cluster.advance(3)  # Until these writes are stable.
        self.cut_off()
        for part in 0, 2:
            for n, (_, one, other, _, sides) in enumerate(runs):
                for at, commands in sorted(zip(sides, (one, other), strict=True)):
                    self.send(at, commands.partition(WAIT)[part], f"h{n}")
            self.cluster.advance(2 if part else 6)
        self.injector.heal()
        for wait_s in 3, 10:
            self.cluster.advance(wait_s)
            for n, run in enumerate(runs):
                shown = [self.field(at, f"h{n}") for at in range(3)]
                self.assertEqual(shown, [run[3]] * 3, run)

    def field(self, at: int, key: str = "h") -> tuple[int, int] | None:
        """Return the value of ``f``, and its TTL in hundreds of seconds or -1."""
        value: Any = self.ask(at, f"HGET {key} f")
        ttls: Any = self.ask(at, f"HTTL {key} {F}")
        ttl = -1 if ttls == [-1] else 100 * math.ceil(ttls[0] / 100)
        return value and (int(value), ttl)

    def stored(self, at: int = 0) -> bytes:
        """Return all values in a node's store."""
        storage = self.node(at).storage
        found = [one for _, siblings in storage.listed(ROWS) for one in siblings]
        return b"".join([storage.load(one).value or b"" for one in found])


class WholeTests(FieldCase):
    """Small hashes."""

    def test_a_ttl_belongs_to_its_write(self) -> None:
        """Rule 1: a concurrent write or removal wins against a TTL."""
        self.race(
            (SET, LONG, "HSET h f 7", (7, -1)),
            (SET, ENDS, "HSET h f 7", (7, -1)),
            (SET, LONG, f"HSETEX h EX 500 {F} 7", (7, 500)),
            (SET, LONG, "HDEL h f", None),
            (SET, LONG, "DEL h", None),
            (COUNTED, LONG, "HSET h f 7", (7, -1)),
        )

    def test_the_longest_holds(self) -> None:
        """
        Rule 2: of concurrent TTLs the longest holds, but not one that was changed.
        """
        self.race(
            (SET, LONG, f"HEXPIRE h 500 {F}", (5, 1000)),
            (f"{SET}; {LONG}", f"HPERSIST h {F}", f"HEXPIRE h 2000 {F}", (5, -1)),
            (f"{SET}; {LONG}", f"HEXPIRE h 500 {F}", "HSET h g 1", (5, 500)),
            (COUNTED, LONG, "HINCRBY h f 2", (7, 1000)),
        )

    def test_expiry_is_no_removal(self) -> None:
        """Rule 3: a renewal shows a field again that the other side has let expire."""
        self.race(
            (f"{SET}; {ENDS}", LONG, "", (5, 1000)),
            (f"{COUNTED}; {ENDS}", LONG, f"{WAIT}; HSET h g 1", (5, 1000)),
            (f"{SET}; {ENDS_ALL}", LONG, "", (5, 1000)),
            (f"{COUNTED}; {ENDS_ALL}", LONG, f"{WAIT}; HSET h g 1", (5, 1000)),
            (f"{SET}; {ENDS_ALL}", LONG, f"{WAIT}; HSET h g 1; HDEL h g", (5, 1000)),
        )

    def test_removal_of_an_expired_field(self) -> None:
        """Rule 3: to delete or write an expired field wins against a renewal."""
        self.race(
            *[
                (f"{COUNTED}; {ends}", LONG, f"{WAIT}; {command}", expected)
                for ends in (ENDS, ENDS_ALL)
                for command, expected in (
                    ("DEL h", None),
                    ("HDEL h f", None),
                    ("HSET h f 7", (7, -1)),
                    ("HINCRBY h f 2", (2, -1)),
                )
            ]
        )

    def test_only_increments_are_left(self) -> None:
        """Rule 4: increments that survive a removal keep the TTL of their side."""
        self.race(
            (f"{SET}; {LONG}", "HINCRBY h f 2", "HDEL h f", (2, 1000)),
            (f"{COUNTED}; {LONG}", "HINCRBY h f 2", "DEL h", (2, 1000)),
            (COUNTED, LONG, "HDEL h f; HINCRBY h f 2", (2, -1)),
        )

    def test_a_new_period(self) -> None:
        """Rule 5: a change after the expiry does not add to the old count."""
        self.race(
            ("", f"{COUNTED}; {SHORT}", f"{WAIT}; HSET h f 7", (7, -1)),
            ("", f"{COUNTED}; {SHORT}", f"{WAIT}; HSETEX h EX 500 {F} 7", (7, 500)),
            ("", f"{COUNTED}; {LONG}", f"{WAIT}; HSET h f 7", (12, -1)),
            ("", f"{COUNTED}; {SHORT}", f"{WAIT}; HINCRBY h f 2", (2, -1)),
            (COUNTED, SHORT, f"{WAIT}; HINCRBY h f 2", (2, -1)),
            ("", f"{COUNTED}; {SHORT}", f"{WAIT}; {COUNTED}; {LONG}", (5, 1000)),
            (f"{COUNTED}; {ENDS}", "", f"{LONG}; {WAIT}; HINCRBY h f 2", (7, 1000)),
        )

    def test_a_late_increment_with_a_ttl_of_its_own(self) -> None:
        """Rule 5: it does not end with an expired write that it has never seen."""
        late, ended = f"{WAIT}; HINCRBY h f 2; {LONG}", f"HSET h f 1; {SHORT}"
        self.race(
            ("", ended, f"{COUNTED}; {late}", (7, 1000)),
            ("", ended, f"{SET}; {late}", (7, 1000)),
        )

    def test_a_ttl_after_a_removal(self) -> None:
        """Rule 5: the side that has removed the write renews concurrent increments."""
        renews = f"HDEL h f; HINCRBY h f 1; {LONG}; {WAIT}; HINCRBY h f 1"
        self.race((f"{SET}; {ENDS}", "HINCRBY h f 3", renews, (5, 1000)))

    def test_a_sealed_count_does_not_return(self) -> None:
        """The expired field is all that its page holds."""
        self.outlive_seal(f"HSET h {OTHERS.replace('o', 'h0')}", SHORT)

    def test_a_sealed_hash_does_not_return(self) -> None:
        """The expired field was the last one."""
        self.outlive_seal("", SHORT)

    def test_sealed_pages_do_not_return(self) -> None:
        """All fields have expired at once."""
        self.outlive_seal(f"HSET h {OTHERS}", f"HEXPIRE h 3 {ALL}")

    def outlive_seal(self, before: str, expire: str) -> None:
        """Let one node keep an expired count that the others seal, and write on."""
        neighbour = "g463"
        self.assertEqual(path_of(neighbour.encode())[:5], path_of(b"f")[:5])
        self.send(0, before)
        self.cluster.advance(1)
        self.send(1, f"{COUNTED}; {expire}")
        self.assertTrue(self.cluster.advance(10, until=self.is_expiry_stable))
        self.injector.partition(0b100)
        self.cluster.advance(4)
        self.injector.restart(2)  # It forgets what is stable.
        self.cluster.advance(4)
        self.send(2, f"HSET h {neighbour} 1")
        self.send(0, "HSET h f 7")
        self.injector.heal()
        self.cluster.advance(5)
        self.assert_everywhere("HGET h f", b"7")

    def is_expiry_stable(self) -> bool:
        """Whether the first node knows that all have ``f`` among the tombstones."""
        storage, stable = self.node(0).storage, self.node(0).replica.editor.stable
        found = [one for _, siblings in storage.listed(ROWS) for one in siblings]
        values = [storage.load(one).value for one in found if covers(stable, one.dot)]
        return any(
            State.of(value.removeprefix(INTERNAL_VALUE)).has_expired(b"f")
            for value in filter(None, values)
        )

    def test_the_primary_undoes_nothing(self) -> None:
        """
        Neither a TTL nor the write that drops expired fields undoes another write.
        """
        for key in "deleted", "emptied", "replaced":
            self.send(0, f"HSET h f 5 {OTHERS}; HEXPIRE h 8 FIELDS 1 o1", key)
        self.cut_off()
        self.send(0, f"HSET h f 5 {OTHERS}; HEXPIRE h 3 {ALL}", "new")
        self.cluster.advance(0.1)
        self.send(2, "DEL deleted; HDEL emptied f; SET replaced v; SET new v")
        self.send(0, LONG, "deleted")
        self.cluster.advance(6)
        self.injector.heal()
        self.cluster.advance(
            10, until=lambda: self.simulation.testbed.has_all(self.node(0))
        )
        self.assertEqual(self.ask(0, "KEYS *"), [b"emptied", b"new", b"replaced"])
        self.cluster.advance(3)
        self.assert_everywhere("MGET replaced new", [b"v", b"v"])
        self.assert_everywhere("HMGET emptied f o1 o2", [None, None, b"0"])

    def test_the_last_field_keeps_the_timestamp(self) -> None:
        """The write that drops the last field is a renewal, too (R31)."""
        self.send(0, f"HSET h f 5 {OTHERS}; HEXPIRE h 1 {ALL}")
        self.injector.partition(0b100)
        [before] = self.node(0).replica.antichains.applied("h")
        self.cluster.advance(5)
        [after] = self.node(0).replica.antichains.applied("h")
        self.assertEqual((after.dot != before.dot, after.ts), (True, before.ts))

    def test_expiry_on_both_sides(self) -> None:
        """A hash goes for good if each side has let other fields of it expire."""
        self.send(0, f"HSET h f 5 {OTHERS}; {ENDS_ALL}")
        self.cut_off()
        for at, names in (0, "a b c"), (2, "x y z"):
            self.send(at, f"HSETEX h EX 5 FIELDS 3 {names.replace(' ', ' 1 ')} 1")
        self.cluster.advance(10)
        self.injector.heal()
        self.cluster.advance(25)
        self.assertEqual([self.stored(at) for at in range(3)], [b""] * 3)

    def test_expired_counts_leave_nothing(self) -> None:
        """The key ends when each side deletes one of the fields that were left."""
        self.send(0, "HSET h a 1 b 1")
        for n in range(20):
            self.send(0, f"HINCRBY h u{n} 1; HEXPIRE h 3 FIELDS 1 u{n}")
        self.cluster.advance(20)
        self.cut_off()
        self.send(0, "HDEL h a")
        self.send(2, "HDEL h b")
        self.injector.heal()
        self.cluster.advance(30)
        self.assert_everywhere("KEYS *", [])
        self.assertEqual([self.stored(at) for at in range(3)], [b""] * 3)

    def test_tombstones_wait_for_an_absent_member(self) -> None:
        """An expired field is stored until every member has seen it expire."""
        self.send(0, f"HSET h f <old> {OTHERS}; {ENDS}")
        self.cut_off()
        self.cluster.advance(20)
        self.assertIn(b"<old>", self.stored())
        self.injector.heal()
        self.cluster.advance(20)
        self.assertNotIn(b"<old>", b"".join(map(self.stored, range(3))))
        self.assert_everywhere("HLEN h", 6)

    def test_a_clock_far_ahead(self) -> None:
        """The primary's wrong clock drops no field, not even beside one that is due."""
        self.send(0, f"HSET h f 5 {OTHERS}; HEXPIRE h 3 {ALL}; {LONG}")
        self.injector.skew(0, 3600)
        self.cluster.advance(15)
        self.injector.skew(0, 0)
        self.assertEqual([self.field(at) for at in range(3)], [(5, 1000)] * 3)

    def test_pruned_writers(self) -> None:
        """A renewal keeps a count whose writers the other side has merged (R34)."""
        self.setUp(writers_kept=1, retire_interval_s=0.5, compact_interval_s=0.4)
        self.send(0, f"HSET h {OTHERS}")
        for _ in range(3):
            self.send(0, COUNTED)
            self.injector.restart(0)
            self.cluster.advance(1)
        self.send(0, "HSET h o1 1")
        self.cluster.advance(10)
        self.send(0, f"HEXPIRE h 12 {F}")
        self.cluster.advance(3)
        self.cut_off()
        self.injector.restart(2)
        self.cluster.advance(1)
        self.send(2, LONG)
        self.cluster.advance(8)
        self.injector.heal()
        self.cluster.advance(5)
        self.assertEqual([self.field(at) for at in range(3)], [(15, 1000)] * 3)

    def test_eviction_against_a_renewal(self) -> None:
        """A renewal keeps an evicted hash, but undoes no delete beside the eviction."""
        self.setUp(data_bytes_max=10**6, eviction_policy="allkeys-lru")
        for key in "kept", "deleted":
            self.send(0, f"HSET h f 5 {OTHERS}; {ENDS}", key)
        self.cut_off()
        self.send(2, LONG, "kept")
        self.send(2, LONG, "deleted")
        self.cluster.advance(8)
        evicted = self.node(0).eviction.evictions.evict(
            {"kept": math.inf, "deleted": math.inf}
        )
        self.assertEqual(len(evicted), 2)
        self.send(0, "DEL deleted")
        self.injector.heal()
        self.cluster.advance(5)
        self.assertEqual([self.field(at, "kept") for at in range(3)], [(5, 1000)] * 3)
        self.assert_everywhere("HLEN kept", 7)
        self.assert_everywhere("EXISTS deleted", 0)

    def test_volatile_policies(self) -> None:
        """They evict keys with a TTL, not a hash of which only the fields have one."""
        for policy in "volatile-ttl", "volatile-lru":
            self.setUp(data_bytes_max=100_000, eviction_policy=policy)
            self.send(0, f"HSET h f 5 {OTHERS}; HEXPIRE h 100 {ALL}")
            for n in range(8):
                self.send(0, f"SET k{n} {'x' * 20_000} EX 1000")
            self.cluster.advance(1)
            self.assertEqual([self.ask(0, "EXISTS k0"), self.ask(0, "HLEN h")], [0, 7])

    def test_majority_keys_in_a_minority(self) -> None:
        """The expired fields of a majority key do not hold up those of other keys."""
        self.setUp(majority_keys=("m*",))
        self.cluster.advance(5)
        for key in "m", "h":
            self.send(0, f"HSET h f 5 {OTHERS}; {ENDS}", key)
        self.injector.partition(0b001)
        self.cluster.advance(5)
        line = self.connect(0)
        line.ask("PSUBSCRIBE", "__keyspace@0__:*")
        self.cluster.advance(7)
        messages: list[Any] = line.received()
        self.assertEqual(
            [m[-2:] for m in messages], [[b"__keyspace@0__:h", b"hexpired"]]
        )

    def test_many_majority_keys(self) -> None:
        """With a majority, their expiry is reported as soon as that of other keys."""
        self.setUp(majority_keys=("m*",))
        self.cluster.advance(5)
        wall_us = self.node(0).runtime.wall_us
        at_ms = wall_us() // 1000 + 10_000
        for n in range(200):
            self.send(0, f"HSETEX h PXAT {at_ms} {F} 1", f"m{n}")
        self.cluster.advance(at_ms / 1000 - wall_us() / 1e6 - 1)
        line = self.connect(0)
        line.ask("SUBSCRIBE", "__keyevent@0__:hexpired")
        self.cluster.advance(3)
        self.assertEqual(len(line.received()), 200)

    def test_a_late_write_is_no_removal(self) -> None:
        """Rule 3 holds if the key's TTL ends before the primary has dropped a field."""
        both = f"HSETEX h PX 10000 {F} 5; HPEXPIRE h 10000 {ALL}; PEXPIRE h 10001"
        self.race((both, f"{LONG}; PERSIST h", "", (5, 1000)))


class PagedTests(WholeTests):
    """The same with hashes in pages."""

    size = TINY
