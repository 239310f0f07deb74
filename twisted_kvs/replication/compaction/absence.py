"""
Keeps a queue or a cache from filling the disk while a member is away.

Ordinary compaction waits until every member has confirmed a delete, so one absent
member stops it.  Take a list ``jobs`` of 20 elements, while node 2 is cut off::

    200 times    RPUSH jobs job; LPOP jobs

The list stays short, but the pops leave tombstones for its rows (the internal keys with
its elements), for as long as node 2 is away.

Compacting as if node 2 were no member is not safe.  It may have written a key
meanwhile, and an ordinary tombstone must still be there to win against that write.  So
this module removes only what no merge can need:

* Seals that the present members have.  A seal is a tombstone that replaces older
  versions, but wins against no concurrent write.  Pops write seals.  On its return,
  node 2 gets a full join, a list of all versions that still exist, and removes the jobs
  that were popped.  That is costly, so seals stay until tombstones take more than
  ``tombstone_bytes_min`` (1 MiB), or a quarter of the cap for eviction if that is less.
* The bytes of expired plain values, if they have at least ``FREED_BYTES_MIN``.
* The tombstones of evicted plain values, once they exceed their budget.  A Bloom filter
  of their keys replaces them, and a record (the bypass) names the absent members.  When
  such a member returns, its writes of these keys are dropped.

``Compactor`` finds that a dead member blocks compaction, and describes that as an
``Absence``.  ``CompactionPasses`` then calls ``slices`` at the end of each pass.

The case is ``test_queue_leaves_nothing`` in ``protocol/test_absences.py``.  With
its limit of 2,000 bytes, fewer than 25 internal keys remain.  All cases:
``docs/internals/protocol/eviction.md``.

Rules: R6, knowledge, applied and durable; R9, delete; R12, stable; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from attrs import define
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import EMPTY, Name, VersionVector, actor_name, join, leq
from twisted_kvs.core.freed import FREED_BYTES_MIN
from twisted_kvs.core.gc.key_filter import add_key
from twisted_kvs.core.gc.usage import usage_of
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.messages.peer import DroppedEvictions
from twisted_kvs.core.replica.operations.eviction import (
    free_expired,
    is_evicting,
    seal,
    winning_eviction,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import (
    SEAL_TS,
    Outline,
    Version,
    has_eviction,
    is_freed_early,
)
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import END, Expiry, VersionSummary, versions_between
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

EVICTIONS_SHARE, FILTER_SHARE = 4, 64
"""The tombstones of evictions may take the cap divided by ``EVICTIONS_SHARE``.  The
Bloom filter takes the cap divided by ``FILTER_SHARE``."""
FILTER_BYTES_MIN, FILTER_BYTES_MAX = 4096, 16 * 2**20
"""Limits for the Bloom filter.  At one byte per key it has 2 % of false positives."""


class Absence(NamedTuple):
    """The members that are away, and which writes the present members have reported."""

    members: frozenset[Name]
    stable: VersionVector
    """The writes that all present members have reported."""
    passed_us: int
    """A time that the clocks of the present members have passed."""


@define(eq=False, repr=False, slots=False)
class AbsenceCompaction:
    """Removes the data that is not needed to merge the versions of absent members."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage

    def __attrs_post_init__(self) -> None:
        settings = self._runtime.settings
        self._cap = (settings.data_bytes_max or 0) if settings.evicts else 0
        self.freed_early = 0
        """How many keys had their value freed as expired, although this node would
        still have shown it."""
        self._dead: frozenset[Name] = frozenset()
        self._bypassed_at: dict[Name, float] = {}
        """For each member: when this process last dropped tombstones of evictions
        without waiting for it."""
        self._reset()

    def _reset(self) -> None:
        self._actor = self._replica.actor
        self._freed_until = Expiry(EMPTIED, END)
        self._scanned: VersionVector = EMPTY
        self._sealed_until: VersionVector = EMPTY
        self._filter: bytearray | None = None
        self._peer_sealed = False
        """Whether another replica has sealed tombstones of evictions."""
        self._evicted_bytes = self._evicted_us = 0
        """The size of the tombstones of evictions between ``_sealed_until`` and
        ``_scanned``, and their latest timestamp."""

    def note_dead(self, dead: frozenset[Name]) -> None:
        """Note the members that are believed dead; call it in every round of gossip."""
        self._dead = dead

    def prepare(self) -> None:
        """Start the scans anew if no member is dead, or their work may be undone."""
        # Start over under a new actor: earlier slices may have been rolled back.
        if not self._dead or self._actor != self._replica.actor:
            self._reset()

    def slices(self, absence: Absence, *, is_sealer: bool) -> Iterator[int]:
        """
        Do the work of one pass in slices; yield how many versions each has read.

        :param is_sealer: whether this node is the one that writes seals.
        """
        if is_sealer:
            yield from self._free_expired(absence)
        settings, storage = self._runtime.settings, self._storage
        budget = self._cap // EVICTIONS_SHARE or settings.tombstone_bytes_min
        # Keep the seals while they are few: once one is dropped, the absent members
        # need a full join to return.
        are_many = storage.usage.tombstones > min(budget, settings.tombstone_bytes_min)
        scan_to = absence.stable if are_many else EMPTY
        for upto, summaries in versions_between(
            storage.by_counter, self._scanned, scan_to
        ):
            self._drop_seals(summaries, absence.stable)
            if self._cap:
                self._remember(evictions := self._evictions(summaries, absence.stable))
                self._evicted_bytes += usage_of(evictions).tombstones
            self._scanned = join(self._scanned, upto)
            yield len(summaries)
        is_over_budget = min(self._evicted_bytes, storage.usage.tombstones) > budget
        peers = map(self._replica_set.of, self._members.peers - absence.members)
        if is_sealer and is_over_budget:
            self._store_bypass(absence, budget)
            for _, summaries in versions_between(
                storage.by_counter, self._sealed_until, self._scanned
            ):
                evictions = self._evictions(summaries, self._scanned)
                seal(self._replica, [one.key for one in evictions])
                yield len(summaries)
            self._sealed_until, self._evicted_bytes = self._scanned, 0
        elif self._peer_sealed and not is_sealer and any(one.bypass for one in peers):
            # Store the record here, too: a returning member may meet this replica
            # first.
            self._store_bypass(absence, budget)

    def committed(self, commit: Commit) -> None:
        """Note the changes of a durable commit."""
        if not commit.lone or has_eviction(commit.insert):
            self._count_freed_early(commit)
        if self._dead:
            self._rewind(commit)
        # If another replica has sealed the tombstones of evictions, remember their
        # keys.
        if self._dead and self._cap and (removed := commit.removed):
            sealed_keys = {one.key for one in commit.insert if one.is_seal}
            load = self._replica.antichains.values.load
            evictions = [
                v for v in removed if v.key in sealed_keys and is_evicting(v, load)
            ]
            self._remember(evictions)
            self._peer_sealed |= bool(evictions)

    def _count_freed_early(self, commit: Commit) -> None:
        antichains = self._replica.antichains
        keys = {
            one.key: None for one in commit.insert if one.is_freed or merges(one.value)
        }
        for key in keys:
            if has_eviction(siblings := antichains.durable(key)):
                whole = antichains.values.whole(siblings)
                self.freed_early += is_freed_early(whole, self._runtime.wall_us())

    def _rewind(self, commit: Commit) -> None:
        """Move the expiry scan back to values that arrive after they have expired."""
        if commit.validate is not None:
            self._freed_until = Expiry(EMPTIED, END)
        for one in commit.insert:
            is_late = EMPTIED < one.expires <= self._freed_until.expires
            if is_late and len(one.value or b"") >= FREED_BYTES_MIN:
                self._freed_until = Expiry(one.expires - 1, END)

    def _free_expired(self, absence: Absence) -> Iterator[int]:
        replica, storage = self._replica, self._storage
        passed_us = int(min(absence.passed_us, *map(self._clock_us, absence.members)))
        while replica.may_seal and (
            due := [
                v
                for v in storage.by_expiry(self._freed_until)
                if v.expires <= passed_us
            ]
        ):
            self._freed_until = Expiry(due[-1].expires, due[-1].cursor)
            large = {one.key: None for one in due if one.length >= FREED_BYTES_MIN}
            self.free(list(large), passed_us)
            yield len(due)

    def _clock_us(self, name: Name) -> float:
        """Estimate a member's wall clock from its last message; infinite if unknown."""
        silent_s = self._runtime.now() - self._members.peer(name).heard_at
        return (self._replica_set.of(name).wall_us or inf) + silent_s * 1e6

    def free(self, keys: list[str], passed_us: int) -> list[Version]:
        """Free the space of the expired values among ``keys``; return the writes."""
        # Skip majority keys: a clock that is ahead would remove them without a vote.
        rule_of = self._runtime.key_rules.of
        keys = [key for key in keys if not rule_of(key).needs_majority]
        writes = free_expired(self._replica, keys, passed_us)
        self._committer.expect(writes)
        return writes

    def _drop_seals(
        self, summaries: list[VersionSummary], stable: VersionVector
    ) -> None:
        keys = {one.key: None for one in summaries if one.ts == SEAL_TS}
        self._replica.drop_seals(list(keys), stable)

    def _evictions(
        self, summaries: list[VersionSummary], upto: VersionVector
    ) -> list[Outline]:
        """
        Return the winning tombstone of each evicted key among ``summaries``, if
        ``upto`` covers all versions of that key and the writes that they depend on.
        """
        antichains = self._replica.antichains
        keys = {
            one.key: None
            for one in summaries
            if one.ts != SEAL_TS and not is_internal(one.key) and not one.length
        }
        antichains.prepare(keys)
        return [
            winner
            for siblings in map(antichains.applied, keys)
            if (winner := winning_eviction(siblings, antichains.values.load))
            if all(leq(one.upto, upto) for one in siblings)
        ]

    def _remember(self, evictions: list[Outline]) -> None:
        """Add the keys of evictions to the filter in memory."""
        if evictions and self._filter is None:
            size = max(
                min(self._cap // FILTER_SHARE, FILTER_BYTES_MAX), FILTER_BYTES_MIN
            )
            self._filter = bytearray(self._replica.forgotten or size)
        for one in evictions:
            # The eviction of a CRDT wins against no write, and needs no entry.
            if one.evicted and self._filter is not None:
                add_key(self._filter, one.key)
                self._evicted_us = max(self._evicted_us, one.ts)

    def _store_bypass(self, absence: Absence, budget: int) -> None:
        """Store the filter and the absent members, before the tombstones are sealed."""
        replica = self._replica
        last = replica.bypass or DroppedEvictions(members=[], had={}, until_us=0)
        new = sorted(absence.members.difference(last.members))
        for name in new:
            self._log.warn(
                "the tombstones of evictions take more than {budget} bytes, so they no "
                "longer wait for {peer}; when it returns, its writes of the evicted "
                "keys are dropped",
                budget=budget,
                peer=name,
            )
        had = {a: n for a, n in replica.durable.vv.items() if actor_name(a) in new}
        until_us = max(last.until_us, self._evicted_us)
        replica.set_bypass(
            DroppedEvictions(
                members=last.members + new, had=last.had | had, until_us=until_us
            ),
            bytes(self._filter or b""),
        )
        self._bypassed_at |= dict.fromkeys(absence.members, self._runtime.now())
        self._peer_sealed = False

    def still_absent(self, bypass: DroppedEvictions) -> DroppedEvictions | None:
        """
        Return the record without the members that have reported since they were
        bypassed: this node has all writes that those members made meanwhile.  Return
        None if no member is left.
        """
        names = [
            name
            for name in bypass.members
            if name in self._members.peers
            if self._replica_set.of(name).reported_at
            <= self._bypassed_at.get(name, -inf)
        ]
        had = {a: n for a, n in bypass.had.items() if actor_name(a) in names}
        remaining = DroppedEvictions(members=names, had=had, until_us=bypass.until_us)
        return remaining if names else None
