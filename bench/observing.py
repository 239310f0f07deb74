"""What the system tells of processes and of itself, and how samples are summed up."""

from __future__ import annotations

import math
import os
import platform
import statistics
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_SHOWN = ("Twisted", "klein", "treq", "msgspec")


def cpu_s(pid: int) -> float:
    """
    Return the CPU time that a process has taken, all its threads.

    :raises OSError: if it has ended.
    """
    # The clock that clock_getcpuclockid(3) returns; /proc counts in steps of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def tree_cpu_s(pid: int) -> float:
    """Like ``cpu_s``, but with its children, also those that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    spent_s = cpu_s(pid) + (int(fields[13]) + int(fields[14])) / _TICKS_PER_S
    for listing in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            spent_s += sum(cpu_s(int(child)) for child in listing.read_text().split())
    return spent_s


def rss_bytes(pid: int) -> int:
    """
    Tell how much memory a process has resident.

    :raises OSError: if it has ended.
    """
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def pss_bytes(pid: int) -> int:
    """Like ``rss_bytes``, but a page that several processes share counts in part."""
    words = Path(f"/proc/{pid}/smaps_rollup").read_text().split()
    return int(words[words.index("Pss:") + 1]) * 1024


def children(pid: int) -> list[int]:
    """Return the processes that the main thread of a process has started."""
    listed = Path(f"/proc/{pid}/task/{pid}/children").read_text()
    return [int(child) for child in listed.split()]


def machine_cpu_s() -> float:
    """Return the CPU time that the machine has spent, on all processors."""
    line = Path("/proc/stat").read_text().partition("\n")[0]
    fields = [int(field) for field in line.split()[1:]]
    idle = fields[3] + fields[4]
    # Guests are part of user and nice.
    return (sum(fields[:8]) - idle) / _TICKS_PER_S


def percentile(ordered: Sequence[float], percent: float) -> float:
    """Tell the smallest sample that so many percent do not exceed; 0 of nothing."""
    if not ordered:
        return 0.0
    rank = math.ceil(len(ordered) * percent / 100)
    return ordered[max(rank, 1) - 1]


def median(samples: Sequence[float]) -> float:
    """Tell the median; 0 of nothing."""
    return statistics.median(samples) if samples else 0.0


def machine_line(directory: Path) -> str:
    """Name the processor, the interpreter, and the file system of the stores."""
    return (
        f"{len(os.sched_getaffinity(0))} cores ({_processor()}), "
        f"{platform.python_implementation()} {platform.python_version()}, "
        f"{file_system(directory)}"
    )


def system_line() -> str:
    """Name the kernel, the packages of a node, and the load."""
    packages = ", ".join(f"{name} {_version(name)}" for name in _SHOWN)
    return (
        f"{platform.system()} {platform.release()}, {packages}, "
        f"load {os.getloadavg()[0]:.1f} at the start"
    )


def file_system(path: Path) -> str:
    """Name the kind of file system that a directory is on: what fsync costs."""
    best, kind = "", "unknown"
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, mounted, name, *_ = line.split()
        if path.is_relative_to(mounted) and len(mounted) >= len(best):
            best, kind = mounted, name
    return kind


def _version(package: str) -> str:
    try:
        return version(package)
    except PackageNotFoundError:
        return "?"


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()
