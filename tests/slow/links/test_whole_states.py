"""A reader at a mirror's target sees only states that the source has had."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from tests.support.links.chain import Cluster
from tests.support.links.mirror_cases import COUNT, CheckCase, fill_hash
from twisted_kvs.commands import meter
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.pages.paths import position_of
from twisted_kvs.core.settings import Settings
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.mirrors import Publish, ReadItems, ReadPart, Update
from twisted_kvs.links.ends import digests, repairs
from twisted_kvs.links.shop.mirrors import large_values

MIRRORS = LinkRules("shop7", pull=("price:",), push=("sale:",))
SPREAD = [f"f{n}" for n in range(0, COUNT, 20)]
"""Fields of so many pages that the feed does not carry their items."""


def pairs(names: list[str], content: object) -> list[Any]:
    """Return the arguments that give each name the same content."""
    return [word for name in names for word in (name, str(content))]


class StateCase(CheckCase):
    """Writes at a source, and reads the target after each bit of time."""

    pushes = False

    def begin(self, **options: Any) -> None:
        self.start(MIRRORS, **options)
        ends = [(self.office, "price:"), (self.shop, "price:")]
        if self.pushes:
            ends = [(self.shop, "sale:"), (self.office, "shop7:sale:")]
        (self.source, self.prefix), (self.target, self.target_prefix) = ends
        self.key = f"{self.prefix}all"
        self.states: list[object] = [{}]
        self.shown: set[int] = set()
        """The indexes of the states that the target has shown."""

    def begin_with_hash(self, **options: Any) -> None:
        self.begin(**options)
        fill_hash(self.source, "next")
        self.write("RENAME", "next", self.key)
        self.watch_until_equal()
        self.forget_calls()

    def write(self, *words: Any) -> None:
        self.source(*words)
        self.states.append(self.source.contents(self.prefix))

    def transact(self, *commands: tuple[Any, ...]) -> None:
        for words in ("MULTI",), *commands:
            self.source(*words)
        self.write("EXEC")

    def look(self) -> int:
        """Check the target, and return which state it has."""
        before = None
        # The keys are read one by one, while the link goes on.
        while (found := self.read(self.target)) != before and found not in self.states:
            before = found
        self.assertTrue(found in self.states, "the source has never had this state")
        self.shown.add(index := len(self.states) - 1 - self.states[::-1].index(found))
        return index

    def read(self, end: Cluster) -> object:
        return end.contents(self.target_prefix)

    def watch(self, seconds: float, every_s: float = 0.05) -> None:
        for _ in range(round(seconds / every_s)):
            self.advance(every_s)
            self.look()

    def watch_until_equal(self, limit_s: float = 30, every_s: float = 0.05) -> None:
        for _ in range(round(limit_s / every_s)):
            if self.look() == len(self.states) - 1:
                return
            self.advance(every_s)
        self.fail(f"the last state has not arrived: {self.chain.status()}")

    def keep_writing(self, write: Callable[[int], None]) -> None:
        """Write more often than a call is answered, until two states have arrived."""
        self.chain.delay_s, first = 0.1, len(self.states)
        for n in count():
            self.assertLess(n, 300, "the value does not arrive while it changes")
            write(n)
            self.watch(0.15, 0.15)
            if len([one for one in self.shown if one >= first]) > 1:
                break
        self.watch_until_equal(every_s=0.3)

    def fetch_slowly(self) -> None:
        """Let each call cover a small part of a collection."""
        self.patch(repairs, "CHUNKS_MAX", 1)
        self.patch(digests, "WALK_COUNT", 1000)
        self.chain.delay_s = 0.05

    def rename_similar(self, content: object = "new") -> None:
        self.source("COPY", self.key, "next")
        self.source("HSET", "next", *pairs(SPREAD[::15], content))
        self.source("HDEL", "next", "f1")
        self.write("RENAME", "next", self.key)


class PulledValueTests(StateCase):
    """One large value changes at head office."""

    def test_a_renamed_price_list(self) -> None:
        self.begin_with_hash()
        self.fetch_slowly()
        self.rename_similar()
        self.watch_until_equal()
        self.assertEqual(self.calls_of(ReadPart), [])

    def test_a_write_of_many_pages(self) -> None:
        self.begin_with_hash()
        self.fetch_slowly()
        self.transact(
            ("HSET", self.key, *pairs(SPREAD[1:], "new")),
            ("HDEL", self.key, SPREAD[0]),
            ("EXPIRE", self.key, 900),
        )
        self.watch_until_equal()

    def test_a_change_during_the_last_read(self) -> None:
        """One field is in a span that has arrived, the other in the last span."""
        self.begin_with_hash()
        self.fetch_slowly()
        first, *_, last = sorted(SPREAD, key=lambda name: position_of(name.encode()))
        self.write("HSET", self.key, *pairs(SPREAD, "new"))
        self.keep_writing(
            lambda n: self.write("HSET", self.key, *pairs([first, last], n))
        )

    def test_pages_that_are_emptied_during_a_cut(self) -> None:
        """The source has swept these pages when the line is back."""
        self.begin_with_hash()
        self.chain.cut_line()
        names = [b"f%d" % n for n in range(COUNT)]
        self.write("HDEL", self.key, *[n for n in names if position_of(n) < 2**30])
        self.advance(100)
        self.write("HSET", self.key, max(names, key=position_of), "new")
        self.chain.heal()
        self.watch_until_equal(every_s=0.5)

    def test_cuts_and_restarts_keep_no_mix(self) -> None:
        self.begin_with_hash()
        self.fetch_slowly()
        for n in range(1, 7):
            self.rename_similar(n)
            self.watch(0.15 * n, 0.15)
            self.chain.cut_line()
            if n % 2:
                self.shop.kill()
                self.shop.start()
            self.advance(2)
            self.look()
            self.chain.heal()
        self.watch_until_equal(every_s=0.2)

    def test_a_patch_that_needs_a_long_step(self) -> None:
        self.begin_with_hash()
        self.patch(meter, "SHORT_US_MAX", 10_000)
        self.patch(meter, "STEP_US_MAX", 12_000)
        self.write("HDEL", self.key, *[f"f{n}" for n in range(COUNT - 1100)])
        self.watch_until_equal(every_s=0.01)

    def test_a_hash_that_changes_during_its_first_copy(self) -> None:
        """The hash is copied once, and patched before it appears."""
        self.begin()
        fill_hash(self.source, "next")
        self.write("RENAME", "next", self.key)
        self.keep_writing(lambda n: self.write("HSET", self.key, *pairs(SPREAD[:4], n)))
        self.assertEqual([c for c in self.calls_of(ReadPart) if c.snapshot], [])

    def test_a_hash_that_changes_faster_than_it_is_fetched(self) -> None:
        self.begin_with_hash()
        self.fetch_slowly()
        self.keep_writing(lambda n: self.write("HSET", self.key, *pairs(SPREAD, n)))

    def test_a_hash_that_is_replaced_all_the_time(self) -> None:
        self.begin_with_hash()
        self.fetch_slowly()
        self.keep_writing(self.rename_similar)

    def test_a_busy_list(self) -> None:
        self.begin()
        self.write("RPUSH", self.key, *range(2500))
        self.keep_writing(
            lambda n: self.transact(("LPUSH", self.key, f"n{n}"), ("RPOP", self.key)),
        )

    def test_a_busy_stream(self) -> None:
        self.begin()
        script = "for n = 1, 2500 do redis.call('XADD', KEYS[1], n .. '-1', 'n', n) end"
        self.write("EVAL", script, 1, self.key)
        self.keep_writing(
            lambda n: self.write("XADD", self.key, "MAXLEN", 2500, "*", "n", n)
        )

    def test_a_busy_sorted_set(self) -> None:
        self.begin()
        self.write("ZADD", self.key, *[w for n in range(COUNT) for w in (n, f"f{n}")])
        self.keep_writing(
            lambda n: self.write("ZADD", self.key, *pairs(SPREAD, -n)[::-1])
        )

    def test_the_repair_of_a_check(self) -> None:
        """The target goes from its wrong value to the right one in one step."""
        self.begin_with_hash()
        self.fetch_slowly()
        words = pairs(SPREAD[::15], "wrong")
        self.tamper(self.target, "HSET", f"{self.target_prefix}all", *words)
        self.states.insert(0, self.read(self.target))
        self.chain.stop_link(self.shop.nodes()[0])
        self.watch_until_equal()

    def test_no_room_for_a_second_copy(self) -> None:
        """A value that does not grow needs none; a longer one waits, with a reason."""
        full = Settings(data_bytes_max=250_000)
        self.begin_with_hash(**{"office" if self.pushes else "shop": full})
        self.fetch_slowly()
        for content in "short", "x" * 100:
            self.assertEqual(self.look(), len(self.states) - 1)
            fill_hash(self.source, "next", content=content)
            self.write("RENAME", "next", self.key)
            self.watch(6, 0.1)
        self.assertEqual(self.look(), len(self.states) - 2)
        reasons = [one.reason for one in self.chain.reach("behind").rules]
        self.assertIn("refuses keys: mirrors leave a tenth", "".join(reasons))

    def test_more_patches_than_a_call_takes(self) -> None:
        self.patch(large_values, "PATCH_BYTES_MAX", 10_000)
        self.begin_with_hash()
        self.write("HSET", self.key, *pairs(SPREAD, "new"))
        self.watch_until_equal()

    def test_a_small_key_with_a_field_of_a_large_hash(self) -> None:
        self.begin_with_hash()
        self.transact(
            ("HSET", self.key, "f1", "new"), ("SET", f"{self.prefix}version", "new")
        )
        prefix, shown = self.target_prefix, set()
        for _ in range(100):
            self.target("MULTI")
            self.target("HGET", f"{prefix}all", "f1")
            self.target("GET", f"{prefix}version")
            field, version = self.target("EXEC")
            shown.add((field == b"new", version == b"new"))
            self.advance(0.002)
        self.assertEqual(shown - {(False, False)}, {(True, True)})


class PushedValueTests(PulledValueTests):
    """One large value changes in the shop."""

    pushes = True

    def test_lost_answers(self) -> None:
        """Each kind of write arrives late, while the value keeps changing."""
        self.begin()
        counts = dict.fromkeys([Update, Publish], 0)

        def loses(call: Call[Any]) -> float | None:
            if type(call) not in counts:
                return None
            counts[type(call)] += 1
            return 0.3 if counts[type(call)] % 4 == 1 else None

        self.chain.loses = loses
        fill_hash(self.source, "next")
        self.write("RENAME", "next", self.key)
        self.keep_writing(
            lambda n: self.write("HSET", self.key, *pairs(SPREAD[n % 9 :][:3], n))
        )


class SeveralMembersTests(StateCase):
    """The calls of a shop reach different members of head office."""

    def test_a_feed_that_lags_behind_a_read(self) -> None:
        """The older patches of the feed are not written over newer spans."""
        self.begin_with_hash(office_nodes=2)
        self.fetch_slowly()
        self.write("HSET", self.key, *pairs(SPREAD, "first"))
        self.advance(2, until=lambda: bool(self.calls_of(ReadItems)))
        self.chain.machines.network.cut(*self.office.names)
        self.write("HSET", self.key, *pairs(SPREAD, "second"))
        self.advance(0.1)
        self.chain.dials = 1
        self.chain.cut_line()
        self.advance(0.2)
        self.chain.heal()
        self.watch(12, 0.5)
        self.chain.machines.network.heal()
        self.watch_until_equal(every_s=0.5)

    def test_only_one_member_has_the_snapshot(self) -> None:
        self.begin(office_nodes=2)

        def take_turns(call: Call[Any]) -> None:
            self.chain.dials += isinstance(call, ReadPart)

        self.chain.loses = take_turns
        self.write("RPUSH", self.key, *range(2500))
        self.keep_writing(lambda n: self.write("LPUSH", self.key, f"n{n}"))


class SeveralKeysTests(StateCase):
    """A write of several keys, or all that a cut has held up, appears at once."""

    def read(self, end: Cluster) -> object:
        """Read all keys in one command."""
        return end("MGET", *self.names(self.target_prefix))

    def names(self, prefix: str) -> list[str]:
        return [f"{prefix}{n}" for n in range(900)]

    def set_all(self, content: str, step: int = 1) -> None:
        self.source("MSET", *pairs(self.names(self.prefix)[::step], content))
        self.states.append(self.source("MGET", *self.names(self.prefix)))

    def begin_empty(self) -> None:
        self.begin()
        self.states = [self.read(self.target)]

    def test_more_keys_than_a_batch_has(self) -> None:
        self.begin_empty()
        self.set_all("x" * 200)
        self.watch_until_equal(every_s=0.002)

    def test_a_cut_between_the_pages_of_a_write(self) -> None:
        self.begin_empty()
        self.chain.delay_s = 0.3
        self.set_all("x" * 200)
        self.chain.cut_repeatedly(up_s=0.5, down_s=0.1)
        self.watch(1)
        self.chain.heal()
        self.watch_until_equal()

    def test_catching_up(self) -> None:
        self.begin_empty()
        self.chain.cut_line()
        self.set_all("x" * 200)
        self.set_all("y" * 200, step=2)
        self.chain.delay_s = 1.5
        self.chain.heal()
        self.watch_until_equal(limit_s=60, every_s=0.25)


class PushedKeysTests(SeveralKeysTests):
    """The same holds at head office."""

    pushes = True


class SplitTargetTests(StateCase):
    """Both sides of a partition within the target write the same keys."""

    def write_at_each_side(self, write: Callable[[int], object]) -> None:
        network = self.chain.machines.network
        network.cut(*self.target.names)
        self.advance(8)
        for n in range(2):
            self.chain.dials = n
            write(n)
            self.advance(5)
        for node in self.target.nodes():
            self.assertGreater(self.target("DBSIZE", at=node), 1)

    def check_nothing_is_doubled(self) -> None:
        def write(n: int) -> None:
            self.source("INCRBY", f"{self.prefix}count", 5)
            self.source("RPUSH", f"{self.prefix}short", n)
            self.source("RPUSH", f"{self.prefix}long", *range(1200))
            self.source("XADD", f"{self.prefix}stream", "MAXLEN", 1, "*", "n", n)

        self.write_at_each_side(write)
        self.chain.cut_line()
        self.chain.machines.network.heal()
        self.advance(15)
        self.assertTrue(self.target.is_calm())
        self.assertEqual(self.read(self.target), self.source.contents(self.prefix))

    def test_nothing_is_doubled_in_a_shop(self) -> None:
        self.begin(shop_nodes=2)
        self.check_nothing_is_doubled()

    def test_nothing_is_doubled_at_head_office(self) -> None:
        self.pushes = True
        self.begin(office_nodes=2)
        self.check_nothing_is_doubled()

    def test_a_merged_set_is_copied_again_within_seconds(self) -> None:
        self.pushes = True
        self.begin(office_nodes=2)

        def write(n: int) -> None:
            self.transact(("DEL", self.key), ("SADD", self.key, n))

        self.write_at_each_side(write)
        self.advance(60)
        self.chain.machines.network.heal()
        self.advance(15)
        self.assertEqual(self.read(self.target), self.states[-1])

    def test_the_pushes_of_clients_still_merge(self) -> None:
        """Once its rule is dropped, a list that the link has written is ordinary."""
        self.pushes = True
        self.begin(office_nodes=2)
        self.write("RPUSH", self.key, "a")
        self.watch_until_equal()
        self.chain.set(drop=[Rule("push", "sale:")])
        self.advance(40)
        self.chain.machines.network.cut(*self.office.names)
        self.advance(8)
        for node, element in zip(self.office.nodes(), "bc", strict=True):
            self.office("RPUSH", "shop7:sale:all", element, at=node)
        self.chain.machines.network.heal()
        self.advance(15)
        self.assertEqual(self.office.queue("shop7:sale:all"), [b"c", b"b", b"a"])
