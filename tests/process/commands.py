"""Runs the ``kvs`` command as a process."""

from __future__ import annotations

import subprocess
import sys

from .harness import ProcessCase, clean_environment


class CommandCase(ProcessCase):
    """A shell whose environment names the nodes."""

    environ: dict[str, str]
    said = ""
    """What the last command has printed to standard error."""

    def kvs(self, *arguments: str, status: int = 0, text: bytes = b"") -> bytes:
        """Run a command; check its exit status and return what it prints."""
        ended = self.run_kvs(*arguments, text=text)
        self.said = ended.stderr.decode()
        self.assertEqual(ended.returncode, status, self.said)
        return ended.stdout

    def run_kvs(
        self, *arguments: str, text: bytes = b""
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command, whatever its exit status."""
        return subprocess.run(
            [sys.executable, "-m", "twisted_kvs", *arguments],
            env=clean_environment(self.environ),
            cwd=self.directory,
            input=text,
            capture_output=True,
            check=False,
        )
