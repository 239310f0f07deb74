"""
Real nodes in a cgroup with a limit on memory, as in a container::

    cgroup = Cgroup.for_test(self, 256 * MIB)
    start_all([self.node(name, place=cgroup.place)])
    ...
    self.assertEqual(cgroup.kills, 0)
"""

from __future__ import annotations

import os
import signal
import tempfile
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from unittest import SkipTest, TestCase

from twisted_kvs.service.memory_size import memory_cgroups

from .harness import Place, wait_until

SAMPLE_S = 0.002


class Cgroup:
    """A new memory cgroup without swap, of v1 or v2."""

    def __init__(self, limit_bytes: int) -> None:
        """:raises SkipTest: if this process cannot create one."""
        parent = next(filter(_limits_children, memory_cgroups()), None)
        if parent is None:
            raise SkipTest("this machine has no cgroups that limit memory")
        try:
            self.path = Path(tempfile.mkdtemp(prefix="kvs-test-", dir=parent))
        except OSError as error:
            raise SkipTest(f"cannot create a cgroup in {parent}: {error}") from None
        self._is_v2 = (self.path / "memory.max").exists()
        if self._is_v2:
            limit, swap, swap_bytes = "max", "swap.max", 0
        else:
            limit, swap = "limit_in_bytes", "memsw.limit_in_bytes"
            swap_bytes = limit_bytes  # In v1, this limit is for memory and swap.
        (self.path / f"memory.{limit}").write_text(str(limit_bytes))
        with suppress(OSError):  # The kernel may not count swap.
            (self.path / f"memory.{swap}").write_text(str(swap_bytes))
        enter = 'echo $$ > "$0" && exec "$@"'
        self.place = Place(prefix=("sh", "-c", enter, str(self.path / "cgroup.procs")))
        """Starts a node in this cgroup; the processes of its scripts follow it."""
        self.peak_bytes = 0
        """The most ``used_bytes`` in any sample; a test may reset it.  The kernel's own
        peak is of no use: it includes the page cache, which fills any limit."""
        self._is_removed = Event()
        self._sampler = Thread(target=self._sample, daemon=True)
        self._sampler.start()

    @classmethod
    def for_test(cls, test: TestCase, limit_bytes: int) -> Cgroup:
        """Return a cgroup that is removed after a test."""
        cgroup = cls(limit_bytes)
        test.addCleanup(cgroup.remove)
        return cgroup

    @property
    def used_bytes(self) -> int:
        """The anonymous memory of the processes, which the kernel cannot reclaim."""
        return self._numbers("memory.stat")["anon" if self._is_v2 else "rss"]

    @property
    def kills(self) -> int:
        """How many processes the kernel has killed for lack of memory."""
        name = "memory.events" if self._is_v2 else "memory.oom_control"
        return self._numbers(name)["oom_kill"]

    def remove(self) -> None:
        """Kill the processes in the cgroup, and remove it."""
        self._is_removed.set()
        self._sampler.join()

        def is_removed() -> bool:
            for pid in (self.path / "cgroup.procs").read_text().split():
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            self.path.rmdir()
            return True

        wait_until("the cgroup is removed", is_removed)

    def _numbers(self, name: str) -> dict[str, int]:
        lines = (self.path / name).read_text().splitlines()
        return {key: int(number) for key, number in map(str.split, lines)}

    def _sample(self) -> None:
        while not self._is_removed.wait(SAMPLE_S):
            self.peak_bytes = max(self.peak_bytes, self.used_bytes)


def _limits_children(cgroup: Path) -> bool:
    """Whether children can have a limit; in v2, a cgroup with processes has none."""
    controllers = cgroup / "cgroup.subtree_control"
    if controllers.exists():
        return "memory" in controllers.read_text().split()
    return (cgroup / "memory.limit_in_bytes").exists()
