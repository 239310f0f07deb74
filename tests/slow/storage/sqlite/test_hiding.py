"""Hidden values cost a listing no time, and change no answer."""

from __future__ import annotations

from contextlib import closing
from itertools import count

import apsw
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.support.outlines import stored
from tests.support.storage.commits import A, B, C, fields, hash_of, tombstone, version
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.crdt.contents import ONLY, ValueKind
from twisted_kvs.core.keys.rows import rows_of
from twisted_kvs.core.messages.requests import Selection
from twisted_kvs.core.queries import listing
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.versions import Version, visible
from twisted_kvs.storage.sqlite.directory import DATABASE_FILE
from twisted_kvs.storage.sqlite.queries import hiding
from twisted_kvs.storage.sqlite.split_copy import narrow_database
from twisted_kvs.storage.sqlite.tables import migrations, schema
from twisted_kvs.storage.sqlite.tables import sibling_filter as marks


def expiring(counter: int, key: str, expires: int, actor: Actor = A) -> Version:
    """Return a plain value with a TTL; of siblings, the greatest counter wins."""
    return replace(version(actor, counter, key), expires=expires)


class HidingCase(SqliteCase):
    """A store with tiny slices, whose listings jump after their first key."""

    def setUp(self) -> None:
        self.patch(hiding, "SLICE_ROWS", 2)
        self.patch(marks, "MARKED_MAX", 0)
        self.patch(marks, "SLICE_ROWS", 1)
        self.patch(listing, "DELETED_MAX", 1)
        super().setUp()
        self.put(tombstone(C, 1, "0"))

    def hide(self, wall_us: int) -> None:
        self.storage.hide_expired(wall_us, age_us=0)

    def shown(self, wall_us: int) -> list[str]:
        """Return the keys of a page, which a script's search must find too."""
        reader = PendingSiblings(self.storage)
        page = listing.find_page(reader, Selection(limit=99), wall_us=wall_us)
        searched = reader.search("", list, wall_us, "")
        keys = [
            key
            for key, found in searched
            if visible(found, wall_us=wall_us, load=reader.values.load)
        ]
        self.assertEqual([key for key, _ in page.keys], keys)
        for key, siblings in page.keys:
            self.assertCountEqual([one.dot for one in siblings], self.held(key))
        return keys

    def unhidden(self) -> list[str]:
        return self.storage.keys("", 99)

    def query(self, sql: str) -> list[object]:
        with closing(apsw.Connection(str(self.path / DATABASE_FILE))) as database:
            return [row[0] for row in database.execute(sql)]


