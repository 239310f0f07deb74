"""
A cluster with a cap and an application at each of two sites.

The size is the number of jobs that both run together in a long partition; the cap grows
with it, and each site writes five times the cap.
"""

from __future__ import annotations

import contextlib
import math
import time
from pathlib import Path

from twisted.trial.unittest import FailTest

from tests.process.asking import status
from tests.process.cutting import CUTTABLE, CuttableCase
from tests.process.harness import NodeProcess, free_names, wait_serving, wait_until
from tests.process.redis_servers import Address

from .site_load import (
    SESSIONS,
    SHORT_S,
    TURN_JOBS,
    VALUE_BYTES,
    Application,
    Pipelines,
    keys_of,
    login,
    unchecked,
)

FREED_S = 8.0
"""An expired value is hidden from listings, and a large one freed, within this time.
Until then it costs CPU time, however short the partition is."""
HEAL_S = 240.0


def primary_of(site: str, node: NodeProcess) -> str | None:
    """Return the name of a site's primary, as a node sees it."""
    name: str | None = status(node.name)["sites"].get(site, {}).get("primary")
    return name


def files_bytes(node: NodeProcess, *, log: bool = True) -> int:
    """Return the size of a node's files, with or without the write-ahead log."""
    size = 0
    for file in Path(node.settings["KVS_DATA_DIR"]).iterdir():
        with contextlib.suppress(FileNotFoundError):
            size += file.stat().st_size if log or "-wal" not in file.name else 0
    return size


