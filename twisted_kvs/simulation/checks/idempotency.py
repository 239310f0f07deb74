"""
Checks idempotency: no node executes a request that it knows was executed.

The ids of clients are stored.  Those of forwarding nodes are kept only in memory, so a
node must know one only if it got the request's versions before any node restarted with
them on its disk.

All values that clients send are unique, so a value that was written twice belongs to a
repeated request.

Rules: R22, repeated requests; R31, renewals.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from twisted_kvs.core.causality import EMPTY, Dot, VersionVector, covers, meet
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.replica.records.executed import CLIENTS_S, FORWARDED_S
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import SETTLED_S, STALE
from twisted_kvs.simulation.world.cluster import Process

from .facts import Facts
from .second_tries import SecondTryChecks

FORGET_SLACK_S = 1.0
"""A node may forget a request's id this much too early: two rounds of gossip."""


class _Execution(NamedTuple):
    dot: Dot
    at: float


class IdempotencyChecks:
    """Checks that no node executes a retried request while it remembers it."""

    def __init__(self, facts: Facts) -> None:
        self._renewals = facts.oracle.renewals
        """
        The dots of renewals (changes of a TTL), which store a value again though no
        request ran twice.
        """
        self._cluster, self._timeline = facts.cluster, facts.timeline
        self._events, self._verdicts = facts.events, facts.verdicts
        self.second_tries = SecondTryChecks(facts)
        self._ids: dict[bytes, str] = {}
        """The id of each value's request; empty if the client gave none."""
        self._retried_without_id: set[bytes] = set()
        """The values that were retried without an id, and so may be written twice."""
        self._first_runs: dict[str | bytes, _Execution] = {}
        """The first execution, by request id and by written value."""
        self._timestamps: dict[bytes, set[int]] = {}
        """The timestamps of each value; a new timestamp may show a second execution."""
        self._new_versions: dict[int, list[Version]] = {}
        """By boot id: the versions made in this time step, until they are checked."""
        self._last_vv: dict[int, VersionVector] = {}
        """By boot id: the version vector after the last time step."""
        self._vv_history: dict[int, list[tuple[float, VersionVector]]] = {}
        """By boot id: each version vector with its time, to tell when the process
        learned of an execution."""

    def sent(self, writes: tuple[Write, ...], request_id: str) -> None:
        """Record that a client sends or retries a request."""
        self.second_tries.sent(request_id)
        for write in writes:
            if write.value is None:
                continue
            if write.value in self._ids and not request_id:
                self._retried_without_id.add(write.value)
            self._ids[write.value] = request_id

    def sent_command(self, words: Sequence[str]) -> None:
        """Record that a Redis client sends or retries a SET or MSET, without an id."""
        if words[0] in {"SET", "MSET"}:
            texts = words[2::2] if words[0] == "MSET" else words[2:3]
            self.sent(tuple(Write("", f'"{text}"'.encode()) for text in texts), "")

    def on_version(self, process: Process, version: Version) -> None:
        """Keep a new write for the check at the end of the time step."""
        self._new_versions.setdefault(process.boot_id, []).append(version)

    def known(self, process: Process) -> VersionVector:
        """Return a process's version vector at the end of the last time step."""
        return self._last_vv.get(process.boot_id, EMPTY)

    def on_time_step(self, process: Process) -> None:
        """Check the writes that a process has made in this time step."""
        now, replica = self._cluster.clock.seconds(), process.node.replica
        versions = self._new_versions.pop(process.boot_id, ())
        vv_history = self._vv_history.setdefault(process.boot_id, [])
        if not vv_history or vv_history[-1][1] is not replica.applied_vv:
            vv_history.append((now, replica.applied_vv))
        if not versions:
            self._last_vv[process.boot_id] = replica.applied_vv
            return
        for request in replica.executed.of(versions):
            execution = _Execution(request.first, now)
            self._first_runs.setdefault(request.id, execution)
        # Count only the writes that the node still has: a full disk may have undone
        # some.
        known_vv = meet(self.known(process), replica.applied_vv)
        for version in versions:
            value = version.value
            if (
                value is None
                or value not in self._ids
                or value in self._retried_without_id
            ):
                continue
            execution = _Execution(version.dot, now)
            first = self._first_runs.setdefault(value, execution)
            timestamps = self._timestamps.setdefault(value, set())
            # Skip a known timestamp: a change of the TTL writes the value again, with
            # its old timestamp.
            is_renewal = version.dot in self._renewals
            is_new = version.ts not in timestamps and not is_renewal
            if timestamps and is_new:
                self._events["executed twice"] += 1
                knew = covers(known_vv, first.dot) and self._remembers(
                    process, self._ids[value], first
                )
                assert self._may_repeat(self._ids[value], first), (
                    f"{value!r} is written as {first.dot} and as {version.dot}, and "
                    "nothing has repeated its request"
                )
                assert not self._must_check(knew), (
                    f"{process.name} has written {value!r} as {version.dot}, and had "
                    f"heard of {first.dot}"
                )
            timestamps.add(version.ts)
        self._last_vv[process.boot_id] = replica.applied_vv

    def _may_repeat(self, request_id: str, first: _Execution) -> bool:
        """
        Return whether a request may arrive twice: it has an id, so its client may
        retry, or a fault may have made a proxy or the network repeat it.
        """
        causes, since = (*STALE, Cause.DUPLICATE), first.at - SETTLED_S
        return bool(request_id or self._timeline.find(causes, since=since))

    def _must_check(self, remembered: bool) -> bool:
        excuse = None if remembered else Event.REPEATED_REQUEST
        return self._verdicts.judges("repeats", excuse)

    def _remembers(self, process: Process, request_id: str, first: _Execution) -> bool:
        """
        Return whether a process must recognize a retry: the id has not expired, and the
        process has received the first write in a way that carries the id.
        """
        age_s = self._cluster.clock.seconds() - first.at
        if age_s >= (CLIENTS_S if request_id else FORWARDED_S) - FORGET_SLACK_S:
            return False
        got_at = math.inf
        for at, vv in reversed(self._vv_history.get(process.boot_id, ())):
            if not covers(vv, first.dot):
                break
            got_at = at
        # Excuse the process if it may have got the write from a process that started
        # with the write on disk, and so lacks the id.
        starts = (vv_history[0] for vv_history in self._vv_history.values())
        is_from_disk = any(at <= got_at and covers(vv, first.dot) for at, vv in starts)
        if request_id:
            # A split makes new stores, and a start goes by the wall clock.
            wrong_clock = self._timeline.find((Cause.WRONG_CLOCK,), since=first.at)
            is_from_disk &= bool(self._cluster.groups or wrong_clock)
        return got_at < math.inf and not is_from_disk

    def not_executed_again(self, process: Process, request_id: str) -> None:
        """Count a retry that was rightly answered with its first result."""
        if first := self._first_runs.get(request_id):
            self._must_check(
                self._remembers(process, request_id, first)
                or self._all_remember(request_id, first)
            )

    def _all_remember(self, request_id: str, first: _Execution) -> bool:
        return all(
            covers(self.known(process), first.dot)
            and self._remembers(process, request_id, first)
            for process in self._cluster.processes
            if process.node.members.is_replica
        )
