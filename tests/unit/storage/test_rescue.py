"""``kvs rescue`` lets a store start with all commits before the damage (R62)."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import apsw
from click.testing import CliRunner, Result
from msgspec.structs import replace

from tests.support.storage import commits
from tests.support.storage.commits import NAME
from tests.support.storage.sqlite.store_case import WAL, FilesCase
from twisted_kvs.cli.main import main
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import Member
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.storage.journal import JOURNAL_FILE
from twisted_kvs.storage.log_records import LOG_FILE
from twisted_kvs.storage.sqlite.directory import DATABASE_FILE
from twisted_kvs.storage.sqlite.file_space import checkpoint_concurrently
from twisted_kvs.storage.sqlite.tables.memtable import SMALL_BYTES

TOO_LARGE_FOR_THE_LOG = b"1" * 2 * SMALL_BYTES


def rescue(*arguments: object) -> Result:
    """Run the command."""
    words = ["rescue", *map(str, arguments)]
    return CliRunner().invoke(main, words, catch_exceptions=False)


class RescueTests(FilesCase):
    """A node is killed, and its disk has damaged a file."""

    def write_numbered(self, count: int, padding: bytes = b"") -> None:
        for _ in range(count):
            self.write(b"%b value-%d-" % (padding, self.written + 1))

    def damage(self, name: str, write: int) -> None:
        """Kill the node, change a bit of one write, and see the start refused."""
        self.kill()
        data = bytearray((self.path / name).read_bytes())
        data[data.index(b"value-%d-" % write)] ^= 1
        (self.path / name).write_bytes(data)
        self.assert_refused()

    def assert_refused(self) -> None:
        error = self.assertRaises(StoreRefused, self.storage.open)
        self.assertIn(f"kvs rescue {self.path.absolute()}", str(error))

    def files(self) -> dict[str, bytes]:
        files = [one for one in self.path.iterdir() if not one.name.endswith("-shm")]
        return {file.name: file.read_bytes() for file in files}

    def assert_rescues(self, count: int, *options: str) -> str:
        """Assert that the first writes are kept, also by the next start."""
        result = rescue(self.path, *options)
        self.assertEqual(
            result.exit_code, 5 * ("loses" in result.stdout), result.output
        )
        self.storage.open()
        keys = {key for key, _ in self.storage.listed("")}
        self.assertEqual(keys, {f"k{number + 1}" for number in range(count)})
        for _ in range(2):
            self.write()
        self.kill()
        self.storage.open()
        self.assertEqual(self.storage.count(), count + 2)
        return result.output

    def test_damaged_log(self) -> None:
        """Only the damaged commit and those after it are lost, and a copy has them."""
        self.write_numbered(300)
        self.damage(LOG_FILE, 298)
        damaged = self.files()[LOG_FILE]
        self.assertIn("loses at least the 3 after them", self.assert_rescues(297))
        [copy] = self.path.glob(f"{LOG_FILE}.damaged-*")
        self.assertEqual(copy.read_bytes(), damaged)

    def test_early_answers_behind_the_damage(self) -> None:
        """The start cannot apply them, so the rescue says that, and keeps a copy."""
        self.write_numbered(5)
        assert self.storage.journal is not None
        self.storage.journal.append(commits.early(99))
        self.damage(LOG_FILE, 5)
        journal = self.files()[JOURNAL_FILE]
        self.assertIn("maybe the last early answers", self.assert_rescues(4))
        [copy] = self.path.glob(f"{JOURNAL_FILE}.damaged-*")
        self.assertEqual(copy.read_bytes(), journal)

    def test_damaged_wal(self) -> None:
        """The log's commits build on the lost ones, so they are not applied."""
        self.write_numbered(5, TOO_LARGE_FOR_THE_LOG)
        self.write_numbered(5)
        self.damage(WAL, 4)
        self.assert_rescues(3)

    def test_damaged_wal_after_its_checkpoint(self) -> None:
        """Nothing is lost, because the database and the log have all commits."""
        self.write_numbered(5, TOO_LARGE_FOR_THE_LOG)
        checkpoint_concurrently(self.path / DATABASE_FILE)
        self.write_numbered(5)
        self.kill()
        data = bytearray((self.path / WAL).read_bytes())
        data[data.index(b"value-3-")] ^= 1
        (self.path / WAL).write_bytes(data)
        self.assertRaises(StoreRefused, self.storage.open)
        self.assertNotIn("loses", self.assert_rescues(10))

    def test_copy_of_a_running_node(self) -> None:
        """The refusal names this cause, and the copy keeps the writes before it."""
        self.write_numbered(100)
        copy = Path(self.mktemp())
        copy.mkdir()
        for file in sorted(self.path.iterdir()):
            shutil.copy(file, copy)
            self.write()
        self.close()
        self.path = copy
        self.storage = self.make()
        error = self.assertRaises(StoreRefused, self.storage.open)
        self.assertIn("copied while the node ran", str(error))
        self.assert_rescues(100)

    def test_rows_that_do_not_match(self) -> None:
        """A store with rows of different commits is not rescued, and stays as it is."""
        self.write_numbered(5, TOO_LARGE_FOR_THE_LOG)
        checkpoint_concurrently(self.path / DATABASE_FILE)
        with closing(apsw.Connection(str(self.path / DATABASE_FILE))) as connection:
            connection.execute("DELETE FROM version WHERE key = 'k1'")
        checkpoint_concurrently(self.path / DATABASE_FILE)
        self.write_numbered(5)
        self.damage(LOG_FILE, 9)
        before, result = self.files(), rescue(self.path)
        self.assertEqual(result.exit_code, 3)
        self.assertTrue(self.files() == before, "the files have changed")
        self.assertIn("the writes since that backup are lost", result.output)

    def test_member_of_a_cluster(self) -> None:
        """
        The rescue of a member needs ``--force``, since its peers may have all writes.
        """
        entries = {name: Member(1, True, (1, 0)) for name in (NAME, Name("peer:8080"))}
        self.patch(commits, "MEMBERSHIP", replace(commits.MEMBERSHIP, entries=entries))
        self.write_numbered(5)
        self.damage(LOG_FILE, 5)
        before, result = self.files(), rescue(self.path)
        self.assertEqual((result.exit_code, self.files()), (4, before))
        self.assertIn("other members: peer:8080.", result.output)
        self.assert_rescues(4, "--force")

    def test_intact_store(self) -> None:
        """Nothing is changed."""
        self.write_numbered(5)
        self.kill()
        before, result = self.files(), rescue(self.path)
        self.assertEqual((result.exit_code, self.files()), (0, before))

    def test_running_node(self) -> None:
        """The rescue refuses the directory of a running node."""
        result = rescue(self.path)
        self.assertEqual(result.exit_code, 3)
        self.assertIn("in use by another process", result.output)

    def test_no_store(self) -> None:
        """The error names the directory."""
        result = rescue(self.path.parent)
        self.assertEqual(result.exit_code, 2)
        self.assertIn(f"has no {DATABASE_FILE}", result.output)

    def test_groups(self) -> None:
        """The directory of a machine stands for the stores of all its groups."""
        self.write_numbered(5)
        self.damage(LOG_FILE, 5)
        root = Path(self.mktemp())
        self.path = Path(shutil.copytree(self.path, root / "groups-2" / "1"))
        self.storage = self.make()
        self.assertEqual(rescue(root).exit_code, 5)
        self.storage.open()
        self.assertEqual(self.storage.count(), 4)
