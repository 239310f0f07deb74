"""
Whether each request was executed once (R22): no node executes one that it has heard of.

A node has heard of a request if it has the request's versions, and got them since it
started: what it knows of requests is not on its disk.  VV also covers writes that were
given up (R28), which the node may never have had.  All values that the clients of a
storm send are different, so one that was written twice belongs to a repeated request.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Sequence
from typing import NamedTuple

from twisted_kvs.core.causality import EMPTY, Dot, VersionVector, covers, meet
from twisted_kvs.core.executed import CLIENTS_S, FORWARDED_S
from twisted_kvs.core.requests import Write
from twisted_kvs.core.versions import Version

from .cluster import Process, SimulatedCluster

BEAT_S = 1.0
"""Requests are forgotten up to two rounds of gossip earlier or later."""


class _Execution(NamedTuple):
    dot: Dot
    at: float


class Repeats:
    """Watches which requests the nodes of one cluster execute."""

    def __init__(
        self, cluster: SimulatedCluster, events: Counter[str], renewals: Container[Dot]
    ) -> None:
        """:param renewals: these write a value again, but execute no request again."""
        self._renewals = renewals
        self._cluster = cluster
        self._events = events
        self._ids: dict[bytes, str] = {}
        """The id of the request that writes a value; empty if its client gave none."""
        self._blind: set[bytes] = set()
        """Values of requests without an id that a client has repeated."""
        self._first: dict[str | bytes, _Execution] = {}
        """The first execution of each request, by value and by id."""
        self._stamps: dict[bytes, set[int]] = {}
        """The timestamps with which each value was written."""
        self._minted: dict[int, list[Version]] = {}
        """What each process has written in this step, by boot id."""
        self._known: dict[int, VersionVector] = {}
        """VV of each process at the end of the last step, by boot id."""
        self._started = 0.0
        """When the last process was started."""

    def sent(self, writes: tuple[Write, ...], name: str) -> None:
        """Note that a client sends a request, maybe again."""
        for write in writes:
            if write.value is None:
                continue
            if write.value in self._ids and not name:
                self._blind.add(write.value)
            self._ids[write.value] = name

    def sent_command(self, words: Sequence[str]) -> None:
        """The same for a Redis client."""
        if words[0] in {"SET", "MSET"}:
            texts = words[2::2] if words[0] == "MSET" else words[2:3]
            self.sent(tuple(Write("", f'"{text}"'.encode()) for text in texts), "")

    def minted(self, process: Process, version: Version) -> None:
        """Note a new write; its commit may have begun before the step ends."""
        self._minted.setdefault(process.boot_id, []).append(version)

    def known(self, process: Process) -> VersionVector:
        """Return the VV that a process had at the end of the last step."""
        return self._known.get(process.boot_id, EMPTY)

    def look(self, process: Process) -> None:
        """Check what a process has executed in this step."""
        now, replica = self._cluster.clock.seconds(), process.node.replica
        versions = self._minted.pop(process.boot_id, ())
        if process.boot_id not in self._known:
            self._started = now
        if not versions:
            self._known[process.boot_id] = replica.applied.vv
            return
        for request in replica.executed.of(versions):
            execution = _Execution(request.first, now)
            self._first.setdefault(request.id, execution)
        # A full disk may have undone what was heard.
        heard = meet(self.known(process), replica.applied.vv)
        for version in versions:
            value = version.value
            if value is None or value not in self._ids or value in self._blind:
                continue
            execution = _Execution(version.dot, now)
            first = self._first.setdefault(value, execution)
            stamps = self._stamps.setdefault(value, set())
            # With the same timestamp it is a copy (R28) or a renewal (R31).
            renews = version.dot in self._renewals
            is_new = version.ts not in stamps and not renews
            if stamps and is_new:
                self._events["executed twice"] += 1
                knew = covers(heard, first.dot) and not replica.cuts.above(first.dot)
                assert not (knew and self._remembered(self._ids[value], first)), (
                    f"{process.name} has written {value!r} as {version.dot}, and had "
                    f"heard of {first.dot}"
                )
            stamps.add(version.ts)
        self._known[process.boot_id] = replica.applied.vv

    def _remembered(self, name: str | None, first: _Execution) -> bool:
        keep_s = CLIENTS_S if name else FORWARDED_S
        age_s = self._cluster.clock.seconds() - first.at
        return self._started < first.at and age_s < keep_s - BEAT_S

    def check_nothing_deleted(self, name: str) -> None:
        """Check that a request to delete has not deleted, if its answer is 404."""
        if self._cluster.network.traffic.duplicated:
            # A second copy of the message may have found a value that came later.
            return
        first = self._first.get(name)
        if first is None or not self._remembered(name, first):
            return
        replicas = [
            process
            for process in self._cluster.processes
            if process.node.members.is_replica
        ]
        if any(p.node.replica.cuts.above(first.dot) for p in replicas):
            return
        assert not all(covers(self.known(p), first.dot) for p in replicas), (
            f"{name} is answered with 404, and has deleted something: {first.dot}"
        )
