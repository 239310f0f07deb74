"""``kvs export --output``: the last backup is replaced only by a complete one."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.transfer.backups.output import replace_file

WRITER = """
import os, resource, sys
from twisted_kvs.transfer.backups.output import replace_file

def pieces():
    yield bytes(100_000)
    exec(sys.argv[2])
    yield bytes(100_000)

if sys.argv[3] == "named":
    vars(os).pop("O_TMPFILE", None)
replace_file(sys.argv[1], pieces())
"""


class OutputTests(SynchronousTestCase):
    """A directory that has the last backup."""

    def setUp(self) -> None:
        self.directory = Path(self.mktemp()).absolute()
        self.directory.mkdir()
        self.path = self.directory / "backup"
        self.path.write_bytes(b"old")

    def files(self) -> dict[str, bytes]:
        """Return all files of the directory, with their content."""
        return {path.name: path.read_bytes() for path in self.directory.iterdir()}

    def write(self, midway: str, kind: str) -> subprocess.CompletedProcess[bytes]:
        """Let a process write the file, and run a statement between two pieces."""
        command = [sys.executable, "-c", WRITER, str(self.path), midway, kind]
        return subprocess.run(command, capture_output=True, check=False)

    def test_complete(self) -> None:
        """The new file is private, on file systems with and without unnamed files."""
        for kind in ("unnamed", "named"):
            self.path.write_bytes(b"old")
            self.path.chmod(0o644)
            self.assertEqual(self.write("", kind).returncode, 0)
            self.assertEqual(self.files(), {"backup": bytes(200_000)})
            self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)

    def test_failure(self) -> None:
        """An export that fails leaves the directory as it was."""

        def pieces() -> Iterator[bytes]:
            yield b"new"
            raise Unanswered("the node is gone")

        with self.assertRaises(Unanswered):
            replace_file(str(self.path), pieces())
        self.assertEqual(self.files(), {"backup": b"old"})

    def test_no_room(self) -> None:
        """A write that the system refuses is an error that names the file."""
        limit = "resource.setrlimit(resource.RLIMIT_FSIZE, (150_000, 150_000))"
        said = self.write(limit, "named").stderr.decode()
        self.assertIn(f"cannot write {self.path}: File too large", said)
        self.assertEqual(self.files(), {"backup": b"old"})

    def test_signal(self) -> None:
        """A process that is told to end leaves the directory as it was."""
        ended = self.write(f"os.kill(os.getpid(), {signal.SIGTERM:d})", "named")
        self.assertEqual(ended.returncode, 128 + signal.SIGTERM)
        self.assertEqual(self.files(), {"backup": b"old"})

    def test_killed(self) -> None:
        """With unnamed files, that holds even after SIGKILL."""
        try:
            os.close(os.open(self.directory, os.O_WRONLY | os.O_TMPFILE))
        except (AttributeError, OSError):
            self.skipTest("this file system has no unnamed files")
        ended = self.write(f"os.kill(os.getpid(), {signal.SIGKILL:d})", "unnamed")
        self.assertEqual(ended.returncode, -signal.SIGKILL)
        self.assertEqual(self.files(), {"backup": b"old"})

    def test_link(self) -> None:
        """A symbolic link stays, and the file that it names is replaced."""
        (link := self.directory / "latest").symlink_to("backup")
        replace_file(str(link), [b"new"])
        self.assertTrue(link.is_symlink())
        self.assertEqual(self.files(), {"backup": b"new", "latest": b"new"})

    def test_no_file(self) -> None:
        """A pipe, a directory and a path in no directory are refused."""
        os.mkfifo(pipe := self.directory / "pipe")
        for path, words in (
            (pipe, "no regular file"),
            (self.directory, "no regular file"),
            (self.directory / "missing/backup", "No such file or directory"),
        ):
            with self.assertRaisesRegex(BadRequest, words):
                replace_file(str(path), [b"new"])
        self.assertTrue(pipe.is_fifo())
