"""The journal gives back its first records, and shares no file with a sync (R55)."""

from __future__ import annotations

import os
import random
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.commits import early
from tests.support.storage.sqlite.store_case import FilesCase
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.simulation.world.log import SimulatedJournal
from twisted_kvs.storage.journal import JOURNAL_FILE, Journal, JournalRecord

STEPS = "append", "append", "append", "release", "kill", "cut"


def counters(place: Path, store: str = "store") -> list[int]:
    """Return the counters of the early answers that a new process finds."""
    return [version.counter for version in Journal(place, store).recovered.versions]


class CrashTests(SynchronousTestCase):
    """Early answers and their commits, with kills and power cuts between them."""

    @given(st.lists(st.sampled_from(STEPS), max_size=30), st.integers(0, 999))
    def test_recovery(self, steps: list[str], seed: int) -> None:
        """A kill loses no early answer, and a power cut only the last ones."""
        rng, counter, pending = random.Random(seed), 0, list[int]()
        with TemporaryDirectory() as name:
            journal = SimulatedJournal(place := Path(name), "store")
            for step in *steps, "kill":
                if step == "append":
                    journal.append(early(counter := counter + 1))
                    pending.append(counter)
                elif step == "release":
                    journal.release()
                    pending.clear()
                else:
                    if step == "cut":
                        journal.cut_power(rng)
                    journal.close()
                    kept = [one for one in counters(place) if one in pending]
                    whole = len(pending) if step == "kill" else len(kept)
                    self.assertEqual(kept, pending[:whole])
                    sectors, journal = journal.sectors, SimulatedJournal(place, "store")
                    journal.sectors, pending = sectors, kept


class FileTests(SynchronousTestCase):
    """What a process leaves in the directory."""

    def setUp(self) -> None:
        self.place = Path(self.enterContext(TemporaryDirectory()))
        self.journal = self.enterContext(closing(Journal(self.place, "store")))
        self.journal.append(early(1))

    def test_another_store(self) -> None:
        """A new database does not get the writes of the one that it replaces."""
        self.assertEqual(counters(self.place), [1])
        self.assertEqual(counters(self.place, "other"), [])

    def test_close(self) -> None:
        """The file stays only while it has writes that are not committed."""
        self.journal.close(is_complete=True)
        self.assertEqual(counters(self.place), [1])
        self.journal.release()
        self.journal.close(is_complete=True)
        self.assertEqual([*self.place.iterdir()], [])

    def test_unreadable(self) -> None:
        """A node does not start without writes that it has acknowledged."""
        self.journal.path.unlink()
        self.journal.path.mkdir()
        error = self.assertRaises(StoreRefused, counters, self.place)
        self.assertIn(JOURNAL_FILE, str(error))

    def test_wrong_length(self) -> None:
        """The journal ends before a record that claims more bytes than the file has."""
        size = self.journal.size
        self.journal.append(early(2))
        with self.journal.path.open("r+b") as file:
            file.seek(size + 3)
            file.write(b"\xff")
        self.assertEqual(counters(self.place), [1])

    def test_refused_record(self) -> None:
        """A record is not found if the full disk has refused its last byte."""
        journal = self.enterContext(closing(SimulatedJournal(self.place, "store")))
        record = early(2)
        journal.append(record)
        end = journal.size
        journal.release()
        journal.append(early(1))
        # The byte that is refused is there already, as zeros often are.
        os.pwrite(journal._opened(), b"\xc2", end - 1)
        journal.sectors.refuses = True
        unsampled = JournalRecord(2, [replace(record.versions[0], sampled=False)])
        self.assertRaises(OSError, journal.append, unsampled)
        self.assertEqual(counters(self.place), [1])

    def test_removed_file(self) -> None:
        """After the next commit, early answers go into a new file."""
        self.journal.path.unlink()
        self.journal.release()
        self.journal.append(early(2))
        self.assertEqual(counters(self.place), [2])


class SyncTests(FilesCase):
    """btrfs locks a file while it is synced, so a write to it waits for the disk."""

    def test_no_written_file_is_synced(self) -> None:
        """The event loop writes only to files that no commit or clean-up syncs."""
        written, synced, pwrite = set[int](), set[int](), os.pwrite

        def noting(descriptor: int, data: bytes, at: int) -> int:
            written.add(os.fstat(descriptor).st_ino)
            return pwrite(descriptor, data, at)

        for sync in "fsync", "fdatasync":
            self.patch(os, sync, lambda fd: synced.add(os.fstat(fd).st_ino))
        for _ in range(3):
            self.write()
            patch = self.patch(os, "pwrite", noting)
            self.answer_early()
            self.journal.release()
            patch.restore()
        self.storage.clean_up_idle()
        self.assertTrue(written and synced)
        self.assertEqual(written & synced, set())
