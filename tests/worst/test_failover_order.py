"""
Racing clients see one Redis while the primary changes, and on a busy machine (R30).

The busy machine starves any other test, so this module is in a folder that runs alone.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event

from tests.process.asking import ask, status, update_view
from tests.process.harness import (
    NodeProcess,
    free_names,
    patiently,
    start_all,
    wait_until,
)
from tests.process.racing import RACES, Races, Server, demand_one_redis, whole_cluster
from tests.process.redis_servers import RedisServersCase, converse
from tests.process.timing import PATIENCE_S

RESTARTS = 30
STREAMS = 2
"""Histories that run at the same time, so that a stop seldom falls between two."""
SPIN = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: pass"
"""Uses a processor, but not after the test was killed."""


def wait_ready(node: NodeProcess) -> None:
    """Wait as a rolling update does, before it goes on to the next node."""
    wait_until(
        f"{node.name} is ready",
        lambda: ask(node.name, "GET", "/health/ready").status == 200,
        PATIENCE_S,
    )


class FailoverOrderTests(RedisServersCase):
    """Three replicas and a proxy, with clients at each of them."""

    def setUp(self) -> None:
        super().setUp()
        *names, self.spare = free_names(5)
        self.servers = whole_cluster(self.start_nodes(names), names)
        self.races = [Races(self.servers, stream) for stream in range(STREAMS)]
        for races in self.races:
            self.addCleanup(races.close)

    @contextmanager
    def racing(self) -> Iterator[None]:
        """Let the clients race meanwhile; then check all that they were told."""
        ended = Event()

        def run(races: Races) -> None:
            while not ended.is_set():
                races.race()

        with ThreadPoolExecutor(STREAMS) as pool:
            self.streams = [pool.submit(run, races) for races in self.races]
            try:
                self.await_histories(4)
                yield
            finally:
                ended.set()
        for stream in self.streams:
            stream.result()
        demand_one_redis(*self.races)

    def await_histories(self, count: int) -> None:
        """Wait until the streams have ended so many more, or one of them has failed."""

        def ended() -> int:
            return sum(len(races.histories) for races in self.races)

        wanted = ended() + count
        wait_until(
            f"{count} histories end",
            lambda: ended() >= wanted or any(one.done() for one in self.streams),
            PATIENCE_S * count,
        )

    def primary(self) -> Server:
        """Return the primary, as Sentinel names it."""
        question = ("SENTINEL", "get-master-addr-by-name", "kvs")
        lines = converse(self.servers[0].redis, [question]).decode().split()
        return next(s for s in self.servers if s.redis == (lines[2], int(lines[4])))

    def test_rolling_restarts(self) -> None:
        """Each node in turn gets SIGTERM and is started again, the primary first."""
        first = self.servers.index(self.primary())
        with self.racing():
            for turn in range(first, first + RESTARTS):
                node = self.nodes[turn % len(self.nodes)]
                with self.servers[turn % len(self.nodes)].restarting():
                    node.stop()
                    start_all([node])
                    wait_ready(node)
                self.await_histories(4)

    def test_join_and_removal(self) -> None:
        """A node joins, and the primary is removed, so that a proxy is promoted."""
        (port,) = self.prepare_nodes([self.spare])
        newcomer = self.named(self.spare)
        del newcomer.settings["VIEW"], newcomer.settings["K"]
        newcomer.settings["KVS_JOIN"] = self.nodes[0].name
        with self.racing():
            start_all([newcomer])
            wait_ready(newcomer)
            self.servers.append(Server(port, self.spare))
            self.await_histories(10)
            primary = self.primary()
            primary.is_leaving = primary.is_removed = True
            removal = patiently(update_view, self.spare, "remove", str(primary.http))
            self.assertEqual(removal.status, 200)
            left = [node.name for node in self.nodes if node.name != primary.http]
            wait_until(
                "three other replicas serve",
                lambda: [status(n).get("standing") for n in left].count("serving") == 3,
                PATIENCE_S,
            )
            self.await_histories(10)
            self.named(str(primary.http)).stop()
            self.await_histories(4)

    def test_busy_machine(self) -> None:
        """Four processes that never rest make the nodes slow, and nothing else."""
        with self.racing(), ExitStack() as stack:
            for _ in range(4):
                busy = subprocess.Popen([sys.executable, "-c", SPIN])
                stack.enter_context(busy)
                stack.callback(busy.kill)
            self.await_histories(RACES)
