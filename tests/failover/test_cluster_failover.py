"""
Clients of Redis Cluster go on when their master dies, or is cut off from them.

They run on the hosts of the nodes, so a partition separates them from nodes, too.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import NamedTuple

from tests.apps.programs import HERE
from tests.hosts.host_case import HostCase
from tests.hosts.network import Host
from tests.process import asking
from tests.process.harness import clean_environment, wait_until
from tests.process.redis_servers import IN_MEMORY
from tests.process.timing import PATIENCE_S, limit_s
from tests.support.groups.machines import key_in
from twisted_kvs.core.settings import Settings

LIBRARIES = "redis-py", "glide"
REDIS_PORT = 7379
ROUNDS = 30
"""So many good rounds in a row show that a client goes on."""
REFRESH_S = 1.0
"""redis-py asks for the master at most once in this time, also after its start."""
ORDER_S = 0.4
"""The order ends if the primary is silent for so long."""
DISORDER_S = 5.0
"""No order is promised for so long after a partition."""
AFTER_KILL_S = limit_s(2.0)


class LoopRound(NamedTuple):
    """A write and the read after it."""

    began: float
    ended: float
    outcome: str


class ClientLoop:
    """A process of ``cluster_loop.py``."""

    def __init__(self, log: Path, keys: list[str]) -> None:
        self.log, self.keys = log, keys

    def rounds(self, since: float = 0) -> list[LoopRound]:
        """Return the rounds that have ended since a moment."""
        lines = [line.split(" ", 2) for line in self.log.read_text().split("\n")[:-1]]
        found = [LoopRound(float(a), float(b), outcome) for a, b, outcome in lines]
        return [one for one in found if one.ended > since]

    def wait_working(self, since: float) -> float:
        """Wait until the client works; return its longest pause since a moment."""

        def works() -> bool:
            outcomes = [one.outcome for one in self.rounds(since)]
            return outcomes[-ROUNDS:] == ["ok"] * ROUNDS

        try:
            wait_until(f"{self.log.stem} works", works, PATIENCE_S)
        except AssertionError:
            print(f"last rounds of {self.log.stem}: {self.rounds()[-5:]}")
            raise
        good = [one.ended for one in self.rounds(since) if one.outcome == "ok"]
        return max(later - earlier for earlier, later in pairwise([since, *good]))


class ClusterFailoverTests(HostCase):
    """Three replicas, and clients that were given only the first master."""

    has_tls = True
    size = 3
    groups = 1

    def setUp(self) -> None:
        """Start the nodes; a disk that stalls would look like a slow failover."""
        self.stores = mkdtemp(dir=IN_MEMORY)
        self.addCleanup(rmtree, self.stores)
        super().setUp()
        self.loops: list[ClientLoop] = []

    def _prepare(self, host: Host) -> None:
        super()._prepare(host)
        self.process(host).settings |= {
            "KVS_GROUPS": str(self.groups),
            "KVS_REDIS_LISTEN": f"tcp:{REDIS_PORT}",
            "KVS_DATA_DIR": f"{self.stores}/{host.address}",
        }

    def master(self) -> Host:
        """Wait until all nodes list all nodes, and return the first group's master."""
        token, ca = self.access().values() if self.secured else ("", "")
        access = ("--tls", "--cacert", ca, "--pass", token) if self.secured else ()

        def agreed() -> Host | None:
            answers = set()
            for host in self.hosts:
                at = "-h", host.address, "-p", str(REDIS_PORT)
                told = host.namespace.run("redis-cli", *at, *access, "cluster", "slots")
                answers.add(tuple(x for x in told.split() if x in by_address))
            listed = answers.pop()
            is_whole = not answers and len(listed) == self.size * self.groups
            return by_address[listed[0]] if is_whole else None

        by_address = {host.address: host for host in self.hosts}
        return wait_until("all nodes name one master", agreed)

    def access(self) -> dict[str, str]:
        """Return the variables that clients need."""
        if not self.secured:
            return {}
        return {"KVS_TOKEN": asking.token, "KVS_CA": self.secured["KVS_TLS_CA"]}

    def start_clients(self, host: Host, given: Host) -> None:
        """Start a client of each library on a host."""
        program = [*host.place.prefix, sys.executable, str(HERE / "cluster_loop.py")]
        for library in LIBRARIES:
            name = f"{library}-at-{host.address}"
            keys = [key_in(n, self.groups, f"{name}-") for n in range(self.groups)]
            loop = ClientLoop(self.directory / f"{name}.rounds", keys)
            with loop.log.open("w") as log, host.place.inside():
                process = subprocess.Popen(
                    [*program, library, given.address, str(REDIS_PORT), *keys],
                    env=clean_environment(self.access()),
                    stdout=log,
                )
            self.addCleanup(process.wait)
            self.addCleanup(process.kill)
            self.loops.append(loop)
            loop.wait_working(time.monotonic())

    def wait_working(self, event: str) -> float:
        """Wait until all clients work; return the longest pause."""
        since = time.monotonic()
        pauses = {loop.log.stem: loop.wait_working(since) for loop in self.loops}
        print(event, *[f"{name}: {s:.1f} s" for name, s in pauses.items()], sep=", ")
        return max(pauses.values())

    def assert_own_writes(self, faults: Sequence[tuple[float, float]]) -> None:
        """
        Check that clients have read their writes wherever one order is promised.

        :param faults: from when to when a client may change its master.
        """
        rounds = [one for loop in self.loops for one in loop.rounds()]
        slow = [
            (began, ended + Settings().peer_skip_s)
            for began, ended, outcome in rounds
            if outcome in ("ok", "missed") and ended - began >= ORDER_S
        ]
        for one in rounds:
            if one.outcome == "missed":
                print(one)
                excuses = [a < one.ended and one.began < b for a, b in (*faults, *slow)]
                self.assertTrue(any(excuses), "a client has missed its own write")

    def test_killed_masters(self) -> None:
        """They read their own writes while one master after the other is killed."""
        self.start_clients(self.hosts[0], self.master())
        kills = []
        for _ in self.hosts:
            node = self.process(self.master())
            time.sleep(REFRESH_S)
            before = time.monotonic()
            node.kill()
            kills.append((before, time.monotonic()))
            self.assertLess(self.wait_working("killed"), AFTER_KILL_S)
            node.start()
            node.ready()
            self.wait_settled()
            self.wait_working("returned")
        self.assert_own_writes(kills)

    def test_partition(self) -> None:
        """Those of both sides go on, and afterwards all nodes have their writes."""
        master = self.master()
        others = [host for host in self.hosts if host is not master]
        for host in master, others[0]:
            self.start_clients(host, master)
        self.network.cut([master], others)
        self.wait_working("cut")
        self.assertGreater(self.network.dropped(), 0)
        written = {
            key: max(
                number
                for number, one in enumerate(loop.rounds())
                if one.outcome == "ok"
            )
            for loop in self.loops
            for key in loop.keys
        }
        healed = time.monotonic()
        self.network.heal()
        self.wait_working("healed")
        self.assert_own_writes([(healed, healed + DISORDER_S)])
        self.master()
        wait_until(
            "each node has what both sides have written",
            lambda: all(
                int(host.within.get(key).fields["value"]) >= number
                for host in self.hosts
                for key, number in written.items()
            ),
        )


class GroupFailoverTests(ClusterFailoverTests):
    """The failover tests run with two groups; each round of a client uses both."""

    groups = 2

    def wait_settled(self) -> None:
        """Wait until all groups of all machines are ready, and know of each other."""

        def is_ready(host: Host) -> bool:
            with host.place.inside():
                return asking.ask(host.within.at, "GET", "/health/ready").status == 200

        for host in self.hosts:
            wait_until(f"{host.name} is ready", partial(is_ready, host))
        self.master()
