"""A full disk has its way out on each of the usual file systems."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from unittest import SkipTest

from tests.process.asking import delete, put, status
from tests.process.harness import start_all, wait_serving, wait_until
from twisted_kvs.storage.sqlite.reserve import BALLAST_FILE, DISK_DIVISOR

from .small_disks import VALUE, WayOutCase

KEYS = 100


class _ImageCase(WayOutCase):
    """One node, whose disk is an image."""

    disk_bytes = 300 * 2**20  # The smallest XFS.
    mkfs: tuple[str, ...]

    def mount(self, disk_bytes: int) -> None:
        if os.geteuid() or not shutil.which(self.mkfs[0]):
            raise SkipTest(f"needs root, and {self.mkfs[0]}")
        self.disk = Path(tempfile.mkdtemp(dir=self.directory))
        image = self.disk.with_suffix(".image")
        with image.open("wb") as file:
            file.truncate(disk_bytes)
        subprocess.run([*self.mkfs, "-q", image], check=True, capture_output=True)
        if subprocess.call(["mount", "-o", "loop", image, self.disk]):
            raise SkipTest("this kernel cannot mount the image")
        image.unlink()
        self.addCleanup(self.unmount, self.disk)

    def fill(self) -> None:
        """Write as a log does, also to the blocks that a sync has freed."""
        with (self.disk / "ballast").open("ab", buffering=0) as file:
            for piece in 2**20, 4096, 512:
                with contextlib.suppress(OSError):
                    while file.write(bytes(piece)):
                        pass
                subprocess.run(["sync", "-f", self.disk], check=True)

    def fill_until_full(self) -> None:
        """Take also what a checkpoint frees, which can be enough for writes."""

        def is_full() -> bool:
            self.fill()
            return bool(status(self.names[0])["disk_full"])

        wait_until("the disk is full", is_full, within_s=60)

    def begin_with_keys(self, **settings: str) -> None:
        self.begin(1, **settings)
        for n in range(KEYS):
            self.assertEqual(put(self.names[0], f"k{n}", VALUE).status, 201)

    def restart(self) -> None:
        start_all(self.nodes)
        wait_serving(self.names[0])

    def assert_deletes(self, numbers: range) -> None:
        for n in numbers:
            self.assertEqual(self.redis(f"DEL k{n}"), 1, self.nodes[0].tail())

    def test_another_program(self) -> None:
        """Deletes work while the node runs, and after each kind of stop."""
        self.begin_with_keys()
        [node] = self.nodes
        self.fill_until_full()
        self.assert_deletes(range(10))
        for first, end in (10, node.kill), (20, node.stop):
            end()
            self.fill()
            self.restart()
            self.assert_deletes(range(first, first + 10))
        self.assertEqual(self.redis("DBSIZE"), KEYS - 30)
        self.make_room()
        self.assert_recovers()
        self.assertNotIn("holds no space", node.tail())

    def test_a_program_that_keeps_writing(self) -> None:
        """
        Deletes still work if another program also takes the space that a checkpoint
        frees.
        """
        self.begin_with_keys()
        [node] = self.nodes
        self.fill_until_full()
        [ballast], [log] = self.disk.rglob(BALLAST_FILE), self.disk.rglob("*-wal")
        wait_until("a checkpoint", lambda: log.stat().st_size < 2**20, within_s=60)
        node.pause()
        os.truncate(ballast, ballast.stat().st_size * 2 // 5)
        self.fill()
        node.resume()
        # On btrfs the node takes a second or two to get its room back.
        wait_until("a delete", lambda: self.redis("DEL k0") == 1, within_s=20)
        self.assert_deletes(range(1, KEYS))

    def test_ballast_in_one_piece(self) -> None:
        """Deletes also work with a ballast that was allocated at once, as by 0.7.0."""
        self.begin_with_keys()
        self.nodes[0].stop()
        [ballast] = self.disk.rglob(BALLAST_FILE)
        ballast.unlink()
        with ballast.open("wb") as file:
            size = shutil.disk_usage(self.disk).total // DISK_DIVISOR
            os.posix_fallocate(file.fileno(), 0, size)
        self.fill()
        self.restart()
        self.assert_deletes(range(KEYS))

    def test_clients(self) -> None:
        """If clients have filled the disk, deleting every second key frees it."""
        self.begin(1)
        self.write_until_full("SET", "{}", VALUE)
        count = self.redis("DBSIZE")
        assert isinstance(count, int)
        for first in range(0, count, 40):
            keys = [f"k{n}" for n in range(first, min(count, first + 40), 2)]
            self.assertEqual(self.redis("DEL", *keys), len(keys))
        self.assert_recovers()

    def test_split(self) -> None:
        """The groups that a split has made survive a full disk, too."""
        self.begin_with_keys()
        [name], data = self.names, str(self.disk / "store")
        self.nodes.pop().stop()
        self.node(name, K="1", VIEW=name, KVS_DATA_DIR=data, KVS_GROUPS="2")
        self.restart()
        wait_until("ballasts", lambda: len([*self.disk.rglob(BALLAST_FILE)]) == 2)
        self.fill_until_full()
        for n in range(KEYS):
            self.assertEqual(delete(name, f"k{n}").status, 200)


class Ext4Tests(_ImageCase):
    """The disk has ext4, which overwrites in place."""

    mkfs = "mkfs.ext4", "-b4096"


class SmallBlockTests(_ImageCase):
    """Small ext4 volumes have such blocks by default."""

    mkfs = "mkfs.ext4", "-b1024"


class XfsTests(_ImageCase):
    """The disk has XFS, which keeps the last blocks to itself."""

    mkfs = ("mkfs.xfs",)


class BtrfsTests(_ImageCase):
    """The disk has btrfs, which copies on write and frees only whole extents."""

    mkfs = ("mkfs.btrfs",)


class OverlayTests(Ext4Tests):
    """A container without a volume has such a file system."""

    def mount(self, disk_bytes: int) -> None:
        super().mount(disk_bytes)
        layers = {
            name: self.disk / name for name in ("lowerdir", "upperdir", "workdir")
        }
        for layer in layers.values():
            layer.mkdir()
        options = ",".join(f"{name}={layer}" for name, layer in layers.items())
        self.disk = Path(tempfile.mkdtemp(dir=self.directory))
        if subprocess.call(
            ["mount", "-t", "overlay", "-o", options, "none", self.disk]
        ):
            raise SkipTest("this kernel cannot mount an overlay")
        self.addCleanup(self.unmount, self.disk)


del _ImageCase  # It is no test of its own.
