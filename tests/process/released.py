"""
Nodes that first run the program of a release, and then today's.

The program comes from the wheel in ``tests/releases/``.  It is not installed: it is put
on the path before today's, and uses the packages that today's needs.
"""

from __future__ import annotations

import io
import subprocess
from pathlib import Path
from unittest import SkipTest
from zipfile import ZipFile

from .harness import PROJECT, NodeProcess, ProcessCase, start_all


def unpack_wheel(directory: Path) -> Path:
    """
    Unpack the program of the last release below a directory, and return where.  Twisted
    cannot cache the plugins of a zip file.
    """
    [wheel] = PROJECT.glob("tests/releases/*/*.whl")
    with ZipFile(wheel) as packed:
        packed.extractall(directory / "released")
    return directory / "released"


def unpack_commit(commit: str, directory: Path) -> Path:
    """Unpack the program of an earlier release from the repository's history."""
    command = ["git", "archive", "--format=zip", commit, "twisted*"]
    packed = subprocess.run(command, cwd=PROJECT, capture_output=True, check=False)
    if packed.returncode:
        raise SkipTest(f"needs a clone with the commit {commit}")
    with ZipFile(io.BytesIO(packed.stdout)) as archive:
        archive.extractall(directory / commit)
    return directory / commit


class ReleasedCase(ProcessCase):
    """A test that replaces the program of nodes, which keep address and data."""

    def setUp(self) -> None:
        """Unpack the program."""
        super().setUp()
        self.released = unpack_wheel(self.directory)

    def start_released(self, *nodes: NodeProcess) -> None:
        """Start nodes with the released program; return when all answer."""
        for node in nodes:
            node.settings["PYTHONPATH"] = str(self.released)
        start_all(nodes)

    def start_current(self, *nodes: NodeProcess) -> None:
        """Start nodes with today's program; return when all answer."""
        for node in nodes:
            node.settings.pop("PYTHONPATH", None)
        start_all(nodes)
