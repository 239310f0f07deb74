"""Bytes of stored values that the disk has changed."""

from __future__ import annotations

from contextlib import closing

import apsw
from twisted.python.failure import Failure

from tests.support.storage.commits import A, dots, listed, run_of, version
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.values import DAMAGED

VALUE = b'"a value that is in the file once"'


class DamagedValueTests(SqliteCase):
    """No reader takes a damaged value for what was written."""

    def setUp(self) -> None:
        super().setUp()
        self.put(*run_of(A, range(1, 5)), version(A, 5, "damaged", value=VALUE))
        self.close()
        self.place = (self.path / "kvs.sqlite").read_bytes().index(VALUE)
        self.storage.open()

    def change(self, at: int) -> None:
        """Change one bit of the value on disk; the second time, change it back."""
        self.close()
        with (self.path / "kvs.sqlite").open("r+b") as database:
            database.seek(self.place + at)
            (byte,) = database.read(1)
            database.seek(self.place + at)
            database.write(bytes([byte ^ 1]))
        self.storage.open()

    def assert_read(self, value: bytes) -> None:
        """All ways to read the key find this value."""
        antichains = (
            self.storage.versions("damaged"),
            self.storage.versions_of(["k", "damaged"])["damaged"],
            dict(self.storage.listed(""))["damaged"],
        )
        found = {version.value for siblings in antichains for version in siblings}
        self.assertEqual(found, {value})

    def test_each_byte(self) -> None:
        """One changed byte is enough, and no other node gets such a value."""
        for at in range(len(VALUE)):
            self.change(at)
            self.assert_read(DAMAGED)
            self.assertEqual(self.storage.damaged, 1)
            with self.assertRaises(ValueDamaged):
                self.visible()
            self.change(at)
            self.assert_read(VALUE)

    def query(self, statement: str) -> None:
        """Change the database while the store is closed."""
        self.close()
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            connection.execute(statement)
        self.storage.open()

    def test_key(self) -> None:
        """A damaged key is not sent to other nodes as a key of its own."""
        self.query("UPDATE version SET key = 'camaged' WHERE key = 'damaged'")
        with self.assertRaises(ValueDamaged):
            self.visible()

    def test_past(self) -> None:
        """The past of a write is unreadable, so the node ends."""
        self.query("UPDATE version SET past = x'92ff01' WHERE key = 'damaged'")
        told: list[Failure] = []
        self.storage.when_broken(told.append)
        self.assertRaises(apsw.Error, self.storage.versions, "damaged")
        self.assertIn("damaged", str(told[0].value))

    def test_other_keys(self) -> None:
        """They stay readable, as does the key itself after the next write."""
        self.change(3)
        keys = [key for key, _ in self.storage.listed("", values=False)]
        self.assertEqual(len(keys), 5)
        self.assertEqual(self.storage.damaged, 0)
        self.put(version(A, 6, "damaged", past={A: 5}, value=VALUE), remove=[(A, 5)])
        self.assert_read(VALUE)
        self.assertIn((A, 6), dots(listed(self.storage.snapshot())))
