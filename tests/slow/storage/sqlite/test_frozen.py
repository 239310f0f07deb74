"""The snapshot of an export outlasts a long write-ahead log, but fills no disk."""

from __future__ import annotations

from tests.support.storage import contract
from tests.support.storage.commits import A, version
from tests.support.storage.sqlite.store_case import SqliteCase
from twisted_kvs.storage.api import SnapshotLost
from twisted_kvs.storage.sqlite import frozen as frozen_module
from twisted_kvs.storage.sqlite.frozen import FrozenStore
from twisted_kvs.storage.sqlite.in_memory.store import MemoryStorage
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread

WAL_BYTES_MAX = 2 * 2**20
KEYS = [f"key {n}" for n in range(10)]


def content(frozen: FrozenStore) -> dict[str, object]:
    """Return all values; the list of keys and the reads by key must agree."""
    listed, by_key = (
        {key: [frozen.load(one).value for one in siblings] for key, siblings in found}
        for found in (
            frozen.listed(""),
            frozen.versions_of(frozen.keys("", 99)).items(),
        )
    )
    assert listed == by_key
    return dict(listed)


class FrozenCase(contract.StorageCase):
    """A snapshot with rows of the database, of the log, and in pieces."""

    def freeze(self) -> FrozenStore:
        self.counter = 0
        self.overwrite()
        self.put(version(A, 11, "huge", value=b"h" * 3 * 2**20))
        self.put(version(A, 12, "small"))
        self.counter = 12
        self.patch(frozen_module, "SLICE_BYTES", 2**20)
        frozen = self.storage.freeze()
        self.before = content(frozen)
        self.assertEqual(list(self.before), ["huge", *KEYS, "small"])
        return frozen

    def overwrite(self) -> None:
        """Write about 1 MiB."""
        for key in KEYS:
            self.counter += 1
            one = version(A, self.counter, key, value=b"%05d" % self.counter * 20_000)
            self.put(one, remove=self.held(key))

    def check_copy(self) -> None:
        frozen = self.freeze()
        self.put(remove=[(A, 11), (A, 12)])
        for _ in range(2):
            self.overwrite()
        self.assertTrue(self.storage.should_copy(frozen))
        while frozen.copy_slice():
            self.put(remove=self.held(KEYS[self.counter % 10]))
            self.assertTrue(content(frozen) == self.before)
        for _ in range(40):
            self.overwrite()
            self.storage.close_frozen_without_room()
        self.storage.clean_up_idle()
        self.assertLess(self.storage.wal_bytes, WAL_BYTES_MAX)
        self.assertTrue(content(frozen) == self.before)
        frozen.close()
        self.assertRaises(SnapshotLost, frozen.versions, "small")


class DiskTests(FrozenCase, SqliteCase):
    """A store in a directory."""

    def make(self) -> SqliteStorage:
        return self.in_directory(CallersThread(), wal_bytes_max=WAL_BYTES_MAX)

    def leave(self, free_bytes: int) -> None:
        self.patch(self.storage, "disk_space", lambda: (free_bytes, 2**40))

    def test_copy(self) -> None:
        """The copy shows the same commit, and lets the log shrink."""
        self.check_copy()

    def test_no_copy_is_left(self) -> None:
        """Neither a complete copy, nor one that a crash has cut off."""
        frozen = self.freeze()
        while frozen.copy_slice():
            pass
        self.assertEqual([*self.path.glob("*export*")], [])
        self.assertTrue(self.storage.freeze().copy_slice())
        self.assertEqual(len([*self.path.glob("*export*")]), 1)
        self.restart()
        self.assertEqual([*self.path.glob("*export*")], [])

    def test_no_room_for_a_copy(self) -> None:
        """The export goes on in the log, until other writers need the room."""
        frozen = self.freeze()
        self.leave(258 * 2**20)
        for _ in range(5):
            self.overwrite()
        self.storage.close_frozen_without_room()
        self.assertFalse(self.storage.should_copy(frozen))
        self.assertTrue(content(frozen) == self.before)
        self.leave(255 * 2**20)
        self.storage.close_frozen_without_room()
        error = self.assertRaises(SnapshotLost, content, frozen)
        self.assertIn("no room", str(error))

    def test_a_copy_gives_way(self) -> None:
        frozen = self.freeze()
        frozen.copy_slice()
        self.leave(255 * 2**20)
        self.storage.close_frozen_without_room()
        self.assertEqual((frozen.is_open, frozen.has_copy), (False, False))
        self.assertFalse(frozen.copy_slice())

    def test_failed_copy(self) -> None:
        """The snapshot stays if its copy cannot be written."""
        frozen = self.freeze()
        with self.file_size_limit(2**20):
            while frozen.copy_slice():
                pass
        self.assertFalse(frozen.has_copy)
        self.assertTrue(content(frozen) == self.before)


class MemoryTests(FrozenCase):
    """A store without a data directory."""

    def make(self) -> SqliteStorage:
        return MemoryStorage(wal_bytes_max=3 * WAL_BYTES_MAX)

    def test_copy(self) -> None:
        """The copy shows the same commit, and lets the log shrink."""
        self.check_copy()

    def test_memory_has_a_limit(self) -> None:
        """A snapshot that is not copied is closed."""
        frozen = self.freeze()
        for _ in range(30):
            self.overwrite()
        self.storage.close_frozen_without_room()
        self.assertRaises(SnapshotLost, content, frozen)
