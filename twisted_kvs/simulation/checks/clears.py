"""
Checks that a flush acts like a DEL of each key of its range, at one instant.

A flush writes a clear, one version for the whole range.  ``model/oracle.py`` derives
a tombstone for each key from it, so that all other checkers judge a flush like those
deletes.  This module adds the following:

* A clear deletes all that its node had, and no write that it could not know.  It has
  the node's wall clock as its timestamp, unless its request was sent again.
* A flush leaves no key that its own request has not written afterwards.
* Each state of each replica shows what the oracle says, for all keys at once.
* A value that has lost against a flush stays hidden when the clear is settled.
* A healed cluster drops every clear, and stores nothing that a clear has removed.

Rule: R65, clears.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import define

from twisted_kvs.commands.table import FLUSH
from twisted_kvs.core.causality import VersionVector, leq
from twisted_kvs.core.gc.clears import Clear, prefix_of
from twisted_kvs.core.keys.databases import is_encoded
from twisted_kvs.core.keys.rows import is_clear, is_internal
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.node import Node
from twisted_kvs.requests.accepted import Accepted
from twisted_kvs.simulation.model.oracle import Flush, Write, after, covered, joined
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.values import applied_values, durable_values

from .applied_batch import AppliedBatch
from .crdts import KEYS, CrdtChecks
from .facts import Facts
from .stability import StabilityChecks

DROPPED_S = 40.0
"""The time in which a healed cluster drops a clear.  That takes two rounds of reports,
which may first wait for removed members and for lost writes."""


def is_flush(name: bytes) -> bool:
    """Return whether the command of a step is FLUSHDB or FLUSHALL."""
    return name.decode().lower() == FLUSH.name


@define(eq=False, repr=False, slots=False)
class ClearChecks:
    """Tells the oracle of each clear, and checks what replicas show beside it."""

    _facts: Facts
    _crdts: CrdtChecks
    _stability: StabilityChecks

    def __attrs_post_init__(self) -> None:
        self._cluster, self._oracle = self._facts.cluster, self._facts.oracle
        self._verdicts, self._events = self._facts.verdicts, self._facts.events
        self._oracle.is_protected = self._is_protected
        self._flushed_at: list[float] = []
        self._uncommitted: list[tuple[Process, Write, str]] = []
        """The spared keys that flushes have deleted, until reads show that."""

    def count(self, *, since: float) -> int:
        """Return how often nodes have flushed the keys of the clients since a time."""
        return sum(at >= since for at in self._flushed_at)

    def on_version(self, version: Version) -> None:
        """Record a new clear, which the oracle already has as a write."""
        oracle, clear = self._oracle, Clear.of(version)
        write = oracle.writes[version.dot]
        if clear.is_settled:
            self._events["clear settled"] += 1
            for flush in oracle.flushes.values():
                if flush.clear.key == write.key and after(write, flush.clear):
                    flush.settled_by.append(write)
            return
        flush = Flush(write, clear.range.__contains__, dict(clear.seen))
        for tombstone in oracle.add_flush(flush):
            assert not is_internal(tombstone.key), f"{write} deletes {tombstone.key!r}"
            self._stability.on_version(tombstone)
            self._facts.removed_at[tombstone.key] = self._facts.timeline.now
        if not clear.range.prefix:
            self._events["flushed"] += 1
            self._events["deleted"] += 1
            self._flushed_at.append(self._facts.timeline.now)

    def _is_protected(self, key: str) -> bool:
        processes = self._cluster.processes
        return any(one.node.runtime.key_rules.is_spared(key) for one in processes)

    def on_flush(self, applied: AppliedBatch, key: str, accepted: Accepted) -> None:
        """Check the clear that a request has just written under a key."""
        oracle = self._oracle
        write = oracle.by_key[key][-1]
        flush = oracle.flushes[write.dot]
        had = [
            one
            for one in oracle.writes.values()
            if covered(one, applied.vv) and not covered(write, one.past)
            if one is not write and flush.has_key(one.key)
        ]
        is_repeated = accepted.request.options.attempt.repeat is not None
        self._verdicts.count("clears")
        with checking("clears"):
            assert not covered(write, flush.seen), f"{write} deletes its own batch"
            state = applied.process.node.replica.applied
            known = state.clock, state.vv, state.expand(accepted.request.payload).vector
            assert leq(flush.seen, joined(*known)), f"{write} deletes {flush.seen}"
            if not is_repeated:
                left = [one for one in had if not covered(one, flush.seen)]
                assert not left, f"{write} leaves {left}, which its node had"
                assert write.ts == applied.ts, f"{write} was made at {applied.ts}"
            if not (is_repeated or prefix_of(key)):
                self._check_nothing_left(applied, accepted)
        # The flush has deleted the spared keys one by one.
        for name in applied.before:
            if not (flush.has_key(name) or is_internal(name)):
                self._facts.removed_at[name] = self._facts.timeline.now
                self._uncommitted.append((applied.process, write, name))
        for name in KEYS:
            if name in oracle.by_key and flush.has_key(name):
                with checking("merging"):
                    self._crdts.on_flush(
                        applied, oracle.write_of(flush.tombstone(name))
                    )

    def _check_nothing_left(self, applied: AppliedBatch, accepted: Accepted) -> None:
        """Check that database 0 has only the keys which later commands name."""
        if applied.long_versions:
            return  # Its node shows concurrent writes, too.
        later: set[bytes] = set()
        for step in accepted.request.options.steps:
            for name, words, _ in step.commands:
                later = set() if is_flush(name) else later.union(words)
        process = applied.process
        owned = process.node.runtime.key_rules.owned
        for key in self._keys_of(process):
            if is_encoded(key) or key in owned:
                continue
            shown = visible(applied_values(process.node)(key), wall_us=applied.wall_us)
            assert not shown or key.encode() in later, f"a flush has left {shown}"

    def _keys_of(self, process: Process) -> list[str]:
        keys = [key for key in self._oracle.by_key if not is_internal(key)]
        return [key for key in keys if key not in process.foreign]

    def on_time_step(self, changed: Sequence[Process]) -> None:
        """Check the plain values of the replicas that have changed."""
        for _, _, name in self._uncommitted:
            self._facts.removed_at[name] = self._facts.timeline.now
        self._uncommitted = [
            (process, write, name)
            for process, write, name in self._uncommitted
            if process in self._cluster.processes
            if covered(write, process.node.replica.applied.vv)
            if not covered(write, process.node.replica.durable.vv)
        ]
        for process in changed if self._oracle.flushes else ():
            node = process.node
            keys = set(self._keys_of(process)) - self._oracle.crdt_keys
            with checking("clears"):
                for key in sorted(keys):
                    self._check(key, node.replica.applied.vv, applied_values(node))
                    self._check(key, node.replica.durable.vv, durable_values(node))

    def _check(
        self, key: str, vv: VersionVector, read: Callable[[str], Antichain]
    ) -> None:
        oracle, shown = self._oracle, visible(read(key))
        writes = oracle.by_key[key]
        if not any(one.flush and covered(one, vv) for one in writes):
            return
        winner = oracle.winner(key, vv)
        assert (shown and shown.dot) == (winner and winner.dot), (
            f"a replica with {vv} shows {shown}, not {winner}"
        )
        # ``evictions.py`` judges what returns after an eviction.
        if winner and not any(one.dot in oracle.evictions for one in writes):
            excuse = self._stability.excuse(key, vv)
            if self._verdicts.judges("clears: no return", excuse):
                unsealed = oracle.winner(key, vv, seals=False)
                assert winner is unsealed, f"compaction has brought {winner} back"

    def stored(self, node: Node) -> list[str]:
        """Return the keys of the clears on a node's disk."""
        disk = self._cluster.disks[node.me]
        return [k for k in filter(is_clear, self._oracle.by_key) if disk.versions(k)]

    def await_drop(self) -> None:
        """Check that the replicas of a healed cluster drop all clears."""

        def stored() -> list[tuple[str, str]]:
            nodes = [n for n in self._cluster.nodes.values() if n.members.is_replica]
            return [(node.me, key) for node in nodes for key in self.stored(node)]

        if self._oracle.flushes and stored():
            self._cluster.advance(DROPPED_S, until=lambda: not stored())
            with checking("clears"):
                assert not stored(), f"these clears are not dropped: {stored()}"
