"""What differs when the files of the store are in memory."""

from __future__ import annotations

import os
from pathlib import Path

from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock

from tests.support.outlines import stored
from tests.support.storage.commits import A, listed, version
from tests.support.storage.contract import StorageCase
from twisted_kvs.core.replica.state import Commit, CommitResult
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.versions import Version
from twisted_kvs.storage.api import SnapshotLost
from twisted_kvs.storage.sqlite.in_memory.store import MemoryStorage
from twisted_kvs.storage.sqlite.store import SqliteStorage


class MemoryTests(StorageCase):
    """A store without a directory, whose log may have 8 MiB."""

    storage: MemoryStorage

    def make(self) -> SqliteStorage:
        self.clock = Clock()
        return MemoryStorage(self.clock, 8 * MIB)

    def finish(self, commit: Commit) -> CommitResult:
        committing = self.give(commit)
        self.clock.advance(0)
        return self.successResultOf(committing)

    def write(self, counter: int) -> Version:
        """Store a value of 2 MiB."""
        value = f'"{os.urandom(MIB).hex()}"'.encode()
        self.put(one := replace(version(A, counter, f"k{counter}"), value=value))
        self.clock.advance(0)
        return one

    def held_bytes(self) -> int:
        return sum(one.size for one in self.storage._files.contents.values())

    def test_no_disk(self) -> None:
        """
        A store in memory has no log and no disk; its size is that of keys and values.
        """
        self.write(1)
        self.assertEqual((self.storage.log, self.storage.disk_space()), (None, None))
        self.assertEqual(self.storage.size_bytes, 2 * MIB + 4)

    def test_close_during_a_commit(self) -> None:
        """The commit ends, and the store has it."""
        committing = self.give(self.commits.of(insert=[version(A, 1)]))
        self.assertNoResult(committing)  # More writes may arrive in this turn.
        self.storage.close()
        self.clock.advance(0)
        self.successResultOf(committing)
        self.storage.open()
        self.assertEqual(self.storage.count(), 1)

    def test_snapshot_beside_commits(self) -> None:
        """A snapshot shows its commit until the log exceeds its limit."""
        first, snapshot = self.write(1), self.storage.snapshot()
        self.put(remove=[first.dot])
        self.write(2)
        self.assertEqual([one.value for one in listed(snapshot)], [first.value])
        for counter in range(3, 9):
            self.write(counter)
        self.assertRaises(SnapshotLost, listed, snapshot)
        self.assertLess(self.storage.wal_bytes, 12 * MIB)

    def test_deletes_free_memory(self) -> None:
        """An idle store returns memory, over several turns of the reactor."""
        kept, *others = map(self.write, range(1, 6))
        self.put(remove=[one.dot for one in others])
        self.storage.clean_up_idle()
        self.assertGreater(self.held_bytes(), 10 * MIB)
        self.clock.pump([5] * 4)
        self.assertLess(self.held_bytes(), 3 * MIB)
        self.assertEqual(stored(self.storage, "k1")[0].value, kept.value)

    def test_preload_in_turns(self) -> None:
        """A large value does not hold the reactor, and its log is checkpointed."""
        self.write(1)
        loading = ensureDeferred(self.storage.preload(bytes(16 * MIB)))
        self.assertNoResult(loading)
        self.clock.advance(0)
        self.successResultOf(loading)
        self.assertLess(self.storage.wal_bytes, 12 * MIB)

    def test_snapshots_leak_no_descriptors(self) -> None:
        """New connections reuse the descriptors of closed ones."""
        self.put(version(A, 1))
        counts = []
        for _ in range(3):
            for snapshot in [self.storage.snapshot() for _ in range(10)]:
                snapshot.close()
            counts.append(len([*Path("/dev/fd").iterdir()]))
        self.assertLessEqual(counts[-1], counts[0])

    def test_without_memfd(self) -> None:
        """A store in memory also works without ``os.memfd_create``, as on macOS."""
        if hasattr(os, "memfd_create"):
            self.addCleanup(setattr, os, "memfd_create", os.memfd_create)
            del os.memfd_create
        self.close()
        self.storage = MemoryStorage()
        self.storage.open()
        self.put(version(A, 1))
        self.assertEqual(self.held(), [(A, 1)])
