"""The store knows how long a long text is without reading it (R64)."""

from __future__ import annotations

from tests.support.storage.commits import A, B, version
from tests.support.storage.sqlite.closed_stores import run_sql
from tests.support.storage.sqlite.store_case import FilesCase
from twisted_kvs.core.replica.long_values import LongValues
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.unread import LONG_BYTES
from twisted_kvs.core.values import VALUE_BYTES_MAX, to_stored
from twisted_kvs.core.versions import Version

PLAIN = b"a" * LONG_BYTES


def text(counter: int, content: bytes = PLAIN) -> Version:
    """Make a version whose key is its counter."""
    return version(A, counter, f"{counter}", value=to_stored(content, VALUE_BYTES_MAX))


class TextLengthTests(FilesCase):
    """The table ``text_length``."""

    def length(self, key: str) -> int | None:
        [outline] = self.storage.versions(key)
        return LongValues(self.storage, 1).text_length(outline)

    def entries(self) -> object:
        self.storage.clean_up_idle()
        return run_sql(self.path, "SELECT count(*) FROM text_length")[0][0]

    def assert_known(self, content: bytes) -> None:
        """Check a text in the log, in the database, and after a crash."""
        self.put(text(1))
        self.put(text(2, content))
        for step in lambda: None, self.storage.clean_up_idle, self.restart:
            step()
            self.assertEqual(self.length("2"), len(content))

    def test_escapes_do_not_count(self) -> None:
        self.assert_known(PLAIN + b'"quoted"\\\n')

    def test_each_byte_of_a_character_counts(self) -> None:
        self.assert_known(PLAIN + 'ä€"\U0001f600'.encode())

    def test_text_in_pieces(self) -> None:
        self.assert_known(b'a"' * LARGE_BYTES)

    def test_text_of_an_earlier_release_has_no_length(self) -> None:
        """That release creates no table, and adds no entry to an existing one."""
        self.put(text(1))
        for statement in "DELETE FROM text_length", "DROP TABLE text_length":
            self.close()
            run_sql(self.path, statement)
            self.reopen()
            self.assertIsNone(self.length("1"))
        self.put(text(2))
        self.storage.clean_up_idle()
        self.assertEqual([self.length("1"), self.length("2")], [None, len(PLAIN)])

    def test_only_long_texts_get_an_entry(self) -> None:
        self.put(text(1), text(2, b"short"), text(3, b"\0" + PLAIN))
        self.assertEqual(self.entries(), 1)

    def test_entry_goes_with_its_row(self) -> None:
        self.put(text(1), text(2))
        self.put(remove=[(A, 1)])
        self.assertEqual((self.entries(), self.length("2")), (1, len(PLAIN)))

    def test_entries_go_with_a_dropped_stage(self) -> None:
        self.stage(1, version(B, 1, value=text(1).value))
        self.assertEqual(self.entries(), 1)
        self.finish(self.commits.drop(1))
        self.assertEqual(self.entries(), 0)

    def test_entries_go_with_all_data(self) -> None:
        self.put(text(1))
        self.finish(self.commits.of(forget_all=True))
        self.assertEqual(self.entries(), 0)
