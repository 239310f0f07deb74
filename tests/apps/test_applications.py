"""
Runs small programs that use other people's software, against three nodes.

A program exits with 0 if all that it asserts is true.  It finds empty databases and
the addresses of two nodes in ``REDIS`` and ``OTHER``; it may listen at ``SPARE``.  If
it prints the line "cut" or "heal", the test does that between the two nodes and answers
with a line.

``KVS_APP_TESTS`` chooses programs, such as ``python/* php/laravel.php``.  With
``KVS_APP_REDIS=1`` they run against a real Redis instead.
"""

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
from tests.process.cutting import CuttableCase
from tests.process.harness import NodeProcess, free_names, wait_until
from tests.process.redis_servers import Address

HERE = Path(__file__).parent
CHOSEN = os.environ.get("KVS_APP_TESTS", "").split()
WITH_REDIS = bool(os.environ.get("KVS_APP_REDIS"))
INTERPRETERS = {
    ".js": ("env", "NODE_PATH=/usr/share/nodejs", "node"),
    ".php": ("php",),
    ".py": (sys.executable,),
    ".rb": ("ruby",),
    ".sh": ("bash", "-eu"),
}
PROGRAM_S = 300.0
NEED_NODES = "partition", "cluster-clients"
"""The programs that one Redis cannot serve."""
ID_KEYS = "bull:*:id"
"""For ``queues/bullmq-ids.py``; no other program has such a key."""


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


class ApplicationTests(CuttableCase):
    """One cluster serves all programs, one after the other."""

    skip = None if CHOSEN else "needs other software; KVS_APP_TESTS turns it on"

    def test_programs(self) -> None:
        """Each program does with nodes what it does with Redis."""
        programs = find_programs(*CHOSEN)
        self.assertTrue(programs, f"no program matches {CHOSEN}")
        names = free_names(3)
        if WITH_REDIS:
            servers = [self.start_redis(names[0])]
            programs = [path for path in programs if path.stem not in NEED_NODES]
        else:
            servers = self.start_cuttable(names, KVS_ID_KEYS=ID_KEYS)
        faults = []
        for number, program in enumerate(programs):
            at = number % len(servers)
            code, printed = self.run_at(program, at, servers[at], servers[at - 1])
            is_good = code == 0
            print(program.relative_to(HERE), "passed" if is_good else "FAILED")
            if not is_good:
                # Long reports get cut, and the last line has the cause.
                cause = printed.strip().rpartition("\n")[2]
                faults.append(f"{program}: {code}, {cause}\n{printed[-3000:]}")
        if faults:
            self.fail("\n".join(faults))

    def run_at(
        self, program: Path, at: int, server: Address, other: Address
    ) -> tuple[int, str]:
        """Run a program with empty databases; return what ``run_program`` does."""
        addresses = {"REDIS": "{}:{}".format(*server), "OTHER": "{}:{}".format(*other)}
        clear = ["redis-cli", "-u", f"redis://{addresses['REDIS']}", "flushall"]
        wait_until("all is cleared", lambda: subprocess.check_output(clear) == b"OK\n")
        orders = {
            "cut": lambda: self.change_network(at),
            "heal": lambda: self.change_network(None),
        }
        # The server of the previous program may still listen.
        settings = addresses | {"SPARE": free_names(1)[0]}
        return run_program(program, self.directory, settings, orders)

    def change_network(self, alone: int | None) -> None:
        """Cut off one node, or none; wait until all nodes have noticed it."""
        if alone is not None:
            wait_equal(self.nodes)
        self.cut_off(None if alone is None else self.nodes[alone])
        wanted = [3] * 3 if alone is None else [1, 2, 2]
        wait_until(
            "the nodes know whom they reach",
            lambda: sorted(len(status(n.name)["alive"]) for n in self.nodes) == wanted,
        )
        if alone is None:
            wait_equal(self.nodes)
