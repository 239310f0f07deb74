"""
Runs the producers and workers of job queues: the programs in ``queues/``.

A program finds its node in ``REDIS``.  With the argument "work" it is the library's
worker, and each job appends its name to the file ``JOBS_LOG``.  With "produce" it
queues a job for each line "NAME DELAY_S" of its input, and exits at the first error.
If the name begins with "joined", the job waits for other jobs, if its library can.
"""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from tests.process.redis_servers import Address

from .programs import INTERPRETERS


class QueueClient:
    """The producer and the worker of one library at one node."""

    def __init__(self, program: Path, server: Address, directory: Path) -> None:
        self.library = program.stem.removesuffix("-jobs")
        self.name = "{}-{}-{}".format(self.library, *server)
        self.server = server
        self.queued: list[str] = []
        self._program, self._directory = program, directory
        self._jobs = directory / f"{self.name}.jobs"
        self._output = directory / f"{self.name}.output"
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, *roles: str) -> None:
        """Start "work" or "produce", in place of an earlier process of that role."""
        self.end(*roles)
        self._jobs.touch()
        settings = {"REDIS": "{}:{}".format(*self.server), "JOBS_LOG": str(self._jobs)}
        for role in roles:
            with self._output.open("ab") as output:
                self._processes[role] = subprocess.Popen(
                    [*INTERPRETERS[self._program.suffix], self._program, role],
                    bufsize=0,
                    cwd=self._directory,
                    env=os.environ | settings,
                    stdin=subprocess.PIPE,
                    stdout=output,
                    stderr=output,
                    process_group=0,
                )

    def end(self, *roles: str) -> None:
        """Kill the processes of these roles, with their children."""
        for role in self._processes.keys() & roles:
            with self._processes.pop(role) as process, suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def exited(self) -> list[str]:
        """Return the roles whose process has ended by itself."""
        return [role for role, one in self._processes.items() if one.poll() is not None]

    def put(self, label: str, delay_s: int = 0) -> None:
        """Let the producer queue a job whose name begins with a label; do not wait."""
        self.queued.append(name := f"{label}:{self.name}:{len(self.queued)}")
        orders = self._processes["produce"].stdin
        assert orders is not None
        orders.write(f"{name} {delay_s}\n".encode())

    def ran(self, label: str = "") -> list[str]:
        """Return the name of each job with a label that this worker has run."""
        names = self._jobs.read_text("utf-8").split()
        return [name for name in names if name.startswith(label)]

    def printed(self) -> str:
        """Return the output of the producer and the worker."""
        return self._output.read_text("utf-8", "replace")
