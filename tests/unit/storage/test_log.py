"""A log gives back its first records, whatever a power cut has left of it (R62)."""

from __future__ import annotations

import errno
import os
import random
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.commits import early
from twisted_kvs.core.errors import DiskFull, StoreRefused
from twisted_kvs.simulation.world.log import PowerCut, SimulatedLog
from twisted_kvs.storage import log
from twisted_kvs.storage.journal import encode_record
from twisted_kvs.storage.log import Log
from twisted_kvs.storage.log_records import (
    LOG_FILE,
    LogContents,
    LogRecord,
    magic_of,
)
from twisted_kvs.storage.progress import LastProgress, Progress

STEPS = ("commit", "commit", "commit", "flush", "refused", "kill", "cut", "torn")


def body(serial: int) -> bytes:
    """Return a commit that covers several sectors."""
    return b"commit %03d" % serial + b"." * 100 + b"\0"


class LogCase(SynchronousTestCase):
    """A log in a temporary directory."""

    def setUp(self) -> None:
        self.patch(log, "GROWTH_BYTES", 1024)
        self.place = Path(self.enterContext(TemporaryDirectory()))
        self.log = self.opened()

    def opened(self, stored: int = 0) -> Log:
        opened = self.enterContext(closing(Log(self.place, "store", stored)))
        opened.open()
        return opened


class CrashTests(LogCase):
    """Commits and flushes, with kills and power cuts between them."""

    @given(st.lists(st.sampled_from(STEPS), max_size=30), st.integers(0, 999))
    @example(["refused"], 0)
    def test_recovery(self, steps: list[str], seed: int) -> None:
        """A start finds each durable commit, no refused one, and never any damage."""
        rng, stored, durable = random.Random(seed), 0, 0
        with TemporaryDirectory() as name:
            place = Path(name)
            current = SimulatedLog(place, "store", 0)
            current.open()
            for step in *steps, "kill":
                current.sectors.refuses = step == "refused"
                current.loses_power = step == "torn"
                if step == "commit":
                    current.append_commit(body(durable := durable + 1))
                elif step in ("refused", "torn"):
                    with self.assertRaises((DiskFull, PowerCut)):
                        current.append_commit(body(durable + 1))
                elif step == "flush":
                    current.stored(stored := durable)
                if step not in ("kill", "cut", "torn"):
                    continue
                if step != "kill":
                    current.sectors.cut_power(rng)
                current.close()
                current = SimulatedLog(place, "store", stored)
                found = current.recovered
                self.assertIn(found.serial, (durable, durable + (step == "torn")))
                found.check(current._progress.left, place / "wal")
                durable = found.serial
                self.assertEqual(
                    found.commits, [*map(body, range(stored + 1, durable + 1))]
                )
                current.open()
            current.close()


class FileTests(LogCase):
    """What a process leaves in the directory."""

    def found(self, store: str = "store") -> LogContents:
        return LogContents(self.place, store, 0)

    def test_another_store(self) -> None:
        """A new database does not get the commits of the one that it replaces."""
        self.log.append_commit(body(1))
        self.assertEqual((self.found().serial, self.found("other").serial), (1, 0))

    def test_gap(self) -> None:
        """A start ignores the records after one that is gone."""
        self.log.append_commit(body(1))
        size = self.log.size
        self.log.append_commit(body(2))
        self.log.path.write_bytes(bytes(size) + self.log.path.read_bytes()[size:])
        self.assertEqual(LogContents(self.place, "store", 1).commits, [])

    def test_close(self) -> None:
        """The files stay only while the log has something that the database lacks."""
        self.log.append_commit(body(1))
        self.log.close(is_complete=True)
        self.assertEqual(self.found().commits, [body(1)])
        self.log = self.opened()
        self.log.stored(1)
        self.log.close(is_complete=True)
        self.assertEqual([*self.place.iterdir()], [])

    def test_unreadable(self) -> None:
        """A node does not start without commits that it has acknowledged."""
        self.log.path.unlink()
        self.log.path.mkdir()
        self.assertIn(LOG_FILE, str(self.assertRaises(StoreRefused, self.found)))

    def test_early_answers_of_a_release(self) -> None:
        """Early answers of 0.8.0 stay in the log until the first commit stores them."""
        record = LogRecord(0, 0, False, encode_record(early(1)))
        self.log.path.write_bytes(record.encode(magic_of("store"))[0])
        self.log = self.opened()
        self.log.stored(0)
        self.assertEqual([one.counter for one in self.found().journaled.versions], [1])
        self.log.stored(1)
        self.assertFalse(any(self.log.path.read_bytes()))

    def test_syncs(self) -> None:
        """Each commit is synced."""
        synced: list[int] = []
        self.patch(os, "fdatasync", lambda fd: synced.append(os.fstat(fd).st_ino))
        self.patch(sys, "platform", "linux")
        self.log.append_commit(body(1))
        self.assertEqual(synced, [(self.place / LOG_FILE).stat().st_ino])

    def test_new_file_is_durable(self) -> None:
        """A power cut cannot take the file's name, and its commits with it."""
        synced: list[Path] = []
        self.patch(log, "sync_directory", synced.append)
        self.opened()
        self.assertEqual(synced, [self.place])

    def test_failed_sync(self) -> None:
        """
        A failed sync is never taken for a full disk, as the commit may be durable.
        """

        def fail(descriptor: int) -> None:
            raise OSError(errno.ENOSPC, "no space")

        self.patch(self.log, "_sync", fail)
        self.assertRaises(StoreRefused, self.log.append_commit, body(1))

    def test_progress_after_the_sync(self) -> None:
        """
        The progress file names a commit only after its sync.  Otherwise a power cut
        that tears an unacknowledged commit would look like damage.
        """
        named: list[int] = []

        def look(descriptor: int) -> None:
            named.append(Progress(self.place, "store").left.logged_serial)

        self.patch(self.log, "_sync", look)
        self.log.append_commit(body(1))
        look(0)
        self.assertEqual(named, [0, 1])

    def test_torn_record_is_erased(self) -> None:
        """A torn record is erased, since it may hold a value that was deleted later."""
        self.log.append_commit(body(1))
        self.log.path.write_bytes(b"torn" + self.log.path.read_bytes()[4:])
        self.opened().stored(0)
        self.assertFalse(any(self.log.path.read_bytes()))

    def test_short_writes(self) -> None:
        """A record is whole even if the system takes a few bytes at a time."""
        pwrite = os.pwrite
        self.patch(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:20], at))
        self.log.append_commit(body(1))
        found = LogContents(self.place, "store", 0)
        found.check(LastProgress(0, 0, 1), self.place)
        self.assertEqual(found.commits, [body(1)])