class TwoSites:
    """East has the replicas ``mortal`` and ``survivor``, and west has ``lone``."""

    def __init__(self, case: CuttableCase, jobs: int) -> None:
        """Prepare the nodes, which the test starts."""
        self.cap = max(2 * 10**6, 40 * jobs)
        """At least so much that the sessions take a small part of it."""
        self.turns = max(50, jobs // (2 * TURN_JOBS))
        """At least so many that a turn writes a small part of the cap."""
        self._cap_values = self.cap // VALUE_BYTES
        self._case, names = case, free_names(3)
        ports = case.prepare_nodes(
            names,
            command=CUTTABLE,
            KVS_DATA_BYTES_MAX=str(self.cap),
            KVS_EVICTION_POLICY="allkeys-lru",
            KVS_VALUE_BYTES_MAX="1mb",
        )
        self.nodes = [case.named(name) for name in names]
        self.ports: dict[NodeProcess, Address] = dict(
            zip(self.nodes, ports, strict=True)
        )
        for node, site in zip(self.nodes, ("east", "east", "west"), strict=True):
            node.settings |= {"KVS_SITE": site, "KVS_LOCAL_KEYS": "*"}
        self.idle_sessions = keys_of("session:idle", SESSIONS)
        self.largest = dict.fromkeys(self.nodes, 0)

    def before_cut(self, *, overflows: bool) -> None:
        """Connect the applications, and write the keys that both sites have."""
        first, second, self.lone = self.nodes

        def east_primary() -> str | None:
            # East's primary may still change while west has the cluster's primary.
            named = {primary_of("east", node) for node in self.nodes}
            named |= {status(node.name)["primary"] for node in self.nodes}
            return named.pop() if len(named) == 1 else None

        self.mortal = self._case.named(wait_until("east has a primary", east_primary))
        self.survivor = second if self.mortal is first else first
        self.settle("east", self.mortal)
        self.settle("west", self.lone)
        self.east = Application("east", self.ports[self.mortal], overflows=overflows)
        self.west = Application("west", self.ports[self.lone], overflows=False)
        self.primaries = {self.east: self.survivor, self.west: self.lone}
        self.east.line.run([one for key in self.idle_sessions for one in login(key)])
        for app in self.primaries:
            self._case.addCleanup(app.close)
            app.before_cut()
        wait_until("the replicas agree", self.agree, HEAL_S)

    def after_cut(self) -> None:
        """Write each site's own keys, and let ``survivor`` become east's primary."""
        self.settle("east", self.mortal, without=self.lone)
        self.settle("west", self.lone, without=self.mortal)
        for app in self.primaries:
            app.after_cut()
        self.kill_primary()
        self.wait_for_absence()
        if self.east.overflows:
            # SET evicts from now on, however short the partition is.
            for _ in range(30):
                self.east.line.run(self.east.turn(self._cap_values // 25, jobs=1))
                self.east.end_turn()

    def settle(
        self, site: str, primary: NodeProcess, *, without: NodeProcess | None = None
    ) -> None:
        """Wait for the end of a failover: a node is the primary, and runs a queue."""

        def has_ended() -> bool:
            if (named := primary_of(site, primary)) != primary.name:
                raise OSError(f"it names {named}")
            if without is not None and without.name in status(primary.name)["alive"]:
                raise OSError(f"it believes {without.name} alive")
            with contextlib.closing(Pipelines(self.ports[primary])) as line:
                try:
                    line.run([unchecked("RPUSH", site, 1), unchecked("LPOP", site, 99)])
                except FailTest as refusal:
                    raise OSError(refusal) from None
            return True

        primary.ready()
        wait_until(f"{primary.name} is the primary of {site}", has_ended)

    def kill_primary(self) -> None:
        """Kill east's primary in the midst of jobs, and wait for the failover."""
        self.east.send_before_kill()
        # Long enough to begin them.
        time.sleep(0.005)
        self._case.kill(self.mortal)
        self.settle("east", self.survivor, without=self.mortal)
        self.east.connect(self.ports[self.survivor])

    def wait_for_absence(self) -> None:
        """Wait until both sites report that the other blocks compaction."""

        def is_noticed() -> bool:
            pairs = (self.survivor, self.lone), (self.lone, self.survivor)
            return all(
                other.name in status(one.name)["compaction"]["blocked_s"]
                for one, other in pairs
            )

        wait_until("compaction is blocked", is_noticed, HEAL_S)

    def work(self, turns: int, *, caches: bool = True) -> None:
        """Run turns at both sites at the same time."""
        values = math.ceil(5 * self._cap_values / self.turns)
        # At this pace a cache that expires takes a quarter of the cap.
        turn_s = 4 * SHORT_S * values / self._cap_values
        for _ in range(turns):
            until = time.monotonic() + turn_s
            sent = {app: app.turn(values if caches else 0) for app in self.primaries}
            for app, steps in sent.items():
                app.line.send(steps)
            for app, steps in sent.items():
                app.line.receive(steps)
                app.end_turn()
            self.note_files()
            time.sleep(max(0, until - time.monotonic()))

    def note_files(self) -> None:
        """Keep the greatest size of each node's files in ``largest``."""
        for node in self.nodes:
            self.largest[node] = max(self.largest[node], files_bytes(node))

    def agree(self) -> bool:
        """Whether all nodes have the same data, below the cap and compacted."""
        # Not too often: a status takes CPU time from compaction.
        time.sleep(0.2)
        self.note_files()
        found = [status(node.name) for node in self.nodes]
        return all(
            one["standing"] == "serving"
            and one["version_vector"] == found[0]["version_vector"]
            and one["data"]["bytes"] == found[0]["data"]["bytes"] <= self.cap
            and not one["data"]["tombstone_bytes"]
            for one in found
        )


class AbsenceCase(CuttableCase):
    """
    Two clusters that differ only in the length of their partition.

    That of ``control`` has just begun.  East's first primary is killed in both at the
    cut.  In ``sites`` it returns as a replica, and is killed again halfway.
    """

    def partition(self, jobs: int, *, overflows: bool) -> None:
        """Start both, and work through the partitions until the short TTLs are over."""
        self.sites, self.control = TwoSites(self, jobs), TwoSites(self, jobs)
        sites, turns = self.sites, self.sites.turns
        self.start_prepared()
        sites.before_cut(overflows=overflows)
        self.cut_off(sites.lone)
        sites.after_cut()

        self.start(sites.mortal)
        sites.mortal.ready()
        wait_serving(sites.mortal.name)
        sites.work(turns // 2)
        if not overflows:
            self.assert_nothing_evicted(sites.mortal)
        self.kill(sites.mortal)
        sites.settle("east", sites.survivor, without=sites.mortal)
        sites.work(turns - turns // 2 - turns // 10)

        self.control.before_cut(overflows=overflows)
        self.cut_off(sites.lone, self.control.lone)
        self.control.after_cut()
        # The pause must not hide a backlog.
        sites.work(turns // 10)
        time.sleep(SHORT_S + FREED_S)

    def assert_nothing_evicted(self, *nodes: NodeProcess) -> None:
        """These nodes have evicted no key since their start."""
        for node in nodes:
            self.assertEqual(status(node.name)["data"]["evicted_keys"], 0, node.name)
