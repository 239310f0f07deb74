"""A data directory gets more groups, whatever interrupts that, and never fewer (G8)."""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.releases.make_store import NAMES
from tests.support.groups.directories import SECRETS, Held, StoppedMachine
from tests.support.sources import PROJECT, RELEASES
from tests.support.storage.commits import NAME, B, Commits, fields, version
from tests.support.storage.sqlite.closed_stores import run_sql
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, DiskFull, KVSError, StoreRefused
from twisted_kvs.groups.processes.splitting import directory_of, prepare
from twisted_kvs.runtime import clock
from twisted_kvs.service.configuration.options import directory_name
from twisted_kvs.slots import SlotRange
from twisted_kvs.storage.journal import JournalRecord, encode_record
from twisted_kvs.storage.log_records import (
    LOG_FILE,
    LogRecord,
    magic_of,
)
from twisted_kvs.storage.sqlite import split_copy
from twisted_kvs.storage.sqlite.tables.migrations import FORMAT_RELEASED

KEYS = 60
ALWAYS = {"kvs.identity", "kvs.lock"}
SPLIT_WITHOUT_ROOM = """
import pathlib, resource, sys
from tests.support.groups.directories import StoppedMachine
from twisted_kvs.core.errors import DiskFull

resource.setrlimit(resource.RLIMIT_FSIZE, (2**19, 2**19))
try:
    StoppedMachine(pathlib.Path(sys.argv[1])).prepare(2)
except DiskFull as error:
    print(error)
"""
"""A program of its own, because the limit would also hold for trial's log."""


class SplitCase(SynchronousTestCase):
    """Has a directory with some keys and one group."""

    def setUp(self) -> None:
        self.machine = StoppedMachine(Path(self.mktemp()).absolute())
        self.root = self.machine.root
        self.whole = self.machine.fill(KEYS)

    def assert_holds(self, machine: StoppedMachine, groups: int, whole: Held) -> None:
        """The directory has all data in so many groups, and nothing else."""
        stores = "kvs.sqlite" if groups == 1 else f"groups-{groups}"
        held = machine.held(groups)
        self.assertEqual(machine.names(), {*ALWAYS, stores})
        self.assertEqual(held.states, whole.states)
        self.assertEqual([*map(fields, held.versions)], [*map(fields, whole.versions)])

    def refusal(
        self, kind: type[KVSError], groups: int, machine: StoppedMachine | None = None
    ) -> str:
        """Return why a start is refused; it must not change a byte."""
        before = self.machine.files()
        error = self.assertRaises(kind, (machine or self.machine).prepare, groups)
        self.assertEqual(self.machine.files(), before)
        self.assertNotIn("\n", str(error))
        return str(error)

    def logged(self, groups: int) -> list[str]:
        with capturedLogs() as events:
            self.machine.prepare(groups)
        return [formatEvent(event) for event in events]


