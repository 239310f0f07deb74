"""
Finds the memory that a node may use: the limit of its container, or the machine's.

In a container of 256 MiB on a machine of 64 GiB, ``sysconf`` and psutil report 64 GiB.
Limits for that size let the kernel kill the node.  The real limit is in the files of
the process's cgroup, or of an ancestor: Kubernetes also limits the pod, and systemd the
slice.

``tap.py`` calls ``find_memory_bytes`` and ``fit_memory`` once, at the start.
``core/memory_limits.py`` derives the limits.

Tests: ``service/test_memory_size.py``.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path, PurePosixPath

from twisted_kvs.core.memory_limits import MemoryLimits

from .configuration.options import Configuration
from .configuration.variables import LIMITS

_ROOT = Path("/")
_LIMIT_FILES = "memory.max", "memory.high", "memory.limit_in_bytes"
"""Two files of cgroup v2, and one of v1.  Above ``memory.high`` the kernel does not
kill a process, but slows it down so much that its peers believe it dead."""


def fit_memory(configuration: Configuration, total_bytes: int) -> Configuration:
    """Return a configuration whose limits fit the memory, unless they were set."""
    memory = MemoryLimits.of(total_bytes, configuration.groups)
    chosen = [limit.field for limit in LIMITS if limit.name in configuration.given]
    settings = configuration.settings.with_memory(memory, chosen=chosen)
    return replace(configuration, settings=settings)


def find_memory_bytes(root: Path = _ROOT) -> int:
    """
    Return the lowest of the machine's memory and the limits of this process's cgroups.

    :param root: the directory that has ``proc`` and ``sys``.
    """
    sizes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for cgroup in memory_cgroups(root):
        for name in _LIMIT_FILES:
            # Without a limit, the file is missing, or has "max" or a huge number.
            with suppress(OSError, ValueError):
                sizes.append(int((cgroup / name).read_bytes()))
        # Only in v1 can a process see the limits of ancestors outside its container.
        for line in _lines(cgroup / "memory.stat"):
            if line.startswith("hierarchical_memory_limit "):
                sizes.append(int(line.split()[1]))
    return min(sizes)


def memory_cgroups(root: Path = _ROOT) -> Iterator[Path]:
    """Yield the directory of this process's memory cgroup, then those of ancestors."""
    paths = {}
    for line in _lines(root / "proc/self/cgroup"):
        _, controllers, path = line.split(":", 2)
        if "memory" in controllers.split(","):
            paths["cgroup"] = PurePosixPath(path)
        elif not controllers:
            paths["cgroup2"] = PurePosixPath(path)
    # On a machine with both versions, v2 has only the controllers that v1 lacks.
    kind = "cgroup" if "cgroup" in paths else "cgroup2"
    if kind not in paths:
        return
    for line in _lines(root / "proc/self/mountinfo"):
        mount, _, file_system = line.partition(" - ")
        mounted_kind, options = file_system.split()[0], file_system.split()[-1]
        has_memory = kind == "cgroup2" or "memory" in options.split(",")
        if mounted_kind == kind and has_memory:
            # A container mounts only its own part of the tree.
            top, directory = mount.split()[3:5]
            if paths[kind].is_relative_to(top) and ".." not in paths[kind].parts:
                below = paths[kind].relative_to(top)
                for one in (below, *below.parents):
                    yield root / directory.lstrip("/") / one


def _lines(path: Path) -> list[str]:
    try:
        return os.fsdecode(path.read_bytes()).splitlines()
    except OSError:
        return []  # Only Linux has cgroups.