class HidingTests(HidingCase):
    """Written cases."""

    def test_steps_do_not_grow(self) -> None:
        """
        A listing takes no more steps for more expired values, whether they expire here,
        have siblings, or arrive expired.
        """
        self.patch(hiding, "SLICE_ROWS", 70)
        self.put(version(C, 2, "z"))
        taken = []
        for numbers in range(1, 5), range(5, 400):
            due = numbers.stop
            self.put(*[expiring(n, f"k{n}", due) for n in numbers])
            self.put(*[expiring(n, f"k{n}", due - 1, B) for n in numbers[::2]])
            self.hide(due)
            self.put(*[expiring(n + 2, f"late{n}", due, C) for n in numbers])
            self.storage.clean_up_idle()
            self.restart()
            steps = count()
            self.storage._reader.set_progress_handler(lambda s=steps: next(s) < 0, 1)  # type: ignore[misc] # the default
            self.assertEqual(self.shown(due), ["z"])
            self.assertEqual([one.key for one in self.storage.by_key("")], ["z"])
            taken.append(next(steps))
        self.assertEqual(taken[0], taken[1])

    def test_marks_in_slices(self) -> None:
        """A renewal ends without more commits, and no slice grows with the store."""
        taken, table = list[int](), self.storage._marks
        for numbers in range(1, 9), range(9, 400):
            self.put(*[tombstone(A, n, f"k{n}") for n in numbers])
            self.put(version(B, numbers[0], f"k{numbers[0]}"))
            self.storage.clean_up_idle()
            self.assertEqual(sum(table.table), len(taken) + 1)
            table.renew()
            steps = count()
            table._connection.set_progress_handler(lambda s=steps: next(s) < 0, 1)  # type: ignore[misc] # the default
            table.renew_slice()
            taken.append(next(steps))
        self.assertLess(taken[1], 2 * taken[0])

    def test_sibling_between_slices(self) -> None:
        """A key keeps the mark that it gets after a renewal has passed it."""
        self.put(*[tombstone(A, n, key) for n, key in enumerate("abcde", 5)])
        self.storage.clean_up_idle()
        self.storage._marks.renew()
        for _ in "abc":
            self.storage._marks.renew_slice()
        self.put(version(B, 1, "b"))
        self.assertFalse(self.storage._marks.is_renewing)
        self.assertEqual(self.shown(10), [])

    def test_forgetting_between_slices(self) -> None:
        """The marks stay, as readers may still see the forgotten rows."""
        self.put(*[tombstone(A, n, key) for n, key in enumerate("abcde", 5)])
        self.put(version(B, 1, "e"))
        self.storage.clean_up_idle()
        self.storage._marks.renew()
        assert self.storage._writer is not None
        self.storage._writer.apply(self.commits.of(forget_all=True))
        self.assertEqual(sum(self.storage._marks.table), 1)

    def test_clock_is_set_back(self) -> None:
        """The values are listed at once, also after a crash and on a full disk."""
        self.put(*[expiring(n, key, 20) for n, key in enumerate("abcde", 1)])
        self.put(expiring(6, "f", 19))
        self.hide(20)
        self.assertEqual(self.shown(19), [*"abcde"])
        self.restart()
        with self.file_size_limit(1):
            self.hide(19)
        self.assertEqual((self.shown(19), self.unhidden()), ([*"abcde"], []))
        self.hide(19)
        self.assertEqual(self.unhidden(), [*"abcde"])
        self.assertFalse(self.storage.hides_readable(19))

    def test_expired_winner_hides_the_loser(self) -> None:
        """The loser stays hidden, whether it was there first or arrives later."""
        self.put(expiring(5, "a", 20), expiring(6, "b", 20), version(B, 1, "a"))
        self.storage.clean_up_idle()
        self.hide(20)
        self.put(version(B, 2, "b"))
        self.assertEqual(self.shown(20), [])
        self.storage.clean_up_idle()
        self.assertEqual(self.shown(20), [])

    def test_deleted_value_does_not_return(self) -> None:
        """The tombstone of an expired value still wins when the clock is set back."""
        self.put(expiring(1, "a", 20), tombstone(B, 2, "a"))
        self.hide(20)
        self.storage.clean_up_idle()
        self.hide(10)
        self.assertEqual(self.shown(10), [])

    def test_dominated_row_of_a_stage(self) -> None:
        """
        An overwritten row of a stage stays invisible if its key is deleted before the
        stage is folded.
        """
        # A renewal that goes on after the delete would mark the key in any case.
        self.patch(marks, "SLICE_ROWS", 100)
        self.put(version(A, 1, past={B: 1}))
        self.stage(1, version(B, 1))
        self.finish(self.commits.validate(1, {B: 1}))
        delete = tombstone(A, 2, past={A: 1, B: 1})
        commit = self.commits.of(insert=[delete], remove=[(A, 1)])
        self.finish(replace(commit, lone=True))
        self.assertEqual(self.shown(10), [])

    def test_what_is_not_hidden(self) -> None:
        """
        The store hides neither rows, which the sweeper lists, nor values that have only
        just expired.
        """
        rows = [rows_of("early"), rows_of("late")]
        self.put(expiring(1, rows[0], 5), expiring(2, "a", 10), expiring(3, "b", 11))
        self.storage.hide_expired(20, age_us=10)
        self.put(expiring(4, rows[1], 5))
        self.assertCountEqual(self.unhidden(), [*rows, "b"])

    def test_join_that_loses_its_ttl(self) -> None:
        """A late delete of one of two concurrent writes shows the other for good."""
        due = 20 * 10**12

        def edit(actor: Actor, n: int, text: bytes | None, *seen: Version) -> Version:
            ts = n * 10**12
            draft = CrdtEditor(lambda: actor, evicts=False).begin(seen, ts)
            draft.state.history.strict_ttl = False
            if len(seen) > 1:
                draft.expire(due)
            elif text:
                # An older release gave a SET the tag of its process.
                draft.put({ONLY: text})
                draft.expire(0)
            else:
                draft.replace(None, 0)
            return Version(actor, n, "k", draft.close(), ts, {}, draft.state.expires)

        old, new = edit(A, 1, b'"old"'), edit(B, 5, b'"new"')
        self.put(both := edit(A, 10, None, old, new))
        self.hide(due)
        self.put(edit(B, 15, None, new))
        self.assertEqual(self.shown(due), ["k"])
        self.put(replace(both, counter=11), remove=[both.dot])
        self.assertEqual(self.shown(due), ["k"])

    def test_split(self) -> None:
        """The copy has the hidden values, and knows that they are hidden."""
        self.put(expiring(1, "a", 20))
        self.hide(20)
        [name] = self.query("SELECT CAST(value AS TEXT) FROM meta WHERE name = 'store'")
        self.close()
        whole, copy = self.path / DATABASE_FILE, self.path / "copy"
        schema.create_database(copy, str(name))
        narrow_database(whole, [copy], place_of=lambda _: 0, on_progress=lambda _: None)
        copy.replace(whole)
        self.reopen()
        self.assertEqual((self.shown(19), self.unhidden()), (["a"], []))

    def test_store_of_format_7(self) -> None:
        """A store of format 7 can hide values without rebuilding its index."""
        self.put(expiring(1, "a", 20))
        self.storage.clean_up_idle()
        self.close()
        self.query(f"DROP INDEX version_key; {migrations._INDEX_OF_FORMAT_7}")
        self.query("PRAGMA user_version = 7")
        self.patch(migrations, "_index_by_liveness", lambda _: None)
        self.reopen()
        self.assertTrue(migrations.is_indexed_by_liveness(self.storage._reader))
        self.hide(20)
        self.assertEqual(self.unhidden(), [])
        self.assertEqual(self.query("PRAGMA integrity_check"), ["ok"])


