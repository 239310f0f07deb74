"""A log gives back its first records, whatever a power cut has left of it (R62)."""

from __future__ import annotations

import errno
import os
import random
import struct
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from zlib import crc32

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.errors import DiskFull, StoreRefused
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.world.log import PowerCut, SimulatedLog
from twisted_kvs.storage import log
from twisted_kvs.storage.log import Log
from twisted_kvs.storage.log_records import (
    JOURNAL_FILE,
    LOG_FILE,
    EarlyRecord,
    LogContents,
    encode_early,
)
from twisted_kvs.storage.progress import Progress, Written

ACTOR = make_actor(Name("10.0.0.1:8080"), 1)
STEPS = (
    "commit",
    "commit",
    "early",
    "early",
    "flush",
    "release",
    "refused",
    "kill",
    "cut",
    "torn",
)


def early(counter: int) -> EarlyRecord:
    """Return the record of an early answer with one write."""
    return EarlyRecord(counter, [Version(ACTOR, counter, "k", b"1", 1, {})])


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
        opened.open(is_used=True)
        return opened

    def counters(self, store: str = "store") -> list[int]:
        """Return the counters of the early answers that a new process finds."""
        return [v.counter for v in LogContents(self.place, store, 0).early.versions]


class CrashTests(LogCase):
    """Commits, early answers and flushes, with kills and power cuts between them."""

    @given(st.lists(st.sampled_from(STEPS), max_size=30), st.integers(0, 999))
    @example(["refused"], 0)
    def test_recovery(self, steps: list[str], seed: int) -> None:
        """A start finds each durable commit, no refused one, and never any damage."""
        rng, stored, durable, counter = random.Random(seed), 0, 0, 0
        pending: list[int] = []
        with TemporaryDirectory() as name:
            place = Path(name)
            current = SimulatedLog(place, "store", 0)
            current.open(is_used=True)
            for step in *steps, "kill":
                current.refuses, current.loses_power = step == "refused", step == "torn"
                if step == "commit":
                    current.append_commit(body(durable := durable + 1))
                elif step in ("refused", "torn"):
                    with self.assertRaises((DiskFull, PowerCut)):
                        current.append_commit(body(durable + 1))
                elif step == "early":
                    current.append_early(early(counter := counter + 1))
                    pending.append(counter)
                elif step == "flush":
                    current.stored(stored := durable)
                elif step == "release":
                    current.release_early()
                    pending.clear()
                if step not in ("kill", "cut", "torn"):
                    continue
                if step != "kill":
                    current.cut_power(rng)
                current.close()
                unsynced, current = (
                    current.unsynced,
                    SimulatedLog(place, "store", stored),
                )
                current.unsynced, found = unsynced, current.recovered
                self.assertIn(found.serial, (durable, durable + (step == "torn")))
                found.check(current._progress.left, place / "wal")
                durable = found.serial
                self.assertEqual(
                    found.commits, [*map(body, range(stored + 1, durable + 1))]
                )
                kept = [v.counter for v in found.early.versions if v.counter in pending]
                self.assertEqual(
                    kept, pending if step == "kill" else pending[: len(kept)]
                )
                pending = kept
                current.open(is_used=True)
            current.close()


