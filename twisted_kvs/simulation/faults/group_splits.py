"""
Splits as a fault: machines are restarted with more groups.

A machine that has split signs its messages with other signing keys, so it reaches only
machines with the same number of groups.  Most splits run alongside the other
operations, and hit the machines in the middle of scenarios.

Rule: G8, split.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

from twisted_kvs.core.causality import Name
from twisted_kvs.core.gc.retired_actors import NO_GENERATION
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.world.cluster import Process

from .injector import FaultInjector

MOMENTS: Mapping[str, Callable[[Process], object]] = {
    "commit": lambda p: p.disk.open_commit,
    "parts": lambda p: p.disk._tally.filling,
    "stage": lambda p: any(p.disk._tally.valid.values()),
    "fence": lambda p: p.disk._tally.active_fences,
    "seal": lambda p: any(one.is_seal for one in p.disk.rows()),
    "grave": lambda p: p.disk.count_graves(),
    "retired": lambda p: p.node.replica.durable.retired.head != NO_GENERATION,
    "cut": lambda p: p.node.replica.durable.cuts,
    "return": lambda p: p.node.replica.cuts.new,
    "proxy": lambda p: not p.node.replica.holds_all and p.node.replica.durable.vv,
    "demoted": lambda p: p.node.replica.holds_all and not p.node.members.is_replica,
    "removed": lambda p: p.node.members.removed,
}
"""The states of a process in which a split is risky."""
UNDISTURBED = frozenset(
    {
        "reconnect_and_read",
        "race",
        "script",
        "stop",
        "restart_at_work",
        "restart_slow_primary",
        "stop_at_full_disks",
        "stop_at_stalled_disks",
        "restart_at_new_address",
        "push_behind_clock",
        "cancel_job",
        "cut_off_worker",
    }
)
"""The operations whose clients do not expect a restart; splits wait for their end."""
UNDIVIDED = frozenset(
    {"rejoin_with_empty_disk", "remove_all_replicas", "remove_replicas"}
)
"""The scenarios that check the state after a healed partition.  For these, all machines
must have the same number of groups, or they cannot reach each other."""


class _Split(NamedTuple):
    at: float
    name: Name
    groups: int


class GroupSplits:
    """The operations that split machines."""

    def __init__(
        self, testbed: Testbed, clients: Clients, injector: FaultInjector
    ) -> None:
        self._testbed, self._clients, self._injector = testbed, clients, injector
        self._cluster = testbed.cluster
        self._target = 1
        """The number of groups that all machines have after the last split."""
        self._queue: list[_Split] = []
        self._state_splits: list[tuple[str, int, int]] = []
        """The arguments of each ``split_at_state`` that still waits."""
        self._is_postponed = False

    @operation
    def split_one(self, node: int, groups: int) -> None:
        """Split one machine; if it is down, at its next start."""
        cluster, name = self._cluster, self._testbed.at(node)
        self._target = max(self._target, groups)
        if cluster.groups.get(name, 1) >= groups:
            return
        cluster.groups[name] = groups
        self._clients.narrow(cluster.placement.foreign(groups))
        self._testbed.events["split"] += 1
        if process := self._testbed.process_of(name):
            for moment, holds in MOMENTS.items():
                self._testbed.events[f"split at: {moment}"] += bool(holds(process))
            self._injector.end(node)
            self._injector.start(node)

    @operation
    def split_all(self, node: int, groups: int, gap_ms: int) -> None:
        """Split all machines, ``gap_ms`` apart, while other operations go on."""
        self._target, now = max(self._target, groups), self._cluster.clock.seconds()
        for offset in range(len(self._testbed.names)):
            at = now + offset * gap_ms / 1000
            self._queue.append(_Split(at, self._testbed.at(node + offset), groups))
        self._queue.sort()
        self.on_time_step()

    @operation
    def split_at_state(self, moment: str, groups: int, gap_ms: int) -> None:
        """
        Split all machines as soon as one is in a state of ``MOMENTS``; begin with that
        machine.
        """
        self._target = max(self._target, groups)
        self._state_splits.append((moment, groups, gap_ms))

    def on_time_step(self) -> None:
        """Carry out the splits that are due; call this after every time step."""
        if self._is_postponed:
            return
        names = self._testbed.names
        for awaited in tuple(self._state_splits):
            moment, groups, gap_ms = awaited
            found = next(filter(MOMENTS[moment], self._cluster.processes), None)
            if found is not None and awaited in self._state_splits:
                self._state_splits.remove(awaited)
                self.split_all(names.index(found.name), groups, gap_ms)
        while self._queue and self._queue[0].at <= self._cluster.clock.seconds():
            _, name, groups = self._queue.pop(0)
            if self._clients.observe is not None:
                self._clients.observe(f"  {name} is started with {groups} groups")
            self.split_one(names.index(name), groups)

    @contextmanager
    def during(self, operation: str) -> Iterator[None]:
        """Postpone splits during an operation, if it does not expect a restart."""
        if operation in UNDIVIDED:
            self._split_up_to(max(self._cluster.groups.values(), default=1))
        self._is_postponed = operation in UNDISTURBED or operation in UNDIVIDED
        yield
        self._is_postponed = False

    def finish(self) -> None:
        """Split the remaining machines."""
        self._queue, self._state_splits = [], []
        self._split_up_to(self._target)

    def _split_up_to(self, groups: int) -> None:
        for node in range(len(self._testbed.names)):
            self.split_one(node, groups)
