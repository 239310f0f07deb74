"""Finds and runs the programs of the tested applications."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from threading import Timer

from tests.process.asking import status
from tests.process.harness import (
    NodeProcess,
    wait_until,
)

HERE = Path(__file__).parent
INTERPRETERS = {
    ".js": ("env", "NODE_PATH=/usr/share/nodejs", "node"),
    ".php": ("php",),
    ".py": (sys.executable,),
    ".rb": ("ruby",),
    ".sh": ("bash", "-eu"),
}
PROGRAM_S = 300.0


def find_programs(*patterns: str) -> list[Path]:
    """Return the programs that match, without the files that they share."""
    found = {path for pattern in patterns for path in HERE.glob(pattern)}
    return sorted(p for p in found if p.suffix in INTERPRETERS and p.stem != "common")


def run_program(
    program: Path,
    directory: Path,
    settings: Mapping[str, str],
    orders: Mapping[str, Callable[[], None]],
    within_s: float = PROGRAM_S,
) -> tuple[int, str]:
    """Obey the orders of a program; return its exit status, and what it has printed."""
    printed = []
    with subprocess.Popen(
        [*INTERPRETERS[program.suffix], program],
        cwd=directory,
        env={**os.environ, **settings},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        process_group=0,  # On Linux a new session would lose the CPU priority.
    ) as process:
        assert process.stdin is not None and process.stdout is not None

        def end() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        timer = Timer(within_s, end)
        timer.start()
        try:
            for line in process.stdout:
                printed.append(line)
                if obey := orders.get(line.removesuffix("\n")):
                    obey()
                    print(file=process.stdin, flush=True)
            return process.wait(), "".join(printed)
        finally:
            timer.cancel()
            end()


def wait_equal(nodes: Sequence[NodeProcess]) -> None:
    """Wait until all nodes have the same writes."""

    def are_equal() -> bool:
        first, *others = [status(node.name)["version_vector"] for node in nodes]
        return all(other == first for other in others)

    wait_until("the nodes have the same writes", are_equal)


TASKS = """
import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
app = Celery()
app.config_from_object("django.conf:settings", namespace="CELERY")


@app.task
def add(x, y):
    return x + y
"""
