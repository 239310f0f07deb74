"""Real nodes on disks that a test can fill."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from unittest import SkipTest

from tests.process.asking import put, status
from tests.process.harness import (
    free_names,
    start_all,
    wait_serving,
    wait_until,
)
from tests.process.ledger import Ledger, early_settings
from twisted_kvs.storage.sqlite.reserve import BALLAST_FILE, DISK_DIVISOR

from .case import WorstCase

DISK_BYTES = 24 * 2**20
VALUE = "x" * 200_000


class SmallDiskCase(WorstCase):
    """Has a disk that it can fill."""

    def mount(self, disk_bytes: int) -> None:
        """Mount a file system in memory; unmounted after the nodes have ended."""
        self.disk = Path(tempfile.mkdtemp(dir=self.directory))
        size = f"size={disk_bytes}"
        mounted = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", size, "none", str(self.disk)],
            capture_output=True,
            check=False,
        )
        if mounted.returncode:
            raise SkipTest("cannot mount a file system here: must be root")
        self.addCleanup(self.unmount, self.disk)

    def unmount(self, disk: Path) -> None:
        """End the nodes first: one that loses its files logs that as critical."""
        for node in self.nodes:
            node.discard()
        subprocess.run(["umount", "-l", str(disk)], check=True)

    def fill(self) -> None:
        """Leave no byte on the disk."""
        with (self.disk / "ballast").open("ab", buffering=0) as file:
            for piece in (2**20, 4096, 1):
                try:
                    while True:
                        os.posix_fallocate(
                            file.fileno(), file.seek(0, os.SEEK_END), piece
                        )
                except OSError:
                    continue

    def make_room(self) -> None:
        """Free the disk's space."""
        (self.disk / "ballast").unlink()


class WayOutCase(SmallDiskCase):
    """Replicas with a small disk each."""

    disk_bytes = 2 * DISK_BYTES

    def begin(self, count: int, **settings: str) -> None:
        self.names, self.disks = free_names(count), []
        for name in self.names:
            self.mount(self.disk_bytes)
            self.disks.append(self.disk)
            self.node(
                name,
                K=str(count),
                VIEW=",".join(self.names),
                KVS_DATA_DIR=str(self.disk / "store"),
                **early_settings(name, window_ms=0) | settings,
            )
        start_all(self.nodes)
        for name in self.names:
            wait_serving(name)

    def redis(self, *command: str) -> object:
        with (ledger := Ledger(self.names[0])).connected():
            return ledger.ask(" ".join(command))[0]

    def write_until_full(self, *command: str) -> None:
        """Send a command, with a new key for ``{}``, until it is refused."""
        for n in range(self.disk_bytes // len(VALUE)):
            words = [word.format(f"k{n}") for word in command]
            if "MISCONF" in str(self.redis(*words)):
                return
        raise AssertionError("the disk has taken more than fits")

    def wait_for(self, *, is_full: bool) -> None:
        wait_until(
            f"disk_full is {is_full}",
            lambda: all(status(name)["disk_full"] == is_full for name in self.names),
            within_s=60,
        )

    def assert_recovers(self) -> None:
        """Writes succeed, and the ballast is whole again."""
        self.wait_for(is_full=False)
        self.assertEqual(put(self.names[0], "again", VALUE).status, 201)

        def held() -> set[int]:
            found = [disk.rglob(BALLAST_FILE) for disk in self.disks]
            return {sum(file.stat().st_size for file in files) for files in found}

        whole = shutil.disk_usage(self.disk).total // DISK_DIVISOR
        wait_until("the ballast", lambda: held() == {whole})
