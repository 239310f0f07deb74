"""Laws of the join of CRDTs (R32), also after they have forgotten (R34)."""

from __future__ import annotations

import itertools
from decimal import Decimal
from random import Random

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.core.crdt.world import (
    HISTORIES,
    KINDS,
    Op,
    Site,
    World,
    joined,
    shown,
)
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.crdt.contents import ValueKind, content_of
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.replica.crdt_editor import (
    CrdtEditor,
    Forgettable,
)
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Antichain, Version, winner


class LawTests(SynchronousTestCase):
    """Values of one type without a time to live."""

    @settings(max_examples=3 * settings().max_examples)
    @given(KINDS, HISTORIES)
    def test_operations(self, kind: ValueKind, history: list[Op]) -> None:
        """What was added counts exactly once, unless a removal has seen it."""
        World(kind).run(history)

    @given(KINDS, HISTORIES)
    def test_commutative(self, kind: ValueKind, history: list[Op]) -> None:
        """The order of siblings does not matter."""
        values = World(kind).run(history).values()
        for some in itertools.permutations(values) if values else ():
            self.assertEqual(shown(joined(*some)), shown(joined(*values)))

    @given(KINDS, HISTORIES)
    def test_idempotent(self, kind: ValueKind, history: list[Op]) -> None:
        """A sibling that comes twice, or is part of another one, changes nothing."""
        for one, other in itertools.permutations(World(kind).run(history).values(), 2):
            self.assertEqual(shown(joined(one, one)), shown(one))
            both = joined(one, other)
            self.assertEqual(shown(joined(both, other)), shown(both))

    @given(KINDS, HISTORIES)
    def test_associative(self, kind: ValueKind, history: list[Op]) -> None:
        """A replica may join two siblings before the third one arrives."""
        for a, b, c in itertools.permutations(World(kind).run(history).values(), 3):
            self.assertEqual(shown(joined(joined(a, b), c)), shown(joined(a, b, c)))

    def test_histories_forget(self) -> None:
        """The laws are tried on values that have folded and swept."""
        one = Decimal(1)
        history = [("restart", 0, b"a", one)] * 3 + [("count", 0, b"b", one)]
        world = World(ValueKind.HASH).run([*history, ("remove", 0, b"b")])
        world.run([("calm", 0)] * 4)
        left = State.of(world.values()[0]).history
        self.assertEqual((len(left.seen), left.removed, left.leaving), (1, {}, {}))

    @given(st.lists(st.tuples(KINDS, HISTORIES), min_size=2, max_size=3), st.randoms())
    @settings(max_examples=settings().max_examples // 4)
    def test_all_nodes_agree(
        self, drawn: list[tuple[ValueKind, list[Op]]], rng: Random
    ) -> None:
        """Siblings of any types, plain ones too, give the same bytes anywhere."""
        values = [v for kind, ops in drawn for v in World(kind).run(ops).values()]
        siblings = [
            sibling(at, value, rng.randrange(3))
            for at, value in enumerate([*values, b'"7"', None][: rng.randint(2, 9)])
        ]
        first = winner(tuple(siblings))
        rng.shuffle(siblings)
        second = winner(tuple(siblings))
        self.assertEqual(*[msgspec.msgpack.encode(won) for won in (first, second)])


def sibling(number: int, value: bytes | None, ts: int = 1) -> Version:
    """Return a version that is concurrent with those of other numbers."""
    return Version(Actor(f"10.0.0.1:8080#{number:016x}"), 1, "k", value, ts, {})


class StrangerTests(SynchronousTestCase):
    """Site 1 folds, and a proxy that never had the value makes the last removal."""

    def setUp(self) -> None:
        self.world = world = World(ValueKind.HASH)
        world.run([("restart", 0, b"a", Decimal(n)) for n in (1, 2, 4)])
        world.run([("calm", 0), ("count", 0, b"a", Decimal(8))])
        world.run([("pull", 2, 0), ("pull", 1, 0), ("settle", 1)])
        world.sites[2] = Site(world._actor())
        # With a restart, since a removal keeps nothing of its own writer's share.
        self.stranger: list[Op] = [
            ("restart", 2, b"a", Decimal(16)),
            ("remove", 2, b"a"),
        ]

    def test_the_other_site_removes(self) -> None:
        """The folded share does not come back in a join of all three."""
        self.world.sites[0].editor.learn(Forgettable())
        self.world.run([("remove", 0, b"a"), ("count", 1, b"a", Decimal(32))])
        self.world.run([*self.stranger, ("pull", 2, 1), ("pull", 2, 0)])
        self.assertEqual(shown(self.world.values()[2]), {b"a": 32})

    def test_the_folding_site_stores_its_join_with_the_proxy(self) -> None:
        """The proxy's later removal does not outrank one that has seen the shares."""
        world = World(ValueKind.HASH)
        world.run([("restart", 0, b"a", Decimal(n)) for n in (1, 2)])
        world.run([("pull", 2, 0), ("settle", 1), ("count", 1, b"a", Decimal(32))])
        world.run([("remove", 0, b"a"), ("count", 0, b"a", Decimal(64))])
        world.sites[2] = Site(world._actor())
        folded = [bool(State.of(one).history.horizon) for one in world.values()]
        self.assertEqual(folded, [False, True])
        world.run([*self.stranger, ("pull", 1, 2), ("count", 1, b"b", Decimal(1))])
        world.pull(world.sites[1], 0)
        self.assertEqual(shown(world.values()[1]), {b"a": 96, b"b": 1})

    def test_the_folding_site_removes(self) -> None:
        """
        Removed shares do not come back from a site that has stored its join with the
        proxy.
        """
        self.world.run([("remove", 1, b"a"), ("count", 1, b"a", Decimal(32))])
        self.world.run([*self.stranger, ("pull", 0, 2), ("count", 0, b"b", Decimal(1))])
        self.world.run([("pull", 0, 1)])
        self.assertEqual(shown(self.world.values()[0]), {b"a": 32, b"b": 1})


class GenerationTests(SynchronousTestCase):
    """R45: a process that has evicted a value writes under another id."""

    def test_a_join_keeps_the_new_id(self) -> None:
        """
        With the old id, the site's next change would remove its field that only a third
        site has.
        """
        one = Decimal(1)
        world = World(ValueKind.HASH)
        world.run([("put", 0, b"a", one), ("pull", 1, 0), ("put", 1, b"c", one)])
        world.run([("put", 0, b"b", one), ("pull", 2, 0), ("put", 2, b"d", one)])
        site = world.sites[0]
        site.siblings = (sibling(9, site.editor.forgetting(site.siblings[0])),)
        world.pull(site, 1)
        world.put(site, b"e", one)
        world.pull(site, 2)
        self.assertEqual(b"".join(sorted(shown(world.values()[0]))), b"abcde")

    def test_an_eviction_that_is_gone(self) -> None:
        """A node of 0.5.0 may have forgotten it; the new value removes no old field."""
        editor = CrdtEditor(
            lambda: Actor("10.0.0.1:8080#0000000001000000"), evicts=True
        )
        values = []
        for second, name in enumerate((b"old", b"new"), 1_700_000_000):
            draft = editor.begin((), second * 10**6)
            draft.state.kind = ValueKind.HASH
            draft.put({name: b"1"})
            values.append(draft.close())
        self.assertEqual(sorted(shown(joined(*values[::-1]))), [b"new", b"old"])


class KindTests(SynchronousTestCase):
    """A string is a counter while it has increments."""

    def test_concurrent_write_and_increment(self) -> None:
        """Their join is a counter, whichever is later."""
        world = World(ValueKind.COUNTER).run([("count", 0, b"a", Decimal(1))])
        values = [world.values()[0], b'"5"']
        for order in values, values[::-1]:
            self.assertEqual(content_of(joined(*order)).kind, ValueKind.COUNTER)


class DamageTests(SynchronousTestCase):
    """One of two siblings cannot be read."""

    def setUp(self) -> None:
        world = World(ValueKind.HASH).run([("count", 0, b"a", Decimal(1))])
        [self.value], self.editor = world.values(), world.sites[0].editor

    def antichains(self) -> list[Antichain]:
        cut = [self.value[:end] for end in range(1, len(self.value))]
        return [
            (sibling(0, self.value, 2), sibling(2, damaged, ts))
            for damaged in (DAMAGED, *cut)
            for ts in (1, 3)
        ]

    def test_no_part_is_shown(self) -> None:
        """
        The readable sibling is not taken for the value, and no command builds on it.
        """
        for siblings in self.antichains():
            won = winner(siblings)
            self.assertEqual(won and won.value, DAMAGED)
            self.assertRaises(ValueDamaged, self.editor.begin, siblings, 5)

    def test_it_can_be_replaced(self) -> None:
        """A write or a delete of the whole value repairs the key."""
        for siblings, value in itertools.product(self.antichains(), (b'"new"', None)):
            self.assertEqual(self.editor.replacing(siblings, value, 0, 5), (value, 0))
