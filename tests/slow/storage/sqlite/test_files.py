"""What the files of a store show after a crash, and what they keep after a delete."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from itertools import product
from pathlib import Path

import apsw
from twisted.logger import capturedLogs, formatEvent

from tests.support.storage.commits import A, version
from tests.support.storage.sqlite.store_case import SECRET, WAL, FilesCase
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.storage import faults, progress
from twisted_kvs.storage.journal import JOURNAL_FILE
from twisted_kvs.storage.log_records import LOG_FILE
from twisted_kvs.storage.progress import PROGRESS_FILE
from twisted_kvs.storage.rescue import examined
from twisted_kvs.storage.sqlite.cleanup_timer import ERASE_S, READER_WARNING_S
from twisted_kvs.storage.sqlite.reserve import BALLAST_FILE
from twisted_kvs.storage.sqlite.tables.memtable import SMALL_BYTES


def flip(path: Path, share: float) -> None:
    """Change one byte of a file; the zeros at the end of a log do not count."""
    content = bytearray(path.read_bytes())
    used = content.rstrip(b"\0") if path.name != WAL else content
    content[int(share * len(used))] ^= 0xFF
    path.write_bytes(content)


class DamageTests(FilesCase):
    """A start notices that acknowledged writes are gone."""

    def setUp(self) -> None:
        super().setUp()
        for _ in range(20):
            self.write()

    def assert_refused(self, name: str, how: str = "damaged") -> None:
        """Assert that the store does not start until it is rescued."""
        files = filter(Path.exists, (self.path / WAL, self.path / LOG_FILE))
        before = {file: file.read_bytes() for file in files}
        error = self.assertRaises(StoreRefused, self.storage.open)
        self.assertIn(f"{name}: {how}", str(error))
        self.assertEqual(before, {file: file.read_bytes() for file in before})
        with examined(self.path) as rescue:
            assert rescue is not None
            rescue.carry_out()
        self.storage.open()
        self.storage.clean_up_idle()  # Else the WAL keeps its unused end.

    def write_to_both(self) -> None:
        """Let the WAL end with a commit, and the log have three after it."""
        self.write(b"1" * 2 * SMALL_BYTES)
        for _ in range(3):
            self.write()

    def test_damaged_file(self) -> None:
        """The node names it and changes nothing, wherever the damage is."""
        for name, share in product((WAL, LOG_FILE), (0, 0.3, 0.9999)):
            with self.subTest(name=name, share=share):
                self.write_to_both()
                self.kill()
                flip(self.path / name, share)
                self.assert_refused(name)

    def test_damage_after_a_power_cut(self) -> None:
        """Later records of the log prove it, although the progress file is old."""
        for name in WAL, LOG_FILE:
            self.write_to_both()
            self.kill()
            (self.path / PROGRESS_FILE).unlink()
            flip(self.path / name, 0.9999 if name == WAL else 0.5)
            self.assert_refused(name)

    def test_missing_file(self) -> None:
        """A killed node does not start if its log or its WAL is missing."""
        for name in WAL, LOG_FILE:
            self.write_to_both()
            self.kill()
            for gone in name, "kvs.sqlite-shm":
                (self.path / gone).unlink(missing_ok=True)
            self.assert_refused(name, "missing")

    def test_removed_log(self) -> None:
        """A running node does not acknowledge what only a removed file has."""
        (self.path / LOG_FILE).unlink()
        commit = self.commits.of(insert=[version(A, 99)])
        failure = self.failureResultOf(self.storage.commit(commit), StoreRefused)
        self.assertIn("kvs.commits: was removed", str(failure.value))

    def test_replaced_log(self) -> None:
        """A running node acknowledges no commit after its log file was replaced."""
        (self.path / "other").touch()
        (self.path / "other").replace(self.path / LOG_FILE)
        os.utime(self.path, (1, 1))  # The clock of the file system may be coarse.
        commit = self.commits.of(insert=[version(A, 99)])
        self.failureResultOf(self.storage.commit(commit), StoreRefused)

    def test_start_trusts_only_the_disk(self) -> None:
        """A start writes both logs again, and syncs them: a write may have failed."""
        self.write_to_both()
        self.kill()
        files = {(self.path / name).stat().st_ino: name for name in (WAL, LOG_FILE)}
        expected = {name: (self.path / name).read_bytes() for name in files.values()}
        written, synced = dict.fromkeys(expected, b""), dict[str, bytes]()

        def write(descriptor: int, data: bytes, at: int) -> None:
            written[files[os.fstat(descriptor).st_ino]] += data

        def sync(descriptor: int) -> None:
            name = files[os.fstat(descriptor).st_ino]
            synced[name] = written[name]

        self.patch(faults, "write_at", write)
        self.patch(faults, "sync_file", sync)
        self.storage.open()
        self.assertEqual(synced, expected)

    def test_torn_commit(self) -> None:
        """A commit that a crash has interrupted was not acknowledged."""
        earlier = Path(self.mktemp())
        shutil.copy(self.path / PROGRESS_FILE, earlier)
        self.write()
        self.kill()
        shutil.copy(earlier, self.path / PROGRESS_FILE)
        flip(self.path / LOG_FILE, 0.9999)
        self.assertEqual(self.logged_at_start(), "")
        self.assertEqual(self.storage.count(), 20)

    def test_damaged_progress(self) -> None:
        """A start logs nothing if only the progress file is damaged."""
        self.kill()
        flip(self.path / PROGRESS_FILE, 0.1)
        self.assertEqual(self.logged_at_start(), "")

    def test_damaged_early_answers(self) -> None:
        """The node says so once, keeps a copy, and uses the records that it can."""
        self.storage.flush_memtable()
        self.answer_early()
        self.kill()
        flip(self.path / JOURNAL_FILE, 0.55)
        damaged = (self.path / JOURNAL_FILE).read_bytes()
        self.assertIn("kvs.journal is damaged", self.logged_at_start())
        [kept] = self.path.glob("*.damaged-*")
        self.assertEqual(kept.read_bytes(), damaged)
        self.assertEqual(len(self.journal.recovered.versions), 5)
        self.kill()
        self.assertEqual(self.logged_at_start(), "")

    def test_missing_early_answers(self) -> None:
        """The node says so, unless a power cut explains it."""
        for boot_id, says in (progress._boot_id(), True), (b"another", False):
            self.storage.flush_memtable()
            self.answer_early()
            self.kill()
            (self.path / JOURNAL_FILE).unlink()
            self.patch(progress, "_boot_id", lambda found=boot_id: found)
            self.assertEqual("missing" in self.logged_at_start(), says)


class ErasureTests(FilesCase):
    """No file keeps a deleted value."""

    def holders(self) -> list[str]:
        image = Path(self.mktemp())
        shutil.copytree(self.path, image)
        return [file.name for file in image.iterdir() if SECRET in file.read_bytes()]

    def keep_busy(self, seconds: float) -> None:
        for _ in range(int(seconds)):
            self.write()
            self.clock.advance(1)

    def test_early_answers(self) -> None:
        """Committed records are overwritten."""
        self.write()
        self.answer_early()
        self.journal.release()
        self.assertEqual(self.holders(), [])

    def test_busy_store(self) -> None:
        """Values of all sizes go within a minute, although the store never rests."""
        for size in 1, 10_000, 300_000:
            self.write(SECRET * size)
        self.write(remove=[(A, n) for n in (1, 2, 3)])
        self.assertNotEqual(self.holders(), [])
        self.keep_busy(ERASE_S + 2)
        self.assertEqual(self.holders(), [])

    def test_long_reader(self) -> None:
        """
        The log warns while another program's read keeps the store from erasing a value.
        The value is erased when that read ends.
        """
        self.write(SECRET)
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as reader:
            reader.execute("BEGIN; SELECT * FROM meta").fetchall()
            self.write(remove=[(A, 1)])
            with capturedLogs() as events:
                self.clock.pump([1] * int(3 * READER_WARNING_S))
        [line] = map(formatEvent, events)
        self.assertIn("another program reads", line)
        self.clock.pump([1] * 10)
        self.assertEqual(self.holders(), [])

    def write_past_a_reader(self) -> None:
        """Write until a checkpoint finds that a reader holds the WAL."""
        for _ in range(40):
            self.write(b"1" * 1_000_000)

    def test_transfer_that_has_just_ended(self) -> None:
        """The log does not blame another program for the node's own reader."""
        self.write()
        snapshot = self.storage.snapshot()
        self.write_past_a_reader()
        with capturedLogs() as events:
            self.keep_busy(READER_WARNING_S - 1)
            snapshot.close()
            self.keep_busy(3 * READER_WARNING_S)
        [line] = map(formatEvent, events)
        self.assertIn("a transfer to a peer reads", line)

    def test_long_reader_beside_a_transfer(self) -> None:
        """The log names another program although a transfer has begun since."""
        self.write()
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as reader:
            reader.execute("BEGIN; SELECT * FROM meta").fetchall()
            self.write_past_a_reader()
            with closing(self.storage.snapshot()), capturedLogs() as events:
                self.write_past_a_reader()
                self.keep_busy(3 * READER_WARNING_S)
        [line] = map(formatEvent, events)
        self.assertIn("another program reads", line)

    def test_long_reader_after_a_transfer(self) -> None:
        """The log names another program that holds the WAL when a transfer ends."""
        self.write()
        with (
            closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as reader,
            capturedLogs() as events,
        ):
            with closing(self.storage.snapshot()):
                reader.execute("BEGIN; SELECT * FROM meta").fetchall()
                self.write_past_a_reader()
                self.keep_busy(2 * READER_WARNING_S)
            self.keep_busy(3 * READER_WARNING_S)
        first, second = map(formatEvent, events)
        self.assertIn("a transfer to a peer reads", first)
        self.assertIn("another program reads", second)


