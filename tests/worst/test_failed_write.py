"""A node restarts after its disk has failed a write, and then loses power."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path
from unittest import SkipTest

from tests.process.asking import get, put
from tests.process.harness import start_all, wait_serving

from .small_disks import WayOutCase

IMAGE_BYTES = 300 * 2**20  # The smallest XFS.


def run(*command: object) -> None:
    """Run a program, which must succeed."""
    subprocess.run([*map(str, command)], check=True, capture_output=True)


class Ext4Tests(WayOutCase):
    """
    The disk is an image in a tmpfs.  Its free blocks are holes, so a write to them
    fails while that tmpfs is full.
    """

    mkfs: tuple[str, ...] = "mkfs.ext4", "-b", "4096"

    def mount(self, disk_bytes: int) -> None:
        if os.geteuid() or not shutil.which(self.mkfs[0]):
            raise SkipTest(f"needs root, and {self.mkfs[0]}")
        super().mount(3 * IMAGE_BYTES)
        self.memory, self.image = self.disk, self.disk / "image"
        run("truncate", "-s", IMAGE_BYTES, self.image)
        run(*self.mkfs, "-q", self.image)
        self.disk = self.directory / "disk"
        self.disk.mkdir()
        if subprocess.call(["mount", "-o", "loop", self.image, self.disk]):
            raise SkipTest("this kernel cannot mount the image")
        self.addCleanup(self.unmount, self.disk)

    def fail_new_blocks(self) -> Path:
        """Return the file whose removal repairs the disk."""
        run("sync", "-f", self.disk)
        run("fallocate", "-l", IMAGE_BYTES, self.image)
        run("fstrim", self.disk)
        filler = self.memory / "filler"
        with contextlib.suppress(OSError), filler.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(2**20))
        return filler

    def cut_power(self) -> None:
        """Go on with what the image has now, without the page cache."""
        self.nodes[0].kill()
        run("cp", self.image, left := self.memory / "left")
        run("umount", self.disk)
        run("mount", "-o", "loop", left, self.disk)

    def test_later_writes_survive(self) -> None:
        """Linux keeps the failed pages in its cache, so the file seems to be whole."""
        self.begin(1)
        [name], [node] = self.names, self.nodes
        filler = self.fail_new_blocks()
        with contextlib.suppress(OSError):
            put(name, "large", "x" * 200_000)
        self.assertNotEqual(node.ended(), 0)
        self.assertIn("the disk fails", node.log_text)
        filler.unlink()
        node.log.write_text("")  # The critical line is expected.
        start_all(self.nodes)
        wait_serving(name)
        keys = [f"k{number}" for number in range(50)]
        self.assertEqual({put(name, key, "1").status for key in keys}, {201})
        self.cut_power()
        start_all(self.nodes)
        wait_serving(name)
        self.assertEqual({get(name, key).status for key in keys}, {200})


class XfsTests(Ext4Tests):
    """The tests of a failed write run on XFS."""

    mkfs = ("mkfs.xfs",)
