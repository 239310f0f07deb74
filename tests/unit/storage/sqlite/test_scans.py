"""What the store tells eviction: its size, and its versions without values."""

from __future__ import annotations

from contextlib import closing

import apsw
import msgspec

from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.causality import Actor, Dot
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.gc.key_counts import KeyCount
from twisted_kvs.core.gc.usage import TOMBSTONE_BYTES, Usage
from twisted_kvs.core.keys.databases import encoded_key
from twisted_kvs.core.keys.rows import rows_of
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.versions import Antichain, Version
from twisted_kvs.storage.api import OUTLINES_MAX, START, Expiry
from twisted_kvs.storage.sqlite.directory import DATABASE_FILE
from twisted_kvs.storage.sqlite.tables.record import read_meta

ACTOR = Actor("10.0.0.9:8080#0000000000000001")


class SqliteScanTests(SqliteCase):
    """The durable store, with rows in its main table and in its write buffer."""

    def fill(self) -> None:
        """Store 400 values with two expiries, and a tombstone."""
        values = [
            Version(ACTOR, n, f"é{n:03}", b"1234", n, {}, 20 - n % 2)
            for n in range(1, 401)
        ]
        self.put(*values[:390])
        self.put(*values[390:], Version(ACTOR, 401, "gone", None, 401, {}))

    def test_by_counter(self) -> None:
        """A query returns the first versions of a range, with their sizes."""
        self.fill()
        self.assertEqual(len(self.storage.by_counter(ACTOR, 0, 401)), OUTLINES_MAX)
        found = self.storage.by_counter(ACTOR, 389, 391)
        self.assertEqual(
            [(one.counter, one.key, one.length, one.ts) for one in found],
            [(390, "é390", 4, 390), (391, "é391", 4, 391)],
        )

    def test_by_expiry(self) -> None:
        """Queries go on among values that expire together, and miss none."""
        self.fill()
        after, counters = Expiry(0, START), []
        while found := self.storage.by_expiry(after):
            after = Expiry(found[-1].expires, found[-1].cursor)
            counters += [one.counter for one in found]
        self.assertEqual(counters, [*range(1, 401, 2), *range(2, 401, 2)])

    def test_usage(self) -> None:
        """The size is right, also after a release that did not store it."""
        self.fill()
        wanted = Usage(400 * 9, 4 + TOMBSTONE_BYTES)
        self.assertEqual(self.storage.usage, wanted)
        self.forget_usage()
        self.assertEqual(self.storage.usage, wanted)

    def test_counts(self) -> None:
        """Each key counts once, also after a release that did not count them."""
        self.fill()
        other = Actor("10.0.0.8:8080#0000000000000001")
        self.put(
            Version(other, 1, "é001", None, 999, {}),
            Version(other, 2, "é002", b"1", 999, {}),
            Version(other, 3, encoded_key(3, b"k"), b"1", 1, {}, 7000),
            Version(other, 4, rows_of("list"), b"1", 1, {}),
        )
        counted = self.storage.readable
        self.assertEqual(counted.keys, {0: KeyCount(399, 398), 3: KeyCount(1, 1, 7)})
        self.forget_usage()
        self.assertEqual(self.storage.readable, counted)

    def test_counts_of_crdts(self) -> None:
        """Siblings count as their merge does, which may be empty."""
        other = Actor("10.0.0.8:8080#0000000000000002")

        def edit(dot: Dot, siblings: Antichain, *removed: bytes) -> Version:
            draft = CrdtEditor(lambda: dot[0], evicts=False).begin(siblings, dot[1])
            draft.state.kind = ValueKind.HASH
            if removed:
                draft.remove([*removed])
            else:
                draft.put({b"a": b"1", b"b": b"2"})
            return Version(*dot, "k", draft.close(), dot[1], {})

        both = (edit((ACTOR, 1), ()),)
        self.put(edit((ACTOR, 2), both, b"a"))
        self.assertEqual(self.storage.readable.keys, {0: KeyCount(1)})
        self.put(edit((other, 3), both, b"b"))
        self.assertEqual(self.storage.readable.keys, {})
        self.put(edit((other, 4), both), remove=[(other, 3)])
        self.assertEqual(self.storage.readable.keys, {0: KeyCount(1)})

    def forget_usage(self) -> None:
        """Open the store again, with a record as release 0.3.0 writes it."""
        self.close()
        with (
            closing(apsw.Connection(str(self.path / DATABASE_FILE))) as database,
            database,
        ):
            record = msgspec.msgpack.decode(read_meta(database, "record"))
            del record["usage"], record["readable"]
            update = "UPDATE meta SET value = ? WHERE name = 'record'"
            database.execute(update, (msgspec.msgpack.encode(record),))
        self.reopen()