class CopyOnWriteTests(DamageTests):
    """The tests of damage run as on btrfs, where the index of the log is in memory."""

    def setUp(self) -> None:
        disk = os.statvfs_result((4096, 4096, 2**23, 2**22, 2**22, 0, 0, 0, 0, 255))
        self.patch(os, "statvfs", lambda path: disk)
        super().setUp()

    def test_no_mapped_file(self) -> None:
        """
        The store has no mapped file: a write to one kills the process on a full disk.
        """
        self.kill()
        self.storage.open()
        self.write()
        self.storage.snapshot().close()
        self.assertFalse((self.path / "kvs.sqlite-shm").exists())


class BallastTests(FilesCase):
    """For full disks, see ``tests/limits/test_full_disk.py``."""

    def test_none_on_an_empty_disk(self) -> None:
        """A disk with much free space gets no ballast, which would only waste room."""
        if shutil.disk_usage(self.path).free < 2**32:
            self.skipTest("this disk is nearly full")
        self.storage.check_room()
        self.assertFalse((self.path / BALLAST_FILE).exists())

    def test_enough_for_a_checkpoint(self) -> None:
        """
        The ballast covers a checkpoint, so the log can be freed after a commit has
        filled a small disk.
        """
        disk = os.statvfs_result((4096, 4096, 12_000, 9000, 9000, 9, 9, 9, 0, 255))
        self.patch(os, "statvfs", lambda path: disk)
        self.storage.check_room()
        database, ballast = self.path / "kvs.sqlite", self.path / BALLAST_FILE
        for count in range(1, 60):
            self.write(b"x" * 200_000)
            growth = count * 200_000 - database.stat().st_size
            self.assertLess(growth, ballast.stat().st_size)

    def test_enough_for_a_flush(self) -> None:
        """
        The ballast covers a flush, so deletes work after another program has filled a
        small disk.
        """
        disk = os.statvfs_result((4096, 4096, 4096, 3000, 3000, 9, 9, 9, 0, 255))
        self.patch(os, "statvfs", lambda path: disk)
        self.storage.check_room()
        ballast = (self.path / BALLAST_FILE).stat().st_size
        for _ in range(300):
            self.write(b"x" * 1000)
            self.assertLess(self.log.size, ballast // 8)

    def test_holds_nothing(self) -> None:
        """A node says so once where ``fallocate`` only sets the size, as on ZFS."""
        disk = os.statvfs_result((4096, 4096, 12_000, 9000, 9000, 9, 9, 9, 0, 255))
        self.patch(os, "statvfs", lambda path: disk)
        self.patch(os, "posix_fallocate", lambda fd, at, n: os.ftruncate(fd, at + n))
        with capturedLogs() as events:
            for _ in range(3):
                (self.path / BALLAST_FILE).unlink(missing_ok=True)
                self.storage.check_room()
        [line] = map(formatEvent, events)
        self.assertIn("kvs.ballast holds no space", line)

    def test_enlarged_disk(self) -> None:
        """The store is as before, also if a commit is the first to find the room."""
        free_blocks = 100

        def statvfs(path: Path) -> os.statvfs_result:
            blocks = free_blocks + 2000, free_blocks, free_blocks
            return os.statvfs_result((4096, 4096, *blocks, 9, 9, 9, 0, 255))

        self.patch(os, "statvfs", statvfs)
        self.storage.check_room()
        self.write(SECRET * 1000)
        self.assertTrue(self.storage.missing_bytes)
        free_blocks = 2**22
        self.write()
        self.storage.check_room()
        self.assertFalse((self.path / BALLAST_FILE).exists())
