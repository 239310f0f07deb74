"""The simulator's disk."""

from __future__ import annotations

import random

from msgspec.structs import replace
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.commits import A, Commits, version
from twisted_kvs.core.unread import LONG_BYTES
from twisted_kvs.simulation.world.disk import EARLY_EVERY, SimulatedDisk
from twisted_kvs.storage.sqlite import writing


class CrashTests(SynchronousTestCase):
    """The timers of a killed process still run, and must find its store as it was."""

    def test_a_dead_process_erases_no_value(self) -> None:
        """A commit is written, but its process dies before it learns of that."""
        self.patch(writing, "SMALL_BYTES", 0)  # The value must reach the database.
        disk = SimulatedDisk(
            Clock(), random.Random(0), delay_s=(1, 1), on_commit=lambda _: None
        )
        disk.open()
        commits, old = Commits(), version(A, 1, "k", value=b"x" * (LONG_BYTES + 1))
        disk.commit(commits.of(insert=[old]))
        disk.finish_commit()
        while disk.serial % EARLY_EVERY != EARLY_EVERY - 1:
            disk.commit(commits.of())
            disk.finish_commit()
        [unread] = disk.versions("k")
        removal = commits.of(remove=[old.dot])
        disk.commit(replace(removal, removed=(unread,)))
        disk.crash()
        self.assertEqual(disk.load(unread).value, old.value)
        disk.open()
        self.assertEqual(disk.versions("k"), ())
