"""Watches and ends processes by their pids."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path


def is_gone(pid: int) -> bool:
    """Return whether there is no process with this pid any more."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    # Its parent has ended, so perhaps no process reads its exit status.
    stat = Path(f"/proc/{pid}/stat")
    return stat.exists() and stat.read_text().rpartition(")")[2].split()[0] == "Z"


def end(pid: int) -> None:
    """Make sure that a process runs no more."""
    if not is_gone(pid):
        os.kill(pid, signal.SIGKILL)


def descendants(pid: int) -> set[int]:
    """Return the running children of a process, their children, and so on."""
    found = set()
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # It has just ended.
            for child in map(int, path.read_text().split()):
                found |= set() if is_gone(child) else {child, *descendants(child)}
    return found
