"""
Runs small programs that use other people's software, against three nodes.

A program exits with 0 if all that it asserts is true.  It finds empty databases and
the addresses of two nodes in ``REDIS`` and ``OTHER``; it may listen at ``SPARE``.  If
it prints the line "cut" or "heal", the test does that between the two nodes and answers
with a line.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.apps.programs import (
    HERE,
    find_programs,
    run_program,
    wait_equal,
)
from tests.process.asking import status
from tests.process.cutting import CuttableCase
from tests.process.harness import free_names, wait_until
from tests.process.redis_servers import REDIS_8, Address

OF_QUEUES = "bullmq-ids.py", "docket-periodic.py", "partition.py", "pretalx.sh"
"""The other programs in ``queues/`` are workers, which ``test_queues.py`` runs."""
NEED_NODES = "partition", "docket-periodic", "cluster-clients"
"""The programs that one Redis cannot serve."""
NEED_REDIS_8 = "client-side-cache", "redis-om"
"""The programs that Redis 7.0 cannot serve."""


class ApplicationTests(CuttableCase):
    """One cluster serves all programs, one after the other."""

    def test_python(self) -> None:
        self.run_programs("python/*")

    def test_php_ruby_and_tools(self) -> None:
        self.run_programs("php/*", "ruby/*", "tools/*")

    def test_servers(self) -> None:
        self.run_programs("servers/*")

    def test_job_libraries(self) -> None:
        self.run_programs(*(f"queues/{name}" for name in OF_QUEUES))

    def test_the_programs_also_pass_with_a_real_redis(self) -> None:
        folders = "python/*", "php/*", "ruby/*", "tools/*", "servers/*"
        self.run_programs(*folders, with_redis=True)

    def run_programs(self, *patterns: str, with_redis: bool = False) -> None:
        """Fail unless each of these programs passes."""
        programs = find_programs(*patterns)
        self.assertTrue(programs, f"no program matches {patterns}")
        names = free_names(3)
        if with_redis:
            servers = [self.start_redis(names[0])]
            left_out = NEED_NODES + (() if REDIS_8 else NEED_REDIS_8)
            programs = [path for path in programs if path.stem not in left_out]
        else:
            servers = self.start_cuttable(names)
        faults = []
        for number, program in enumerate(programs):
            at = number % len(servers)
            server, other = servers[at], servers[at - 1]
            if with_redis and program.stem in NEED_REDIS_8:
                server = other = self.start_redis(*free_names(1), program=REDIS_8)
            code, printed = self.run_at(program, at, server, other)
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
            # Two primaries would each count the next requests by themselves.
            wait_until(
                "the nodes agree on the primary",
                lambda: len({status(n.name)["primary"] for n in self.nodes}) == 1,
            )
            wait_equal(self.nodes)
