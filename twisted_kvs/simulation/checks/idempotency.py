"""
Checks idempotency: no node executes a request that it knows was executed (R22).

A node knows that if it has the request's versions, and got them before any node started
with them on its disk: the ids of executed requests are not stored.
All values that simulated clients send are unique, so a value that was written twice
belongs to a repeated request.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from twisted_kvs.core.causality import EMPTY, Dot, VersionVector, covers, meet
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.replica.executed import CLIENTS_S, FORWARDED_S
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import SETTLED_S, STALE
from twisted_kvs.simulation.world.cluster import Process

from .facts import Facts

BEAT_S = 1.0
"""How many seconds early a node may forget the id of an executed request before the
idempotency checker objects: two rounds of gossip."""


class _Execution(NamedTuple):
    dot: Dot
    at: float


class IdempotencyChecks:
    """
    Checks that nodes do not execute a retried request again while they remember it.
    """

    def __init__(self, facts: Facts) -> None:
        self._renewals = facts.oracle.renewals
        """The writes that only change a TTL.  They store a value a second time, which
        the idempotency checker must not take for a request that ran twice."""
        self._cluster, self._timeline = facts.cluster, facts.timeline
        self._events, self._verdicts = facts.events, facts.verdicts
        self._ids: dict[bytes, str] = {}
        """For each of the unique values that simulated clients write, the idempotency
        id of its request; empty if the client gave none."""
        self._blind: set[bytes] = set()
        """The values whose write a simulated client has retried without an idempotency
        id.  No node can recognize such a retry, so they may be written twice."""
        self._first: dict[str | bytes, _Execution] = {}
        """The write id and time of the first execution of each simulated write request,
        so that a second one is recognized.  The keys are both request ids and written
        values, which are unique."""
        self._stamps: dict[bytes, set[int]] = {}
        """For each of the unique values that simulated clients write, the timestamps
        with which nodes have stored it.  A new timestamp may show that its request ran
        twice."""
        self._minted: dict[int, list[Version]] = {}
        """For each simulated process (by boot id), the versions that it has written in
        this simulation step, until they are checked for requests that ran twice."""
        self._known: dict[int, VersionVector] = {}
        """For each simulated process (by boot id), its version vector after the last
        simulation step.  It tells which executed requests the process had heard of, and
        so must not execute again."""
        self._grown: dict[int, list[tuple[float, VersionVector]]] = {}
        """For each simulated process (by boot id), the history of its version vector as
        pairs of time and vector, to tell when it learned that a request was
        executed."""

    def sent(self, writes: tuple[Write, ...], name: str) -> None:
        """
        Record that a client sends or retries a write request, whose id is ``name``.
        """
        for write in writes:
            if write.value is None:
                continue
            if write.value in self._ids and not name:
                self._blind.add(write.value)
            self._ids[write.value] = name

    def sent_command(self, words: Sequence[str]) -> None:
        """
        Record that a Redis client sends or retries a SET or MSET, which has no id.
        """
        if words[0] in {"SET", "MSET"}:
            texts = words[2::2] if words[0] == "MSET" else words[2:3]
            self.sent(tuple(Write("", f'"{text}"'.encode()) for text in texts), "")

    def minted(self, process: Process, version: Version) -> None:
        """
        Record a new write of a simulated process, to check at the end of the simulation
        step that it does not come from a request that was already executed.
        """
        self._minted.setdefault(process.boot_id, []).append(version)

    def known(self, process: Process) -> VersionVector:
        """Return a process's version vector at the end of the last simulation step."""
        return self._known.get(process.boot_id, EMPTY)

    def look(self, process: Process) -> None:
        """
        Check that a process has not, in this simulation step, executed a request again
        that it knew was executed.
        """
        now, replica = self._cluster.clock.seconds(), process.node.replica
        versions = self._minted.pop(process.boot_id, ())
        grown = self._grown.setdefault(process.boot_id, [])
        if not grown or grown[-1][1] is not replica.applied.vv:
            grown.append((now, replica.applied.vv))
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
            # The same timestamp means a new TTL (R31).
            renews = version.dot in self._renewals
            is_new = version.ts not in stamps and not renews
            if stamps and is_new:
                self._events["executed twice"] += 1
                knew = covers(heard, first.dot) and self._remembers(
                    process, self._ids[value], first
                )
                assert self._may_repeat(self._ids[value], first), (
                    f"{value!r} is written as {first.dot} and as {version.dot}, and "
                    "nothing has repeated its request"
                )
                assert not self._judges(knew), (
                    f"{process.name} has written {value!r} as {version.dot}, and had "
                    f"heard of {first.dot}"
                )
            stamps.add(version.ts)
        self._known[process.boot_id] = replica.applied.vv

    def _may_repeat(self, name: str, first: _Execution) -> bool:
        """
        Return whether it is explained that a simulated write request arrived twice: it
        has an idempotency id, so its client may retry, or a fault may have made a proxy
        or the network repeat it.
        """
        causes = (*STALE, Cause.DUPLICATE)
        return bool(name or self._timeline.find(causes, since=first.at - SETTLED_S))

    def _judges(self, remembered: bool) -> bool:
        excuse = None if remembered else Event.REPEATED_REQUEST
        return self._verdicts.judges("repeats", excuse)

    def _remembers(self, process: Process, name: str, first: _Execution) -> bool:
        """
        Return whether a simulated process must recognize a retry of a request, and not
        execute it again: the request id has not expired, and the process has received
        the first execution's write in a way that carries the id.
        """
        age_s = self._cluster.clock.seconds() - first.at
        if age_s >= (CLIENTS_S if name else FORWARDED_S) - BEAT_S:
            return False
        got_at = math.inf
        for at, vv in reversed(self._grown.get(process.boot_id, ())):
            if not covers(vv, first.dot):
                break
            got_at = at
        # Its source may be a process that has the write only from its disk.
        starts = (grown[0] for grown in self._grown.values())
        forgetful = any(at <= got_at and covers(vv, first.dot) for at, vv in starts)
        return got_at < math.inf and not forgetful

    def not_executed_again(self, process: Process, name: str) -> None:
        """
        Count, in the statistics of the simulator's idempotency checker, a retried
        request that was rightly answered with the result of its first execution.
        """
        if first := self._first.get(name):
            self._judges(
                self._remembers(process, name, first) or self._all_remember(name, first)
            )

    def _all_remember(self, name: str, first: _Execution) -> bool:
        return all(
            covers(self.known(process), first.dot)
            and self._remembers(process, name, first)
            for process in self._cluster.processes
            if process.node.members.is_replica
        )

    def check_nothing_deleted(self, name: str) -> None:
        """
        Check that a simulated DELETE that got 404 had not deleted the key in an earlier
        attempt; a retry must get the first result while the replicas remember it.

        :param name: the request's idempotency id.
        """
        first = self._first.get(name)
        if first is None:
            return
        # A second copy of the message may have found a value that came later.
        packed = msgspec.msgpack.encode(name)
        doubled = any(packed in message for message in self._cluster.network.doubled)
        assert not self._judges(not doubled and self._all_remember(name, first)), (
            f"{name} is answered with 404, and has deleted something: {first.dot}"
        )
