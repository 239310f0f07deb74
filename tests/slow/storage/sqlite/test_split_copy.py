"""A copy with some of the keys is a store like any other, on disk and in memory."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.commits import (
    A,
    Commits,
    fields,
    hash_of,
    listed,
    uncompacted,
    version,
)
from tests.support.storage.modelled_store import (
    KEYS,
    SMALL_STEPS,
    ModelledStore,
    drawn_steps,
    keep_old_index,
)
from tests.support.storage.sqlite.closed_stores import narrowed, run_sql, store_in
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.gc.bulk_seals import BulkSeal, bulk_key, bulk_value
from twisted_kvs.core.keys.rows import CATALOG
from twisted_kvs.core.replica.state import GraveyardChanges
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import SEAL_TS, Version
from twisted_kvs.storage.sqlite import split_copy
from twisted_kvs.storage.sqlite.store import SqliteStorage


def shown(store: SqliteStorage, keys: frozenset[str]) -> list[object]:
    """Return all that a store shows of some keys."""
    with closing(store.snapshot()) as snapshot:
        vv = snapshot.state.vv
        versions = sorted(listed(snapshot), key=lambda one: one.dot)
    changes, _ = store.changed({}, vv, examined_max=10_000)
    (waiting,) = uncompacted(store, vv)
    return [
        [fields(one) for one in versions if one.key in keys],
        [(dot, key) for dot, key in changes if key in keys],
        keys.intersection(waiting),
        {
            key: {one.dot for one in siblings}
            for key in keys
            if (siblings := store.versions(key))
        },
    ]


class HalvesTests(SynchronousTestCase):
    """Cuts a store in two, wherever a drawn history has left it."""

    @settings(max_examples=settings().max_examples // 3)
    @given(
        steps=drawn_steps() | drawn_steps(SMALL_STEPS),
        some=st.frozensets(st.sampled_from(KEYS)),
        has_old_index=st.booleans(),
    )
    def test_halves_have_exactly_what_the_whole_has(
        self,
        steps: list[tuple[str, str, int, bool]],
        some: frozenset[str],
        has_old_index: bool,
    ) -> None:
        """Each half shows its keys as before, also after folding, and no others."""
        self.patch(split_copy, "SLICE_ROWS", 3)
        if has_old_index:
            keep_old_index(self)
        model = ModelledStore()
        try:
            for what, key, number, flag in steps:
                model.step(what, key, number=number, flag=flag)
            model.compare_snapshots()
            self.cut(model, [some, frozenset(KEYS) - some])
        finally:
            model.end()

    def cut(self, model: ModelledStore, halves: list[frozenset[str]]) -> None:
        graves = [(model.near.mint(model.actor, k, knowing=True).dot, k) for k in KEYS]
        model.commits.vv = {**model.commits.vv, model.actor: graves[-1][0][1]}
        burials = GraveyardChanges(emptied=False, graves=tuple(graves))
        model.finish(replace(model.commits.of(), burials=burials))
        model.store.close()
        places = [model.directory / name for name in ("left", "right")]
        on_disk = narrowed(model.path, places, halves[1])
        for place in places:
            query = "PRAGMA user_version"
            self.assertEqual(run_sql(place, query), run_sql(model.path, query))
        model.start()
        whole, parts = model.store, dict(zip(on_disk, halves, strict=True))
        self.assertEqual([part.open() for part in parts], [model.stored] * 2)
        self.compare(whole, parts)
        for store in (whole, *parts):
            while store.result.unfolded:
                self.successResultOf(store.commit(model.commits.of(fold=2)))
        self.compare(whole, parts)
        for part in parts:
            with closing(part.snapshot()) as snapshot:
                versions = listed(snapshot)
            self.assertEqual(part.count(), len(versions))
            self.assertEqual(part.result.live_hash, hash_of(versions))
            part.close()

    def compare(
        self, whole: SqliteStorage, parts: dict[SqliteStorage, frozenset[str]]
    ) -> None:
        for part, keys in parts.items():
            self.assertEqual(shown(part, frozenset(KEYS)), shown(whole, keys))
        left, right = parts
        self.assertEqual(left.count() + right.count(), whole.count())
        self.assertEqual(
            left.result.live_hash ^ right.result.live_hash, whole.result.live_hash
        )


class SharedKeyTests(SynchronousTestCase):
    """Some internal keys concern both halves."""

    def split(self, stored: Version) -> list[Version]:
        store = store_in(whole := Path(self.mktemp()))
        store.open()
        store.commit(Commits().of(insert=[stored]))
        store.close()
        places, found = [Path(self.mktemp()), Path(self.mktemp())], list[Version]()
        for half in narrowed(whole, places, frozenset("b")):
            half.open()
            self.addCleanup(half.close)
            found += map(half.load, half.versions(stored.key))
        return found

    def test_bulk_seal(self) -> None:
        """Each half lists its own keys, with the dots that they had."""
        value, key = bulk_value({}, ["a", "b", "c"]), bulk_key((A, 4))
        bulk = replace(version(A, 4, key, value=value), ts=SEAL_TS)
        found = [BulkSeal.of(one).changes() for one in self.split(bulk)]
        self.assertEqual(found, [[((A, 1), "a"), ((A, 3), "c")], [((A, 2), "b")]])

    def test_catalog(self) -> None:
        """Each half has all functions."""
        catalog = version(A, 1, CATALOG)
        self.assertEqual([x.value for x in self.split(catalog)], [catalog.value] * 2)


class DamagedOriginalTests(SynchronousTestCase):
    """A new checksum must not make damage look right."""

    def setUp(self) -> None:
        self.whole = Path(self.mktemp())
        store = store_in(self.whole)
        store.open()
        store.commit(Commits().of(insert=[version(A, 1, "a"), version(A, 2, "b")]))
        store.close()

    def narrow(self, damage: str) -> SqliteStorage:
        run_sql(self.whole, damage)
        places = [Path(self.mktemp()), Path(self.mktemp())]
        return narrowed(self.whole, places, frozenset("b"))[0]

    def test_damaged_value_stays_damaged(self) -> None:
        """The copy notices it as the original does, so its node asks other replicas."""
        store = self.narrow("UPDATE version SET value = x'31' WHERE key = 'a'")
        store.open()
        self.addCleanup(store.close)
        self.assertEqual([one.value for one in store.versions("a")], [DAMAGED])

    def test_damaged_key_is_refused(self) -> None:
        """No copy can be the right one for its version."""
        damage = "UPDATE version SET key = CAST(x'ff' AS TEXT) WHERE key = 'b'"
        error = self.assertRaises(StoreRefused, self.narrow, damage)
        self.assertIn("kvs.sqlite: damaged: a key does not match", str(error))

    def test_missing_row_is_refused(self) -> None:
        """The checksum of the original is compared with its rows."""
        damage = "DELETE FROM version WHERE key = 'a'"
        error = self.assertRaises(StoreRefused, self.narrow, damage)
        self.assertIn("kvs.sqlite: damaged: the versions do not match", str(error))
