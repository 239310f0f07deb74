"""
Frees the space of deleted keys, without bringing a deleted value back.

A delete leaves a tombstone, which must stay until every member has it.  Such a write is
called stable.  But simply dropping a stable tombstone is wrong::

    B    PUT k old    at time 1
    A    DELETE k     at time 2, without knowing of the PUT
    both nodes keep both as siblings; the later delete wins, so k is gone
    a node drops the tombstone, and k shows "old" again

Dropping the siblings with it is not enough either.  Nodes compact at different times,
so a late write could lose against the tombstone at one node and find none at another.

So a delete is removed in two phases.  When all siblings of the key are stable, one
replica, that with the lowest name, replaces them by a seal.  A seal is a tombstone that
is replicated like any write, but wins against no concurrent write.  So dropping it
changes no outcome, and each node does that once the seal is stable.  In the end,
neither A nor B stores anything of ``k``.

Expired values are sealed, too, once the clocks of all members have passed their time.
A stable version also loses its past, the vector of the writes that it depends on.  And
the actors (writer identities) of ended processes are retired, to keep vectors short.

A member that is away blocks all this, on purpose: it must still learn what was deleted.
``blocked_by`` names it, and ``absence.py`` has what can go on without it.

``Node.beat`` calls ``beat``, which decides what may be removed, and starts a pass over
the store (``store_pass.py``) at most every two seconds.

The case is ``test_h04_a_beaten_value_does_not_rise_again`` in
``protocol/test_compaction.py``.  All cases:
``docs/internals/protocol/compaction.md``.

Rules: R9, delete; R12, stable; R20, retired actors; R27, expiry; R28, lost writes;
R34, garbage collection in CRDTs.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache, partial

from attrs import define
from twisted.internet.defer import ensureDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    COUNTER_MAX,
    EMPTY,
    Actor,
    Name,
    VersionVector,
    actor_name,
    all_actors,
    join,
    leq,
    meet,
)
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.core.gc.compaction import stable
from twisted_kvs.core.gc.retired_actors import may_retire
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.names import name_order
from twisted_kvs.core.replica.crdt_editor import Forgettable, process_of, writer_of
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.metrics import Metric, counter, gauge
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import START, Expiry
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .absence import Absence, AbsenceCompaction
from .clear_sweeper import ClearSweeper
from .row_sweeper import RowSweeper
from .store_pass import CompactionGoal, CompactionPasses, Interrupted

USEFUL_SHARE = 10
"""A pass is wasted if it changes fewer than one in this many of the keys it reads."""
FUTILE_BACKOFF = 9
"""Backoff after a wasted pass, as a multiple of its duration."""


@define(eq=False, repr=False, slots=False)
class Compactor:
    """Compacts the store of one node, and finds out what blocks compaction."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage
    _standing: OwnStanding
    _messenger: Messenger
    absences: AbsenceCompaction
    _passes: CompactionPasses

    def __attrs_post_init__(self) -> None:
        self._next_pass_at = self._next_retiring_at = self._backoff_ends = 0.0
        self._backoff_seals = 0
        """The backoff ends early when this many seals of other nodes have arrived."""
        self._running = False
        self.rows = RowSweeper(
            self._runtime,
            self._replica,
            self._committer,
            self._storage,
            lambda: self._passes.may_run and self._writes_seals(),
        )
        self.clears = ClearSweeper(
            self._runtime,
            self._replica,
            self._committer,
            lambda: self.stable,
            self._writes_seals,
            self._kept_from_us,
        )
        self.keep_pace = self._passes.keep_pace
        self._unreported: dict[Name, tuple[VersionVector, float]] = {}
        """For each member that is behind: an earlier version vector of this node, which
        the member has not reported yet, and the time when it was noted."""
        self._blocking_logged: set[Name] = set()
        self._missing: dict[Actor, tuple[int, float]] = {}
        """For each actor with missing writes: up to which counter, and since when."""
        self._missing_logged: set[Actor] = set()
        self.passes = 0
        self.doubted = 0
        """How many CRDT versions may have had increments or members ignored in a merge,
        because they were older than the history that their keys still had."""

    @property
    def compacted(self) -> int:
        """How many pasts were dropped, plus how many seals were written or dropped."""
        return self._passes.compacted

    @property
    def seals(self) -> int:
        return self._passes.seals

    @property
    def stable(self) -> VersionVector:
        """
        The writes that every member has reported; compaction changes only these.
        """
        return self._stable_without(frozenset())

    def _stable_without(self, absent: frozenset[Name]) -> VersionVector:
        members, state_of = self._members, self._replica_set.of
        if (vv := self._replica.held_back) is None:
            vv = self._replica.durable.vv
        peers = [state_of(peer) for peer in sorted(members.peers - absent)]
        # Find the oldest report: a member may have fetched a removed node's writes
        # after its last report.
        reported_at = min((peer.reported_at for peer in peers), default=None)
        # Nothing is stable until all members have reported again, even if the removed
        # node knows of its removal: with an old disk it would write again.
        if members.leaving(reported_at):
            return EMPTY
        return stable(vv, [peer.report for peer in peers])

    def blocked_by(self) -> dict[Name, float]:
        """
        Return the members that block compaction, and for how many seconds.

        Such a member has not reported writes that have been durable here for that long.
        """
        now = self._runtime.now()
        return {
            name: now - since
            for name, (_, since) in sorted(self._unreported.items())
            if now - since >= self._runtime.settings.blocked_after_s
        }

    def missing(self) -> dict[Actor, int]:
        """
        Return writes that this node has not received although later writes name them.

        The node that made them is partitioned or has lost its disk.  Until they arrive,
        or are given up, no node compacts what was written after them.

        :returns: for each actor the counter up to which writes are missing.
        """
        return self._missing_for(self._runtime.settings.blocked_after_s)

    def _missing_for(self, seconds: float) -> dict[Actor, int]:
        now = self._runtime.now()
        return {
            actor: counter
            for actor, (counter, since) in sorted(self._missing.items())
            if now - since >= seconds
        }

    def committed(self, commit: Commit) -> None:
        """Note the changes of a durable commit."""
        self.rows.committed(commit)
        self.clears.committed()
        self.absences.committed(commit)
        self._passes.committed(commit)

    def beat(self) -> None:
        """
        Start a compaction pass if one is due and useful; call in every round of gossip.
        """
        self.clears.start()
        if not self._runtime.settings.compacts:
            return
        self._note_blocking_members()
        self._note_missing_writes()
        self._messenger.share_generation()
        self._update_editor()
        self.absences.note_dead(dead := self._members.peers - self._members.alive())
        now = self._runtime.now()
        if self._running or self._passes.stopped or now < self._next_pass_at:
            return
        self._next_pass_at = now + self._runtime.settings.compact_interval_s
        if not self._passes.may_run:
            return
        is_sealer, passed_us, absence = self._writes_seals(), self.passed_us(), None
        self.absences.prepare()
        if not dead.isdisjoint(self.blocked_by()):
            absence = Absence(dead, self._stable_without(dead), self.passed_us(dead))
        if self._passes.received_seals > self._backoff_seals:
            self._backoff_ends = 0.0
        # No backoff is needed while a member is absent: the stable vector stands still,
        # so no key is read again.
        if absence is None and now < self._backoff_ends:
            return
        expired = self._storage.expiring(Expiry(passed_us + 1, START), versions_max=1)
        due = expired[0][0] if expired and is_sealer else None
        goal = CompactionGoal(
            self._replica.antichains.clears.held_back(self.stable),
            is_sealer,
            due,
            absence,
            keeps_removals=self._kept_from_us() < COUNTER_MAX,
            avoids_rewrites=self._storage.avoids_rewrites,
        )
        if is_sealer:
            # Retire also under constant writes: each restart leaves an actor behind.
            self._retire(goal.stable)
            self.rows.start(goal.stable, absence)
        if goal == self._passes.last_goal:
            return
        self._running = True
        ensureDeferred(self._pass(goal, passed_us)).addBoth(self._ended)

    def _update_editor(self) -> None:
        """
        Tell the CRDT editor which metadata it may garbage-collect, and log the CRDT
        versions whose changes a merge may have ignored.
        """
        editor, stable_vv = self._replica.editor, self.stable
        ended = lru_cache(maxsize=1)(partial(self._ended_writers, stable_vv))
        kept_from_us = self._kept_from_us()
        passed_us, kept = self.passed_us(), self._runtime.settings.writers_kept
        editor.learn(Forgettable(stable_vv, passed_us, kept_from_us, ended, kept))
        if dots := editor.take_doubted():
            self.doubted += len(dots)
            self._log.warn(
                "increments or members in {count} versions may have been ignored, the "
                "first one {actor}:{counter}: they are older than the history that "
                "their keys still have; a node has returned after a long removal, "
                "with an old disk, or with a clock that was set back",
                count=len(dots),
                actor=dots[0][0],
                counter=dots[0][1],
            )

    def _kept_from_us(self) -> int:
        """
        Return the time since which removals in CRDTs are kept, because a removed node
        may still return; ``COUNTER_MAX`` if no such node exists.
        """
        if not (self._members.unaware() or self._lacks_last_writes()):
            return COUNTER_MAX
        return self.passed_us() - int(self._runtime.settings.removed_dial_s * 1e6)

    def _lacks_last_writes(self) -> bool:
        """
        Whether a node removed in the last day has writes that this replica lacks; CRDTs
        then keep the history needed to merge those writes.
        """
        members, replica = self._members, self._replica
        since = self._runtime.now() - self._runtime.settings.removed_dial_s
        return replica.holds_all and any(
            not leq(self._replica_set.of(name).vv, replica.durable.vv)
            for name in members.removed_since(since)
        )

    def _ended_writers(self, stable_vv: VersionVector) -> set[bytes]:
        """
        Return the processes that have ended, and whose writes every member has
        confirmed.  Each is given as the prefix of its writer ids in CRDTs.
        """
        applied = self._replica.applied
        final_vv = meet(applied.retired.entries(applied.retired.head), stable_vv)
        ended = [actor for actor in final_vv if not self._may_run(actor)]
        writing = [a for a, n in applied.vv.items() if final_vv.get(a, 0) < n]
        return _processes(ended) - _processes(writing)

    def _may_run(self, actor: Actor) -> bool:
        """Whether a retired actor may still write; a removed node's actor can."""
        name, members = actor_name(actor), self._members
        if name == members.me:
            return actor in all_actors(self._replica.actor)
        if name not in members.peers and name not in members.unaware():
            return False
        current_actor = self._replica_set.of(name).actor
        return current_actor is None or actor in all_actors(current_actor)

    def _retire(self, stable_vv: VersionVector) -> None:
        """
        Retire the actors of processes that have ended, so that messages need not list
        them.

        Only the node that writes seals does this; a second node would do no harm.
        Actors are collected for ``retire_interval_s``, because each set of retired
        actors (a generation) is stored forever.
        """
        replica, now = self._replica, self._runtime.now()
        peers = [self._replica_set.of(peer) for peer in sorted(self._members.peers)]
        actors = [replica.actor, *(peer.actor for peer in peers if peer.actor)]
        if now < self._next_retiring_at or len(actors) <= len(peers):
            return
        applied, durable = replica.applied, replica.durable
        writing = {one for actor in actors for one in all_actors(actor)}
        ended_actors = may_retire(
            durable.vv, clock=applied.clock, stable=stable_vv, writing=writing
        )
        retired = applied.retired.retire(ended_actors)
        if retired is not applied.retired:
            self._next_retiring_at = now + self._runtime.settings.retire_interval_s
            replica.retire(retired)
            self._committer.kick()

    def _writes_seals(self) -> bool:
        """
        Whether this node writes the seals: the replica with the lowest name does, once
        it has caught up.
        """
        members = self._members
        return (
            self._standing.level is Standing.SERVING
            and self._replica.may_seal
            and min(members.replicas(), key=name_order, default=None) == members.me
        )

    def passed_us(self, absent: frozenset[Name] = frozenset()) -> int:
        """
        Return a time that the wall clocks of all members but ``absent`` have passed.
        """
        clocks_us = [
            self._replica_set.of(peer).wall_us
            for peer in sorted(self._members.peers - absent)
        ]
        clock = self._runtime.wall_clock
        return min([clock.own_us(), clock.now_us(), *clocks_us])

    async def _pass(self, goal: CompactionGoal, passed_us: int) -> None:
        runtime, passes = self._runtime, self._passes
        self.passes += 1
        examined, compacted = passes.examined, passes.compacted
        received = passes.received_seals
        view, kept_us = self._members.view, self._kept_from_us()

        def valid() -> bool:
            # The pass must end if a member is new or back, or the disk has become full:
            # the goal and the times do not account for that.
            return (
                self._members.view == view
                and self._kept_from_us() >= kept_us
                and (goal.avoids_rewrites or not self._storage.avoids_rewrites)
                and not (goal.absence and goal.absence.members & self._members.alive())
            )

        await passes.run(goal, passed_us=passed_us, kept_from_us=kept_us, valid=valid)
        if goal.avoids_rewrites:
            return  # The disk is full: a backoff would delay the deletes that free it.
        if (passes.compacted - compacted) * USEFUL_SHARE < passes.examined - examined:
            # Back off: most keys cannot be compacted yet, so reading them again is
            # useless.
            self._backoff_ends = runtime.now() + FUTILE_BACKOFF * passes.took_s
            seal_count = (passes.examined - examined) // USEFUL_SHARE
            self._backoff_seals = received + seal_count

    def _ended(self, result: Failure | None) -> None:
        self._running = False
        if isinstance(result, Failure) and result.check(DiskFull, Interrupted) is None:
            self._log.failure(
                "internal error in compaction; retrying with the next pass",
                failure=result,
            )

    def _note_blocking_members(self) -> None:
        peers, now = self._members.peers, self._runtime.now()
        own_vv = self._replica.durable.vv
        for name in [n for n in self._unreported if n not in peers]:
            del self._unreported[name]
        for name in sorted(peers):
            report = self._replica_set.of(name).report
            entry = self._unreported.get(name)
            if leq(own_vv, report or EMPTY):
                self._unreported.pop(name, None)
            elif entry is None or leq(entry[0], report or EMPTY):
                self._unreported[name] = own_vv, now
        self._log_blocking_members()

    def _note_missing_writes(self) -> None:
        replica, now = self._replica, self._runtime.now()
        vv, clock = replica.durable.vv, replica.durable.clock
        # Look for missing writes only on a replica: a proxy has always heard of more
        # writes than it stores.
        lags = replica.holds_all and not leq(clock, vv)
        missing = {a for a, n in clock.items() if vv.get(a, 0) < n} if lags else set()
        for actor in self._missing.keys() - missing:
            del self._missing[actor]
        for actor in sorted(missing):
            entry = self._missing.get(actor)
            if entry is None or vv.get(actor, 0) >= entry[0]:
                self._missing[actor] = clock[actor], now
        overdue = self._missing_for(self._runtime.settings.blocked_warning_s)
        # Leave out the writes that a live member has: a large batch may take that long
        # to arrive.
        had = join(*[self._replica_set.of(name).vv for name in self._members.alive()])
        overdue = {actor: n for actor, n in overdue.items() if had.get(actor, 0) < n}
        for actor in sorted(overdue.keys() - self._missing_logged):
            self._log.warn(
                "compaction has been blocked for {seconds:.0f} s: writes of {actor} up "
                "to {counter} are missing on every reachable member; start the members "
                "that are down; if the disk of one is lost, start it with an empty "
                "one or remove it, which gives up the writes that only it had",
                actor=actor,
                counter=overdue[actor],
                seconds=now - self._missing[actor][1],
            )
        for actor in sorted(self._missing_logged - overdue.keys()):
            self._log.info(
                "writes of {actor} no longer block compaction",
                actor=actor,
            )
        self._missing_logged = set(overdue)

    def _log_blocking_members(self) -> None:
        now, limit = self._runtime.now(), self._runtime.settings.blocked_warning_s
        overdue = {
            n for n, (_, since) in self._unreported.items() if now - since >= limit
        }
        for name in sorted(overdue - self._blocking_logged):
            self._log.warn(
                "{peer} has blocked compaction for {seconds:.0f} s: it has not "
                "confirmed the writes of that time; deleted keys keep using space "
                "until it does; if it is gone for good, remove it from the view",
                peer=name,
                seconds=now - self._unreported[name][1],
            )
        for name in sorted(self._blocking_logged - overdue):
            self._log.info("{peer} no longer blocks compaction", peer=name)
        self._blocking_logged = overdue

    def stop(self) -> None:
        self._passes.stop()
        self.clears.stop()

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_compacted_keys",
            "Keys that compaction has changed: it dropped metadata, or worked on a "
            "deletion.",
            self.compacted,
        )
        yield counter(
            "kvs_seals",
            "Deletions that this node has prepared for removal from all replicas.",
            self.seals,
        )
        yield counter(
            "kvs_doubted_merges",
            "Versions of counters and collections of which increments or members may "
            "have been ignored; see the log.",
            self.doubted,
        )
        yield gauge(
            "kvs_missing_writers",
            "Writers with missing writes that later writes depend on; blocks "
            "compaction; see the log.",
            len(self.missing()),
        )


def _processes(actors: list[Actor]) -> set[bytes]:
    return {process_of(writer_of(actor)) for actor in actors}