class SplitTests(SplitCase):
    """Splits that nothing disturbs."""

    def test_each_group_gets_its_keys(self) -> None:
        """Groups are split again, also into more than two each."""
        for groups in (1, 2, 2, 8):
            self.machine.prepare(groups)
            self.assert_holds(self.machine, groups, self.whole)

    def test_early_answers(self) -> None:
        """A split includes the writes that a killed node has answered early."""
        early = [version(B, number, f"early {number}") for number in range(1, 9)]
        with self.machine.opened() as store:
            assert store.journal is not None
            store.journal.append(JournalRecord(1, early))
        self.machine.prepare(2)
        [state] = self.machine.held(2).states
        self.assertEqual(state and state.vv.get(B), len(early))
        self.assert_holds(self.machine, 2, Held([state], self.whole.versions + early))

    def test_early_answers_of_a_release(self) -> None:
        """A split includes the early answers that release 0.8.0 has left in the log."""
        early = [version(B, number, f"early {number}") for number in range(1, 9)]
        record = encode_record(JournalRecord(1, early))
        [(store,)] = run_sql(self.root, "SELECT value FROM meta WHERE name = 'store'")
        assert isinstance(store, bytes)
        logged, _ = LogRecord(0, 0, False, record).encode(magic_of(store.decode()))
        (self.root / LOG_FILE).write_bytes(logged)
        self.machine.prepare(2)
        [state] = self.machine.held(2).states
        self.assert_holds(self.machine, 2, Held([state], self.whole.versions + early))

    def test_old_log(self) -> None:
        """A log that a power cut brings back after the split is removed."""
        self.machine.prepare(2)
        (self.root / LOG_FILE).touch()
        self.machine.prepare(2)
        self.assert_holds(self.machine, 2, self.whole)

    def test_other_files_stay(self) -> None:
        """Copies of an operator are neither removed nor counted as data to split."""
        copies = [self.root / "kvs.sqlite.gz", self.root / "kvs.sqlite-before"]
        for copy in copies:
            with copy.open("wb") as file:
                file.truncate(shutil.disk_usage(self.root).free)
            self.addCleanup(copy.unlink, missing_ok=True)
        self.machine.prepare(2)
        copies += [self.root / "groups-2/1/kvs.sqlite.gz", self.root / "groups-2/notes"]
        for copy in copies[2:]:
            copy.touch()
        self.machine.prepare(4)
        self.machine.prepare(4)
        files = {path for path in self.root.rglob("*") if path.is_file()}
        files -= {*self.root.glob("groups-4/*/*"), *map(self.root.joinpath, ALWAYS)}
        self.assertEqual(files, {*copies})
        self.assertEqual(len(self.machine.held(4).versions), len(self.whole.versions))

    def test_new_directory(self) -> None:
        """
        A new directory gets empty groups, and nothing is logged.  With one group, the
        node creates the store itself.
        """
        self.machine = StoppedMachine(Path(self.mktemp(), "below"))
        self.assertEqual(self.logged(1), [])
        self.assertFalse(self.machine.root.exists())
        self.assertEqual(self.logged(2) + self.logged(2), [])
        self.assert_holds(self.machine, 2, Held([None], []))
        self.assertIn("has 2 groups", self.refusal(BadConfiguration, 1))

    def test_only_the_owner_reads_the_copies(self) -> None:
        """The files of the new groups have the modes of any data directory."""
        self.machine.prepare(2)
        modes = {path.stat().st_mode & 0o777 for path in self.root.rglob("*")}
        self.assertEqual(modes, {0o700, 0o600})

    def test_log_shows_start_progress_and_end(self) -> None:
        """An operator sees why the machine does not answer yet."""
        self.patch(split_copy, "SLICE_ROWS", KEYS // 4)
        self.patch(clock, "seconds", itertools.count(step=3).__next__)
        first, *middle, last = self.logged(2)
        self.assertRegex(first, "from 1 into 2 groups: 60 versions, up to 3 MiB more")
        self.assertEqual(middle, ["splitting: 50 % done", "splitting: 99 % done"])
        self.assertIn("the split into 2 groups is complete", last)

    def test_secret_can_be_changed(self) -> None:
        """The cluster's secret can be changed during a split, and after it."""
        for groups, secrets in (
            (2, [b"second", DEFAULT_SECRET]),
            (2, [b"second"]),
            (2, [b"third", b"second"]),
            (4, [b"third"]),
        ):
            machine = self.machine._replace(secrets=Secrets(secrets))
            machine.prepare(groups)
            self.assert_holds(machine, groups, self.whole)

    def test_stores_of_releases(self) -> None:
        """A store of any release is split without loss."""
        formats = set()
        for packed in RELEASES.glob("*/stores.tar.xz"):
            places = Path(self.mktemp()), Path(self.mktemp())
            for place in places:
                shutil.unpack_archive(packed, place)
            for name in map(Name, NAMES):
                kept, split = (
                    StoppedMachine(place / directory_name(name), name)
                    for place in places
                )
                copy = Path(shutil.copytree(kept.root, self.mktemp()))
                [(format_,)] = run_sql(copy, "PRAGMA user_version")
                assert isinstance(format_, int)
                formats.add(format_)
                split.prepare(2)
                self.assert_holds(split, 2, kept.held(1))
                for slot_range in SlotRange.all_of(2):
                    place = directory_of(split.root, slot_range)
                    now = run_sql(place, "PRAGMA user_version")
                    self.assertEqual(now, [(max(format_, FORMAT_RELEASED),)])
        self.assertEqual(formats, set(range(2, FORMAT_RELEASED + 1)))


class RefusedSplitTests(SplitCase):
    """Starts that are refused with one line."""

    def test_fewer_groups(self) -> None:
        """The message names the setting and the number that the directory has."""
        self.machine.prepare(4)
        for groups in (1, 2):
            said = self.refusal(BadConfiguration, groups)
            self.assertRegex(said, f"^KVS_GROUPS .*got {groups}, but .* has 4 groups")
        self.assertRaises(StoreRefused, self.machine.store().open)

    def test_directory_of_others(self) -> None:
        """Node and secret are checked before and after a split."""
        other_node = self.machine._replace(name=Name("10.0.0.2:8080"))
        other_secret = self.machine._replace(secrets=Secrets([b"other"]))
        for groups in (1, 2):
            self.machine.prepare(groups)
            self.assertIn("belongs to node", self.refusal(StoreRefused, 2, other_node))
            said = self.refusal(StoreRefused, 2, other_secret)
            self.assertIn("was created without a secret", said)

    def test_directory_in_use(self) -> None:
        """A node, a launcher and a group that outlived its launcher each lock it."""
        with self.machine.opened():
            self.assertIn("in use", self.refusal(StoreRefused, 2))
        with prepare(self.root, 2, name=NAME, secrets=SECRETS):
            for groups in (2, 4):
                self.assertIn("in use", self.refusal(StoreRefused, groups))
        with self.machine.opened(SlotRange(1, 2)):
            self.assertIn("in use", self.refusal(StoreRefused, 4))

    def test_new_directory_in_use(self) -> None:
        """The first launcher locks it, also before any group has started."""
        self.machine = StoppedMachine(Path(self.mktemp()))
        with prepare(self.machine.root, 2, name=NAME, secrets=SECRETS):
            self.assertIn("in use", self.refusal(StoreRefused, 2))

    def test_damaged_store(self) -> None:
        """No copy is left, whether the check finds the damage or the copying does."""
        run_sql(self.root, "DELETE FROM version WHERE key = 'key 7'")
        self.assertIn("kvs.sqlite: damaged", self.refusal(StoreRefused, 2))
        os.truncate(self.root / "kvs.sqlite", 100)
        self.assertIn("kvs.sqlite: damaged", self.refusal(StoreRefused, 2))

    def test_missing_group(self) -> None:
        """Only an empty directory in its place says that its data is to be fetched."""
        self.machine.prepare(2)
        place = directory_of(self.root, SlotRange(1, 2))
        (place / "kvs.sqlite").unlink()
        self.assertIn("1/kvs.sqlite: missing", self.refusal(StoreRefused, 2))
        shutil.rmtree(place)
        for groups in (2, 4):
            self.assertIn(f"{place}: missing", self.refusal(StoreRefused, groups))
        place.mkdir()
        [warning] = self.logged(2)
        self.assertIn(f"{place} is empty: group 1", warning)
        self.assertIn("if there is none, its keys are lost", warning)

    def test_swapped_groups(self) -> None:
        """A restore has mixed up the directories."""
        self.machine.prepare(2)
        one, two = (
            directory_of(self.root, slot_range) for slot_range in SlotRange.all_of(2)
        )
        aside = one.rename(self.root / "aside")
        two.rename(one)
        aside.rename(two)
        self.assertIn(
            f"{one}: has the data of group 1 of 2, expected group 0 of 2",
            self.refusal(StoreRefused, 2),
        )

    def test_groups_that_the_identity_does_not_name(self) -> None:
        """
        No start replaces such groups, since they may have the only copy of writes.
        """
        before = Path(shutil.copytree(self.root, self.mktemp()))
        self.machine.prepare(2)
        (self.root / "kvs.identity").unlink()
        for fault in ("missing", "from before the split"):
            for groups in (1, 2, 4):
                said = self.refusal(StoreRefused, groups)
                self.assertIn(f"kvs.identity: {fault}, but groups-2 is there", said)
            shutil.copytree(before, self.root, dirs_exist_ok=True)

    def test_no_room(self) -> None:
        """The message says how much space a split needs, and how much there is."""
        self.patch(shutil, "disk_usage", lambda path: SimpleNamespace(free=2**20))
        said = self.refusal(DiskFull, 4)
        self.assertRegex(said, "needs 5 MiB of free space, and 1 MiB are free")
        self.assertIn("KVS_GROUPS=1", said)

    def test_disk_becomes_full(self) -> None:
        """The old store is whole, and the space of the copies is free again."""
        with self.machine.opened() as store:
            large = version(B, 1, value=b"1" * 2**20)
            store.commit(Commits().of(insert=[large]))
        before = self.machine.files()
        command = [sys.executable, "-Bc", SPLIT_WITHOUT_ROOM, str(self.root)]
        said = subprocess.check_output(command, cwd=PROJECT, text=True)
        self.assertRegex(said, "^.*the disk became full.*$")
        self.assertEqual(self.machine.files(), before)


class InterruptedSplitTests(SplitCase):
    """A process is killed before each of its changes; ``worst/`` cuts the power."""

    def kills(self, groups: int) -> Iterator[StoppedMachine]:
        """Split the directory, and yield every state that it had meanwhile."""
        states: list[dict[Path, bytes | None]] = []

        def watched(call: Callable[..., object]) -> Callable[..., object]:
            def look_first(*arguments: object, **more: object) -> object:
                if (state := self.machine.files()) not in states:
                    states.append(state)
                return call(*arguments, **more)

            return look_first

        calls = [(os, name) for name in ("fsync", "mkdir", "rename", "rmdir", "unlink")]
        # The clock is read while rows are copied.
        patches = [
            self.patch(module, name, watched(getattr(module, name)))
            for module, name in (*calls, (clock, "seconds"))
        ]
        self.machine.prepare(groups)
        for patch in patches:
            patch.restore()
        self.assertGreater(len(states), 20)
        for state in states:
            left = Path(self.mktemp())
            left.mkdir()
            for path, content in sorted(state.items()):
                place = left / path.relative_to(self.root)
                place.mkdir() if content is None else place.write_bytes(content)
            yield StoppedMachine(left)

    def test_next_start_has_all_data(self) -> None:
        """
        After a kill during a split, a start with as many groups or more has all data.
        """
        for groups, later in ((2, (2, 4)), (4, (4,))):
            for left, then in zip(self.kills(groups), itertools.cycle(later)):
                left.prepare(then)
                self.assert_holds(left, then, self.whole)

    def test_start_as_before_works_or_is_refused(self) -> None:
        """The old store is never used once the new ones count: writes would be lost."""
        usable = []
        for left in self.kills(2):
            try:
                left.prepare(1)
            except BadConfiguration:
                with closing(left.store()) as store:
                    self.assertRaises(StoreRefused, store.open)
                usable.append(False)
            else:
                self.assert_holds(left, 1, self.whole)
                usable.append(True)
        self.assertEqual([x for x, _ in itertools.groupby(usable)], [True, False])

    def test_first_start(self) -> None:
        """A new directory is never left in a state that a start refuses."""
        shutil.rmtree(self.root)
        for left in self.kills(2):
            left.prepare(2)
            self.assert_holds(left, 2, Held([None], []))