TIMES = 10, 20, 30, 40
_WRITES = "plain", "plain", "hash", "counter", "delete"
_OTHERS = "hide", "hide", "hide", "fold", "validate", "remove", "rest", "crash"
_STEP = st.tuples(
    st.sampled_from(_WRITES + _OTHERS),
    st.sampled_from("abc"),
    st.sampled_from((0, *TIMES)),
    st.sampled_from(("replaces", "sibling", "staged")),
)


class DrawnTests(HidingCase):
    """Any commits and movements of the clock."""

    @settings(max_examples=settings().max_examples // 5)
    @given(steps=st.lists(_STEP, min_size=20, max_size=40))
    def test_listing_equals_reading(
        self, steps: list[tuple[str, str, int, str]]
    ) -> None:
        """At any time a listing shows what reads do, and peers get each version."""
        self.finish(self.commits.of(forget_all=True))
        self.hide(1)
        self.reopen()
        self.put(first := tombstone(C, 1, "0"))
        written, stage = {first.dot: first}, 1
        for number, (what, key, time, how) in enumerate(steps, 2):
            if what in _WRITES:
                actor = B if how == "staged" else A
                old = self.storage.versions(key) if how == "replaces" else ()
                new = written[actor, number] = _write(what, actor, number, key, time)
                if how == "staged":
                    self.stage(stage, new)
                else:
                    lone = how == "replaces" and len(old) < 2
                    commit = self.commits.of(insert=[new], remove=[v.dot for v in old])
                    self.finish(replace(commit, removed=old, lone=lone))
            elif what == "hide":
                self.hide(time)
            elif what == "validate":
                self.finish(self.commits.validate(stage, {B: number}))
                stage += 1
            elif what == "fold":
                self.finish(self.commits.of(fold=2))
            elif what == "remove":
                self.put(remove=self.held(key)[:1])
            else:
                (self.storage.clean_up_idle if what == "rest" else self.restart)()
            for now in 5, *TIMES:
                read = [
                    k for k in "abc" if visible(stored(self.storage, k), wall_us=now)
                ]
                self.assertEqual(self.shown(now), read)
        for one in self.visible():
            self.assertEqual(fields(one), fields(written[one.dot]))
        self.assertEqual(hash_of(self.visible()), self.storage.result.live_hash)
        self.assertEqual(self.query("PRAGMA integrity_check"), ["ok"])


def _write(what: str, actor: Actor, counter: int, key: str, expires: int) -> Version:
    # Out of order, so that a sibling that comes later may lose.
    ts = 1 + counter * 7 % 23
    if what == "delete":
        return Version(actor, counter, key, None, ts, {})
    if what == "plain":
        return Version(actor, counter, key, b"1", ts, {}, expires)
    draft = CrdtEditor(lambda: Actor(f"{actor}{counter}"), evicts=False).begin((), ts)
    draft.state.kind = ValueKind.HASH if what == "hash" else ValueKind.COUNTER
    draft.add(b"%d" % counter if what == "hash" else b"", 1)
    if expires:
        draft.expire(expires)
    return Version(actor, counter, key, draft.close(), ts, {}, expires)
