"""
Keeps the data that clients can read below a node's cap: evicts, or refuses writes
(R45).

The node that executes a write evicts for it in the same turn.  It needs no other node
to evict, so a partition changes nothing.  Any other data above the cap, such as the
writes of the other side after a partition, is evicted in the background.

Rules: R42, sequences and rows; R45, eviction; R46, absent members; R47, pages.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from operator import attrgetter

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import EMPTY, Name, leq
from twisted_kvs.core.crdt.contents import content_of, is_paged, kind_of
from twisted_kvs.core.crdt.field_ttls import key_expiry
from twisted_kvs.core.crdt.sequences.consumer_groups import cursors_of
from twisted_kvs.core.crdt.sequences.lanes import lanes_of
from twisted_kvs.core.errors import CapReached, Overloaded, StorageFull
from twisted_kvs.core.messages.peer import Cap
from twisted_kvs.core.queries.linked_keys import LinkedKeys
from twisted_kvs.core.replica.operations.eviction import (
    evict,
    has_deferred_delete,
    is_evicting,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.metrics import Metric, counter, gauge
from twisted_kvs.replication.compaction.backpressure import Backpressure
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.storage.api import END, Expiry, VersionSummary, is_full
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.timer import Timer

from .census import Census
from .holdings import Holdings
from .outdated import OutdatedWrites
from .quotas import Quotas
from .read_sharing import ReadSharing
from .room import Room
from .victims import Victims

SLICE_KEYS, SLICE_BYTES, SLICE_QUERIES = 100, 4 * MIB, 8
"""Limits for one slice of evictions, so that it takes only a few milliseconds."""
TURN_SLICES, TURN_S = 20, 0.05
"""Limits for the slices that follow a batch of writes in its turn."""
HEADROOM_DIVISOR = 100
"""A slice frees more than it must, by up to the cap divided by this number, so that
many writes share its cost."""
OVERSHOOT_DIVISOR = 4
"""The data may exceed the cap by the cap divided by this number while eviction lags
behind writes.  Writes that wait for the disk come on top."""
PENDING_MAX = 2000
"""Eviction in the background pauses while this many keys wait for the disk."""
HIDDEN_AGE_US, BLOCKED_AGE_US = 60_000_000, 1_000_000
"""How long after its expiry a value is moved out of the index that listings read.  The
first delay is so long that compaction usually removes the value before.  The second
applies while compaction is blocked."""
LOG_INTERVAL_S = 60.0
BULK_DELETE_KEYS = 10
"""A request that deletes this many keys is refused while a replica with a full disk is
behind with earlier deletes."""
LOWER_CAP_INTERVAL_S = 15.0
"""How long evictions get to free a full disk before more keys go: compaction and the
vacuum take some seconds."""
ESTIMATE_QUERIES = 50
"""How many queries each round of gossip may spend on adding up the bytes that eviction
could free."""
SMALL_BYTES = 64 * 1024
"""A write up to this size is tried even on a full disk: it may remove elements of a
collection."""
_DISK_FULL = "this node's disk is full, and no other replica has room; delete keys"
_REFUSED = "command not allowed when used memory > 'maxmemory': "
"""The words by which clients of Redis recognize the error."""


@dataclass(eq=False, repr=False)
class Evictor:
    """Enforces ``KVS_DATA_BYTES_MAX`` at one node, and the limit of a full disk."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    storage: SqliteStorage
    standing: OwnStanding
    compactor: Compactor
    backpressure: Backpressure
    messenger: Messenger
    linked_keys: LinkedKeys
    victims: Victims
    read_sharing: ReadSharing

    def __post_init__(self) -> None:
        self._settings = self.runtime.settings
        self._cap = self._settings.data_bytes_max or 0
        self.outdated = OutdatedWrites(
            self.runtime,
            self.replica_set,
            self.replica,
            self.committer,
            self.storage,
            absences=self.compactor.absences,
            messenger=self.messenger,
            evict=lambda keys: self.evict(keys),  # noqa: PLW0108  # the simulator wraps it
            can_evict=lambda: self._can_evict,
        )
        self._census = Census(self.runtime, self.replica, self.storage, self.victims)
        self.room = Room(
            self.runtime,
            self.members,
            self.replica_set,
            self.committer,
            self.storage,
            census=self._census,
            applied_bytes=self._applied_bytes,
            is_exhausted=lambda: self._settings.evicts and self._is_exhausted,
        )
        holdings = Holdings(self.runtime, self.replica, self.storage)
        self.quotas = Quotas(self.runtime, holdings)
        self._evicted_count = 0
        self._unfreed_bytes = 0
        """The bytes of this node's writes for which it has not made room yet.  If they
        grow too many, further writes are refused as overload."""
        self._is_exhausted = not self._settings.evicts
        """Whether the policy finds nothing to evict, so that the cap refuses writes."""
        self._last_useful_scan = 0
        """``Victims.completed_scans`` when a key was last evicted, or none had to be.
        After two more scans, the store is assumed to have no candidate."""
        self._evicting_commit = math.inf
        """The commit after which the store no longer lists the evicted keys, so that
        the scan may restart; infinite if there is no such commit."""
        self._was_over = self._is_stopped = self._has_uncounted_expiries = False
        self._timer = Timer(self.runtime.clock)
        self._may_have_forgotten = self._settings.evicts and bool(
            self.replica.applied.floor
        )
        """Whether compaction may have dropped evictions that an absent member has not
        seen.  A new process assumes so until each member has reported all writes below
        the floor, whose history this node has dropped."""
        self._logged_caps: dict[Name, Cap] = {}
        self._logged_at = self._lowered_at = -math.inf
        self._freeable_bytes: Iterator[int] | None = None
        """The running total of what eviction could free on a full disk."""

    @property
    def evicted(self) -> int:
        """How many keys this node has evicted or found freed early since its start."""
        return self._evicted_count + self.compactor.absences.freed_early

    @property
    def data_bytes(self) -> int:
        """The size of the durable keys and values that clients can read."""
        orphaned = self.compactor.rows.orphaned_bytes
        storage = self.storage
        size = storage.usage.data if storage.count_fault else storage.readable.size
        return max(0, size - orphaned)

    def _applied_bytes(self) -> int:
        growth = self.replica.antichains.growth_bytes(self.runtime.wall_us())
        return self.data_bytes + growth

    @property
    def refuses(self) -> bool:
        """Whether writes that add data are refused."""
        return self.committer.is_low_on_space or bool(
            self._cap and self._is_exhausted and self._excess_bytes(self._cap)
        )

    def refusal(self) -> CapReached | StorageFull | None:
        """Return the error for writes that add data; None if they are allowed."""
        if not self.refuses:
            return None
        if self.committer.is_low_on_space:
            return StorageFull(_DISK_FULL)
        # Sweep before refusing: the rows of a list that was just deleted or evicted may
        # be all that exceeds the cap.
        if self._can_evict:
            self._schedule()
            if self.compactor.rows.sweep_at_cap() or not self.refuses:
                return None
        protected = ["majority keys"] * bool(self._settings.majority_keys)
        protected += ["the keys of links"] * self.linked_keys.any
        spared = f" ({' and '.join(protected)} are never evicted)" if protected else ""
        return CapReached(
            f"{_REFUSED}the data exceeds the cap of {self._cap} bytes, and the policy "
            f"{self._settings.eviction_policy} has no key to evict{spared}; delete "
            "keys, or change KVS_DATA_BYTES_MAX or KVS_EVICTION_POLICY"
        )

    def may_have_evicted(self, siblings: Antichain) -> bool:
        """Whether a key without a value may have one at a node that has renewed it."""
        # An expired value whose bytes were freed counts as evicted, too (R46).
        evictions = [version.evicted or is_evicting(version) for version in siblings]
        evictions += [has_deferred_delete(version.value) for version in siblings]
        return any(evictions) if siblings else self._may_have_forgotten

    def charge(
        self, size: int, writes: Sequence[tuple[str, bytes | None, int]]
    ) -> None:
        """
        Count bytes that this node is about to write; ``keep_pace`` makes room for them.

        :param writes: the keys, each with its new value and expiry.
        :raises Overloaded: if eviction is too far behind the earlier writes, or a
            replica with a full disk is too far behind the earlier deletes.
        :raises StorageFull: if the writes are too large for a full disk.  Their commit
            would fail, and stop all deletes for a second.
        """
        if size > SMALL_BYTES:
            waiting = self.committer.waiting_bytes
            if size + waiting > self.storage.write_bytes_max:
                raise StorageFull(_DISK_FULL)
        is_bulk_delete = len(writes) >= BULK_DELETE_KEYS and writes[0][1] is None
        if is_bulk_delete and self.backpressure.outruns_full_disk():
            raise Overloaded("a replica with a full disk is still deleting; try again")
        lacks_candidates = self._cap and self._is_exhausted and self._settings.evicts
        if lacks_candidates and any(
            expires > EMPTIED and self.victims.allows(key, key_expiry(value, expires))
            for key, value, expires in writes
        ):
            # A key gets a TTL, so a volatile policy has a candidate again.
            self._is_exhausted, self._unfreed_bytes = False, 0
            self._last_useful_scan = self.victims.completed_scans
        if self._is_exhausted or not size:
            return
        overshoot = self._cap // OVERSHOOT_DIVISOR + self._settings.commit_bytes_max
        if (
            self._unfreed_bytes > overshoot
            and self._excess_bytes(self._cap) > overshoot
        ):
            raise Overloaded("writes come faster than this node can evict; try again")
        self._unfreed_bytes += size

    def count_freed_rows(self, writes: Iterable[tuple[str, bytes | None, int]]) -> None:
        """
        Record which rows these writes may free, so that the rows stop counting for the
        cap before the writes are committed.
        """
        for key, _, _ in writes if self._cap else ():
            if any(map(has_rows, self.replica.antichains.outline(key))):
                self.compactor.rows.changed(key)

    def keep_pace(self) -> None:
        """Evict and compact for the writes that this node has just executed."""
        if self._unfreed_bytes and self._may_choose:
            until, excess = self.runtime.now() + TURN_S, self._excess_bytes(self._cap)
            for _ in range(TURN_SLICES):
                excess = self._evict_slice(excess)
                if not self._unfreed_bytes or self.runtime.now() > until:
                    break
            if excess:
                self._schedule()
        self.compactor.keep_pace()

    def beat(self) -> None:
        """Do the periodic work; call it in every round of gossip."""
        self.read_sharing.beat()
        self._log_trouble()
        self.outdated.beat()
        if not self.committer.is_failing:
            age_us = BLOCKED_AGE_US if self.compactor.blocked_by() else HIDDEN_AGE_US
            self.storage.hide_expired(self.runtime.wall_us(), age_us=age_us)
        if self._cap or self.compactor.blocked_by():
            self._count_expired()
        if not self._cap:
            return
        self._fit_cap_to_disk()
        floor, stable = self.replica.applied.floor, self.compactor.stable
        # In a healthy cluster, too, a peer's floor may arrive before the reports.
        is_in_doubt = (
            self._may_have_forgotten or not stable or self.compactor.blocked_by()
        )
        self._may_have_forgotten = bool(
            self._settings.evicts and is_in_doubt and not leq(floor, stable)
        )
        self.victims.refresh()
        is_over = self._excess_bytes(self._cap) > 0
        # Wait for a second round: the writer's evictions, or a peer's reads, may be on
        # their way.
        if (is_over and self._was_over) or self._unfreed_bytes:
            self._schedule()
        self._was_over = is_over
        self._is_exhausted &= is_over or not self._settings.evicts

    def _fit_cap_to_disk(self) -> None:
        """Lower the cap of a cache while the disks of all its replicas are full."""
        replica_set, members, now = self.replica_set, self.members, self.runtime.now()
        # One full disk is not enough: what one replica evicts is gone at all replicas.
        if not (
            self.committer.is_low_on_space
            and self._settings.evicts
            and self.standing.serves
            # Keep the cap in a minority: the other side of a partition may have room.
            and 2 * len(members.replicas()) >= len(members.first)
            and all(
                replica_set.of(name).is_low_on_space
                for name in members.replicas()
                if name != members.me
            )
        ):
            self._cap, self._freeable_bytes = self._settings.data_bytes_max or 0, None
        elif now - self._lowered_at >= LOWER_CAP_INTERVAL_S and self._can_free_enough():
            fitting = self.data_bytes - self.storage.missing_bytes
            self._cap, self._lowered_at = max(1, min(self._cap, fitting)), now
            self._log.warn(
                "all replicas have a full disk: this node evicts keys down to {bytes} "
                "bytes; lower KVS_DATA_BYTES_MAX, or enlarge the disks",
                bytes=self._cap,
            )

    def _can_free_enough(self) -> bool:
        """Whether eviction is known to free enough; finding out may take some calls."""
        totals = self._freeable_bytes or accumulate(self.victims.disk_bytes())
        self._freeable_bytes = totals
        missing = self.storage.missing_bytes
        for _ in range(ESTIMATE_QUERIES):
            if (freeable := next(totals, None)) is None:
                self._freeable_bytes, self._lowered_at = None, self.runtime.now()
                self._log.warn(
                    "all replicas have a full disk, and the keys that the policy may "
                    "evict take less than the missing {bytes} bytes: this node keeps "
                    "them; free some space",
                    bytes=missing,
                )
                break
            if freeable >= missing:
                self._freeable_bytes = None
                return True
        return False

    def stop(self) -> None:
        self._is_stopped = True
        self._timer.cancel()
        self._census.stop()
        self.quotas.stop()

    def evict(self, keys: Mapping[str, float]) -> list[Version]:
        """
        Evict keys now, as far as the policy allows; return the new versions.

        :param keys: each with a timestamp; a key stays if its value is newer.
        """
        if not (keys and self._can_evict):
            return []
        replica, committer = self.replica, self.committer
        self.linked_keys.refresh(replica.antichains)
        shown = [
            version
            for key, ts in keys.items()
            if (version := visible(replica.antichains.applied(key)))
            if version.ts <= ts and self.victims.may_take(version)
        ]
        stable = self.compactor.stable if replica.holds_all else EMPTY
        evictions = evict(replica, shown, stable)
        committer.expect(evictions)
        self._evicted_count += len(evictions)
        return evictions

    @property
    def _can_evict(self) -> bool:
        """Whether this node can write, and knows the size of its data."""
        committer = self.committer
        # Do not evict while a large delta is being merged: the size still includes the
        # versions that it replaces.
        is_merging = committer.result.unfolded or self.replica.antichains.validating
        return not (
            is_merging
            or committer.is_failing
            or self.members.removed
            or self._is_stopped
        )

    @property
    def _may_choose(self) -> bool:
        """Whether this node may choose victims: its copies and reads are up to date."""
        must_wait = self.standing.reaches_newer_data or self.read_sharing.awaits_reads()
        if self.committer.is_low_on_space:
            must_wait = must_wait or self.backpressure.outruns_full_disk()
        return self._can_evict and not must_wait

    def _excess_bytes(self, limit: int) -> int:
        """Return by how many bytes the applied state exceeds a limit, or 0."""
        stored = self.data_bytes
        if stored + self.committer.waiting_bytes <= limit:
            return 0
        stored += self.replica.antichains.growth_bytes(self.runtime.wall_us())
        return int(
            max(0, stored - self._count_expired() - limit) if stored > limit else 0
        )

    def _count_expired(self) -> float:
        """
        Let the store take the values that have expired out of its count.

        :returns: about how many bytes of such values the store still counts; infinite
            if the last commit could not take them all.
        """
        storage, now = self.storage, Expiry(self.runtime.wall_us(), END)
        if storage.count_fault:
            self._has_uncounted_expiries = False
            return 0
        until = storage.readable.until
        expired = [v for v in storage.by_expiry(until) if v.expires <= now.expires]
        self._has_uncounted_expiries = is_full(expired) or until > now
        # The wall clock may have been set back.
        if (expired or until > now) and not self.committer.is_failing:
            self.replica.count_expired(now.expires)
            self._schedule()
        is_behind = is_full(expired) and until.dot != END
        return math.inf if is_behind else sum([len(v.key) + v.length for v in expired])

    def _evict_slice(self, excess: int) -> int:
        """Free some of ``excess`` bytes; return how many are left and can be freed."""
        if not excess:
            self._unfreed_bytes = 0
            self._last_useful_scan = self.victims.completed_scans
            return 0
        # Sweep first, so that no key is evicted to make room for the rows of a list
        # that was evicted or deleted.
        rows = self.compactor.rows
        before = rows.orphaned_bytes, rows.sealed
        has_more = rows.sweep_at_cap()
        is_same = before == (rows.orphaned_bytes, rows.sealed)
        left = excess if is_same else self._excess_bytes(self._cap)
        if left and not has_more:
            size = left + self._cap // HEADROOM_DIVISOR
            freed = self._evict_next(size) if self._settings.evicts else 0
            left = 0 if self._is_exhausted else max(0, left - freed)
        self._unfreed_bytes = max(0, min(self._unfreed_bytes, excess) - (excess - left))
        self._commit()
        return left

    def _evict_next(self, size: int) -> int:
        """Evict up to about ``size`` bytes by the policy; return about how many."""
        victims, replica = self.victims, self.replica
        if self._evicting_commit <= replica.durable_commit:
            self._evicting_commit = math.inf
            victims.refresh()
        chosen = {v.key: v for v in self._choose(min(size, SLICE_BYTES))}
        if evictions := self.evict({key: v.ts for key, v in chosen.items()}):
            self._is_exhausted, self._last_useful_scan = False, victims.completed_scans
            self._evicting_commit = replica.last_commit
        # The scan has reached its end twice, so it has seen all keys.
        elif victims.completed_scans >= self._last_useful_scan + 2:
            before = self._excess_bytes(0)
            for key in replica.antichains.pending_keys():
                if self.evict({key: math.inf}):
                    return before - self._excess_bytes(0)
            self._is_exhausted = True
        return sum([len(v.key) + chosen[v.key].length for v in evictions])

    def _choose(self, size: int) -> list[VersionSummary]:
        """Return the next victims, up to the first long list, which may suffice."""
        chosen: list[VersionSummary] = []
        queries, antichains = 0, self.replica.antichains
        while size > 0 and len(chosen) < SLICE_KEYS and queries < SLICE_QUERIES:
            if (victim := next(self.victims.order)) is None:
                queries += 1
            else:
                chosen.append(victim)
                size -= len(victim.key) + victim.length
        antichains.prepare({victim.key: None for victim in chosen})
        chosen = self.victims.without_spared(chosen)
        for count, victim in enumerate(chosen, 1):
            if any(map(has_rows, antichains.applied(victim.key))):
                self.compactor.rows.changed(victim.key)
                self.victims.give_back(chosen[count:])
                del chosen[count:]
        # Sort by timestamp: of two siblings, the caller then uses the newer one.
        return sorted(chosen, key=attrgetter("ts"))

    def _commit(self) -> None:
        committer, last = self.committer, self.replica.last_commit
        # Ignore a failure: the committer itself reports a full disk.
        committer.durable(last, with_others=True).addErrback(lambda _: None)

    def _schedule(self) -> None:
        if not self._is_stopped:
            self._timer.start(self._settings.compact_pause_s, self._evict_in_background)

    def _evict_in_background(self) -> None:
        self._commit()
        # Count again only if expired values were left uncounted: under a load of
        # expiring values, there are always new ones.
        if self._has_uncounted_expiries:
            self._count_expired()
        if self._cap and self._may_choose:
            must_wait = len(self.replica.antichains) > PENDING_MAX
            if must_wait or self._evict_slice(self._excess_bytes(self._cap)):
                self._schedule()

    def other_caps(self) -> dict[Name, Cap]:
        """Return the members whose cap or policy differs from this node's."""
        own_cap, state_of = Cap.of(self._settings), self.replica_set.of
        return {
            peer: state_of(peer).cap or Cap()
            for peer in sorted(self.members.peers)
            if state_of(peer).release is not None and state_of(peer).cap != own_cap
        }

    def metrics(self) -> Iterator[Metric]:
        yield from self.outdated.metrics()
        yield gauge(
            "kvs_data_bytes",
            "Size of the keys and values that clients can read.",
            self.data_bytes,
        )
        yield gauge(
            "kvs_data_max_bytes",
            "The cap on kvs_data_bytes, or 0; with groups, the share of a group.",
            {self._settings.eviction_policy: self._cap},
            "policy",
        )
        yield counter(
            "kvs_evicted_keys", "Keys that this node has evicted.", self.evicted
        )
        yield gauge(
            "kvs_cap_reached", "1 while the cap makes writes fail.", self.refuses
        )
        yield gauge(
            "kvs_cap_mismatches",
            "Members with another cap or eviction policy than this node.",
            len(self.other_caps()),
        )

    def _log_trouble(self) -> None:
        logged, self._logged_caps = self._logged_caps, self.other_caps()
        for peer, cap in self._logged_caps.items():
            if logged.get(peer) != cap:
                self._log.warn(
                    "{peer} has {theirs}, but this node has {own}: what one replica "
                    "evicts is gone at all; give all nodes the same KVS_DATA_BYTES_MAX "
                    "and KVS_EVICTION_POLICY",
                    peer=peer,
                    theirs=str(cap),
                    own=str(Cap.of(self._settings) or Cap()),
                )
        now = self.runtime.now()
        error = now - self._logged_at > LOG_INTERVAL_S and self.refusal()
        if isinstance(error, CapReached):
            self._logged_at = now
            why = str(error).removeprefix(_REFUSED)
            self._log.warn("this node refuses writes: {why}", why=why)


def has_rows(version: Version) -> bool:
    """Whether a version is a list or stream with rows, or has pages (R42, R47)."""
    value = version.value
    if is_paged(value):
        return True
    if value is None or not (merges(value) and kind_of(value).is_sequence):
        return False
    items = content_of(value).items
    return bool(lanes_of(items) or cursors_of(items))
