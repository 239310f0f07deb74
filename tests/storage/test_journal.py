"""A journal gives back its first records, whatever a power cut has left of it."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.journal import JOURNAL_FILE, Journal, JournalRecord

ACTOR = make_actor(Name("10.0.0.1:8080"), 1)
RECORDS = 8


def write(journal: Journal, first: int) -> bytes:
    """Append records of equal size; return the file."""
    for n in range(first, first + RECORDS):
        journal.append(JournalRecord(n, [Version(ACTOR, n, "k", b"1", 1, {})]))
    return journal.path.read_bytes()


def counters(place: Path, store: str = "store") -> list[int]:
    """Return the counters of the versions that a new process finds."""
    return [one.counter for one in Journal(place, store).left.versions]


class JournalTests(SynchronousTestCase):
    """A journal in a temporary directory."""

    def setUp(self) -> None:
        self.place = Path(self.enterContext(TemporaryDirectory()))
        self.journal = self.enterContext(closing(Journal(self.place, "store")))

    @given(
        st.lists(st.integers(0, 2), min_size=RECORDS, max_size=RECORDS),
        st.integers(0, 99),
    )
    def test_power_cut(self, sources: list[int], cut: int) -> None:
        """Of new, old and lost records, only the beginning of one pass is read."""
        self.journal.clear()
        old = write(self.journal, 21)
        self.journal.clear()
        files, size = (
            (write(self.journal, 41), old, bytes(len(old))),
            len(old) // RECORDS,
        )
        mixed = b"".join(files[n][at * size :][:size] for at, n in enumerate(sources))
        self.journal.path.write_bytes(mixed[: len(mixed) - cut])
        whole = [n == sources[0] < 2 for n in sources[: (len(mixed) - cut) // size]]
        first, count = 21 if sources[0] else 41, [*whole, False].index(False)
        self.assertEqual(counters(self.place), [*range(first, first + count)])

    def test_another_store(self) -> None:
        """A new database does not get the writes of the one that it replaces."""
        write(self.journal, 1)
        self.assertEqual(counters(self.place, "other"), [])

    def test_close(self) -> None:
        """The file stays only while it has uncommitted writes."""
        write(self.journal, 1)
        self.journal.close()
        self.assertEqual(len(counters(self.place)), RECORDS)
        self.journal.clear()
        self.assertEqual(counters(self.place), [])
        self.journal.close()
        self.assertEqual([*self.place.iterdir()], [])

    def test_unreadable(self) -> None:
        """A node does not start without writes that it has acknowledged."""
        (self.place / JOURNAL_FILE).mkdir()
        error = self.assertRaises(StoreRefused, counters, self.place)
        self.assertIn(JOURNAL_FILE, str(error))
