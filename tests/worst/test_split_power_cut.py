"""A power cut at any moment of a split leaves the old stores or the new ones (G8)."""

from __future__ import annotations

import itertools
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator

from tests.process.harness import PROJECT, START_S, clean_environment
from tests.process.surviving import check_whole
from tests.support.groups.directories import StoppedMachine
from twisted_kvs.core.errors import StoreRefused

from .case import WorstCase
from .recorder import Disk, Kill, read_events, recorder_variables

CHANGES_OF_NAMES = "MRSU"


class SplitPowerCutTests(WorstCase):
    """Watches processes that split a directory, and then cuts the power."""

    def setUp(self) -> None:
        super().setUp()
        self.disk = self.directory / "disk"
        self.disk.mkdir()
        self.log = self.directory / "log"
        self.library = self.recorder()

    def start(self, groups: int, kill: Kill | None = None) -> bool:
        """Let a process split and write; return whether it got to its end."""
        watched = recorder_variables(self.library, self.disk, log=self.log, kill=kill)
        program = ["-m", "tests.worst.splitting", str(self.disk / "machine")]
        ended = subprocess.run(
            [sys.executable, *program, str(groups)],
            cwd=PROJECT,
            env=clean_environment(watched),
            stdout=subprocess.DEVNULL,
            timeout=START_S,
            check=False,
        )
        self.assertIn(ended.returncode, (0, -9) if kill else (0,))
        return not ended.returncode

    def cuts(self, first: int, deaf_to: str = "") -> Iterator[set[str]]:
        """
        Cut the power twice after each sync and change of a name; the disk is at "left".

        Yields the keys that were acknowledged by then.

        :param first: the number of the first process that is cut, from 1.
        """
        chance, disk = random.Random(1), Disk(self.disk, deaf_to=deaf_to)
        keys: set[str] = set()
        started, left = 0, self.directory / "left"
        for event in read_events(self.log):
            disk.play(event)
            keys.update(event.said.split())
            started += event.kind == "B"
            if started >= first and (event.said or event.kind in CHANGES_OF_NAMES):
                for luck in (None, chance):
                    shutil.rmtree(left, ignore_errors=True)
                    disk.cut(left, luck)
                    yield keys

    def check(self, groups: int, keys: set[str]) -> None:
        """The next start succeeds, has these keys, and leaves no old store."""
        machine = StoppedMachine(self.directory / "left" / "machine")
        machine.prepare(groups)
        self.assertEqual(keys - {x.key for x in machine.held(groups).versions}, set())
        self.assertEqual(
            machine.names(), {"kvs.identity", "kvs.lock", f"groups-{groups}"}
        )
        for database in machine.root.rglob("kvs.sqlite"):
            check_whole(database)

    def test_splits_survive_power_cuts(self) -> None:
        """From one group to two to four, with writes and a kill before each."""
        for groups in (1, 2, 4):
            self.start(groups)
        done = 0
        for keys in self.cuts(2):
            self.check(4, keys)
            done += 1
        self.assertEqual(len(keys), 72)
        print(f"{done} power cuts of a split: nothing lost, nothing damaged")

    def test_power_cut_after_a_kill(self) -> None:
        """The next start does not rely on what a killed split has not synced."""
        for number in itertools.count(1):
            shutil.rmtree(self.disk / "machine", ignore_errors=True)
            self.log.unlink(missing_ok=True)
            self.start(1)
            # It dies just before it syncs the directory of the machine.
            if self.start(2, Kill(number, self.directory / "told", within="/machine")):
                break
            self.start(2)
            for keys in self.cuts(3):
                self.check(2, keys)
        self.assertGreater(number, 3)

    def test_missing_syncs_are_found(self) -> None:
        """On disks that ignore syncs of files, or of directories, the check fails."""
        self.start(2)
        for deaf_to in ("files", "directories"):
            with self.assertRaises((self.failureException, StoreRefused)):
                for keys in self.cuts(1, deaf_to):
                    self.check(2, keys)