class FileTests(LogCase):
    """What a process leaves in the directory."""

    def test_another_store(self) -> None:
        """A new database does not get the writes of the one that it replaces."""
        self.log.append_early(early(1))
        self.assertEqual((self.counters(), self.counters("other")), ([1], []))

    def test_gap(self) -> None:
        """A start ignores the records after one that a power cut has taken."""
        self.log.append_early(early(1))
        size = self.log.size
        self.log.append_early(early(2))
        self.log.path.write_bytes(bytes(size) + self.log.path.read_bytes()[size:])
        self.assertEqual(self.counters(), [])

    def test_close(self) -> None:
        """The files stay only while the log has something that the database lacks."""
        self.log.append_commit(body(1))
        self.log.close(is_complete=True)
        self.log = self.opened()
        self.log.append_early(early(1))
        self.log.stored(1)
        self.log.close(is_complete=True)
        self.assertEqual(self.counters(), [1])
        self.log = self.opened(1)
        self.log.release_early()
        self.log.close(is_complete=True)
        self.assertEqual([*self.place.iterdir()], [])

    def test_unreadable(self) -> None:
        """A node does not start without writes that it has acknowledged."""
        (self.place / JOURNAL_FILE).mkdir()
        self.assertIn(JOURNAL_FILE, str(self.assertRaises(StoreRefused, self.counters)))

    def test_journal_of_a_release(self) -> None:
        """Its writes are read, and its file goes when they are committed."""
        checksum, data = crc32(b"store"), b""
        for record in map(encode_early, map(early, (1, 2))):
            checksum = crc32(record, checksum)
            data += struct.pack("<II", len(record), checksum) + record
        (self.place / JOURNAL_FILE).write_bytes(data + b"torn end")
        self.assertEqual(self.counters(), [1, 2])
        self.opened().release_early()
        self.assertFalse((self.place / JOURNAL_FILE).exists())

    def test_syncs(self) -> None:
        """Each commit is synced, also one that a killed process has left."""
        synced: list[int] = []
        self.patch(os, "fdatasync", lambda fd: synced.append(os.fstat(fd).st_ino))
        self.patch(sys, "platform", "linux")
        self.log.append_early(early(1))
        self.assertEqual(synced, [])
        self.log.append_commit(body(1))
        self.opened()
        self.assertEqual(synced, [(self.place / LOG_FILE).stat().st_ino] * 2)

    def test_new_file_is_durable(self) -> None:
        """A power cut cannot take the file's name, and its commits with it."""
        synced: list[Path] = []
        self.patch(log, "sync_directory", synced.append)
        self.opened()
        self.assertEqual(synced, [self.place])

    def test_failed_sync(self) -> None:
        """It is never taken for a full disk: the commit may be durable."""

        def fail(descriptor: int) -> None:
            raise OSError(errno.ENOSPC, "no space")

        self.patch(self.log, "_sync", fail)
        self.assertRaises(StoreRefused, self.log.append_commit, body(1))

    def test_progress_after_the_sync(self) -> None:
        """Else a power cut that tears an unacknowledged commit would be damage."""
        named: list[int] = []

        def look(descriptor: int) -> None:
            named.append(Progress(self.place, "store").left.logged_serial)

        self.patch(self.log, "_sync", look)
        self.log.append_commit(body(1))
        look(0)
        self.assertEqual(named, [0, 1])

    def test_torn_record_is_erased(self) -> None:
        """It may have a value that was deleted later."""
        self.log.append_commit(body(1))
        self.log.path.write_bytes(b"torn" + self.log.path.read_bytes()[4:])
        self.opened().stored(0)
        self.assertFalse(any(self.log.path.read_bytes()))

    def test_slow_truncation(self) -> None:
        """Early answers fall back meanwhile: the reactor must not wait for the disk."""
        was_full: list[bool] = []
        self.patch(os, "ftruncate", lambda *_: was_full.append(self.log.is_full))
        self.log.restart_soon(frees_space=True)
        self.log.stored(0)
        self.assertEqual((was_full, self.log.is_full), ([True], False))

    def test_short_writes(self) -> None:
        """A record is whole even if the system takes a few bytes at a time."""
        pwrite = os.pwrite
        self.patch(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:20], at))
        self.log.append_commit(body(1))
        found = LogContents(self.place, "store", 0)
        found.check(Written(0, 0, 1), self.place)
        self.assertEqual(found.commits, [body(1)])

    def test_steady_early_answers(self) -> None:
        """They wait once when the log must be erased, or has reached its limit."""
        self.log.append_early(early(1))
        self.log.restart_soon(frees_space=False)
        self.log.stored(0)
        self.assertEqual((self.log.is_full, self.counters()), (True, [1]))
        self.log.release_early()
        self.assertFalse(self.log.is_full or any(self.log.path.read_bytes()))
        self.log.append_early(early(2))
        self.patch(log, "LOG_BYTES_MAX", self.log.size)
        self.assertTrue(self.log.is_full)
