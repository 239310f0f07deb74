"""
Keeps the data that clients can read below a node's cap (``maxmemory``): evicts keys, or
refuses writes.

Say that the cap has room for 100 values, and a client writes 300 with a TTL.  Under any
policy that evicts, each ``SET`` succeeds and about 100 keys remain.  An eviction is
itself a write here (``evictions.py``), so eviction in the background alone could fall
ever further behind a fast client.  So the node that executes a write evicts for it, in
the same turn of the event loop.  It needs no other node for that, so a partition
changes nothing.

* Before a write, the write path asks ``refusal``.  It gets Redis' ``OOM`` error if the
  data exceeds the cap and the policy finds no key to evict.
* ``Batcher.add`` calls ``charge`` with the size of the write.  If eviction is far
  behind, that raises ``Overloaded``, and the write has to wait; deletes still pass.
* After the writes, ``WriteCoalescer`` calls ``keep_pace``, which evicts in the order of
  ``victims.py``.
* ``Node`` calls ``beat`` in each round of gossip.  It has any other excess evicted in
  the background, such as the writes of the other side after a partition.

A long list or a large collection keeps its elements in rows, internal keys of their
own.  Rows are never chosen; ``RowSweeper`` removes them once their key is gone.

The example is ``test_each_policy_keeps_the_cap`` in
``eviction/test_policies.py``.  All cases:
``docs/internals/protocol/eviction.md``.

Rules: R42, sequences and rows; R45, eviction; R46, absent members; R47, pages.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter

from attrs import define
from twisted.logger import Logger

from twisted_kvs.core.crdt.contents import content_of, is_paged, kind_of
from twisted_kvs.core.crdt.field_ttls import key_expiry
from twisted_kvs.core.crdt.sequences.consumer_groups import cursors_of
from twisted_kvs.core.crdt.sequences.lanes import lanes_of
from twisted_kvs.core.errors import CapReached, Overloaded, StorageFull
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import MIB
from twisted_kvs.core.unread import Unread
from twisted_kvs.core.values import EMPTIED, merges
from twisted_kvs.core.versions import Outline
from twisted_kvs.metrics import Metric, counter, gauge
from twisted_kvs.replication.compaction.absence import AbsenceCompaction
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.compaction.row_sweeper import RowSweeper
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.storage.api import VersionSummary
from twisted_kvs.storage.committer import Committer

from .capacity import DISK_FULL, Capacity
from .evictions import Evictions
from .readable_size import ReadableSize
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
SMALL_BYTES = 64 * 1024
"""A write up to this size is tried even on a full disk: it may remove elements of a
collection."""
_REFUSED = "command not allowed when used memory > 'maxmemory': "
"""The words by which clients of Redis recognize the error."""


@define(eq=False, repr=False, slots=False)
class Evictor:
    """Decides when this node evicts and how much, and when it refuses writes."""

    _log = Logger()

    _runtime: Runtime
    _replica: Replica
    _committer: Committer
    _compactor: Compactor
    _rows: RowSweeper
    _absences: AbsenceCompaction
    _victims: Victims
    _readable_size: ReadableSize
    _capacity: Capacity
    _evictions: Evictions

    def __attrs_post_init__(self) -> None:
        self._settings, self._has_cap = (
            self._runtime.settings,
            self._capacity.has_cap,
        )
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
        self._was_over = self._is_stopped = False
        self._timer = Timer(self._runtime.clock)
        self._logged_at = -math.inf
        self._readable_size.when_counted(self._schedule)

    @property
    def evicted(self) -> int:
        """
        How many keys this node has evicted since its start.  That includes the expired
        values whose bytes it has freed while a member was absent.
        """
        return self._evictions.count + self._absences.freed_early

    @property
    def finds_no_victim(self) -> bool:
        """Whether the policy evicts, but has found no more keys."""
        return self._settings.evicts and self._is_exhausted

    @property
    def refuses(self) -> bool:
        """Whether writes that add data are refused."""
        return self._committer.is_low_on_space or bool(
            self._has_cap and self._is_exhausted and self._over_cap_bytes()
        )

    def refusal(self) -> CapReached | StorageFull | None:
        """Return the error for writes that add data; None if they are allowed."""
        if not self.refuses:
            return None
        if self._committer.is_low_on_space:
            return StorageFull(DISK_FULL)
        # Sweep before refusing: flushed keys, or the rows of a list that was just
        # deleted or evicted, may be all that exceeds the cap.
        if self._evictions.can_evict:
            self._schedule()
            if self._sweep() or not self.refuses:
                return None
        protected = self._runtime.key_rules.spared_kinds()
        spared = f" ({' and '.join(protected)} are never evicted)" if protected else ""
        cap = self._capacity.cap_bytes
        return CapReached(
            f"{_REFUSED}the data exceeds the cap of {cap} bytes, and the policy "
            f"{self._settings.eviction_policy} has no key to evict{spared}; delete "
            "keys, or change KVS_DATA_BYTES_MAX or KVS_EVICTION_POLICY"
        )

    def charge(
        self, size: int, writes: Sequence[tuple[str, bytes | None, int]]
    ) -> None:
        """
        Count bytes that this node is about to write; ``keep_pace`` makes room for them.

        :param writes: the keys, each with its new value and expiry.
        :raises Overloaded: if eviction is too far behind the earlier writes, or a
            replica with a full disk is too far behind the earlier deletes.
        :raises StorageFull: if the writes are too large for a full disk.
        """
        if size > SMALL_BYTES:
            self._capacity.check_large_write(size)
        if len(writes) >= BULK_DELETE_KEYS and writes[0][1] is None:
            self._capacity.check_bulk_delete()
        lacks_candidates = (
            self._has_cap and self._is_exhausted and self._settings.evicts
        )
        if lacks_candidates and any(
            expires > EMPTIED and self._victims.allows(key, key_expiry(value, expires))
            for key, value, expires in writes
        ):
            # A key gets a TTL, so a volatile policy has a candidate again.
            self._is_exhausted, self._unfreed_bytes = False, 0
            self._last_useful_scan = self._victims.completed_scans
        if self._is_exhausted or not size:
            return
        overshoot = (
            self._capacity.cap_bytes // OVERSHOOT_DIVISOR
            + self._settings.commit_bytes_max
        )
        if self._unfreed_bytes > overshoot and self._over_cap_bytes() > overshoot:
            raise Overloaded("writes come faster than this node can evict; try again")
        self._unfreed_bytes += size

    def count_freed_rows(self, writes: Iterable[tuple[str, bytes | None, int]]) -> None:
        """
        Record which rows these writes may free, so that the rows stop counting for the
        cap before the writes are committed.
        """
        for key, _, _ in writes if self._has_cap else ():
            if any(map(has_rows, self._replica.antichains.applied(key))):
                self._rows.changed(key)

    def keep_pace(self) -> None:
        """Evict and compact for the writes that this node has just executed."""
        if self._unfreed_bytes and self._evictions.may_choose:
            until, excess = self._runtime.now() + TURN_S, self._over_cap_bytes()
            for _ in range(TURN_SLICES):
                excess = self._evict_slice(excess)
                if not self._unfreed_bytes or self._runtime.now() > until:
                    break
            if excess:
                self._schedule()
        self._compactor.keep_pace()

    def beat(self) -> None:
        """
        Update the size and the cap, and evict any excess; call it in each gossip round.
        """
        if not self._committer.is_failing:
            age_us = BLOCKED_AGE_US if self._compactor.blocked_by() else HIDDEN_AGE_US
            self._readable_size.hide_expired(age_us=age_us)
        if self._has_cap or self._compactor.blocked_by():
            self._readable_size.count_expired()
        if not self._has_cap:
            return
        self._capacity.fit_cap_to_disk()
        self._victims.refresh()
        is_over = self._over_cap_bytes() > 0
        # Wait for a second round: the writer's evictions, or a peer's reads, may be on
        # their way.
        if (is_over and self._was_over) or self._unfreed_bytes:
            self._schedule()
        self._was_over = is_over
        self._is_exhausted &= is_over or not self._settings.evicts

    def stop(self) -> None:
        self._is_stopped = True
        self._timer.cancel()
        self._evictions.stop()

    def _over_cap_bytes(self) -> int:
        return self._readable_size.excess_bytes(self._capacity.cap_bytes)

    def _sweep(self) -> bool:
        """Remove some data that no client can read; return whether more is left."""
        return self._compactor.clears.erase_slice() or self._rows.sweep_at_cap()

    def _evict_slice(self, excess: int) -> int:
        """Free some of ``excess`` bytes; return how many are left and can be freed."""
        if not excess:
            self._unfreed_bytes = 0
            self._last_useful_scan = self._victims.completed_scans
            return 0
        # Sweep first, so that no key is evicted to make room for the rows of a list
        # that was evicted or deleted.
        rows, is_erasing = self._rows, self._replica.antichains.clears.hides
        before = rows.orphaned_bytes, rows.sealed
        has_more = self._sweep()
        is_same = before == (rows.orphaned_bytes, rows.sealed) and not is_erasing
        left = excess if is_same else self._over_cap_bytes()
        if left and not has_more:
            size = left + self._capacity.cap_bytes // HEADROOM_DIVISOR
            freed = self._evict_next(size) if self._settings.evicts else 0
            left = 0 if self._is_exhausted else max(0, left - freed)
        self._unfreed_bytes = max(0, min(self._unfreed_bytes, excess) - (excess - left))
        self._commit()
        return left

    def _evict_next(self, size: int) -> int:
        """Evict up to about ``size`` bytes by the policy; return about how many."""
        victims, replica = self._victims, self._replica
        if self._evicting_commit <= replica.durable_commit:
            self._evicting_commit = math.inf
            victims.refresh()
        chosen = {v.key: v for v in self._choose(min(size, SLICE_BYTES))}
        if evictions := self._evictions.evict({key: v.ts for key, v in chosen.items()}):
            self._is_exhausted, self._last_useful_scan = False, victims.completed_scans
            self._evicting_commit = replica.last_commit
        # The scan has reached its end twice, so it has seen all keys.
        elif victims.completed_scans >= self._last_useful_scan + 2:
            before = self._readable_size.excess_bytes(0)
            for key in replica.antichains.pending_keys():
                if self._evictions.evict({key: math.inf}):
                    return before - self._readable_size.excess_bytes(0)
            self._is_exhausted = True
        return sum([len(v.key) + chosen[v.key].length for v in evictions])

    def _choose(self, size: int) -> list[VersionSummary]:
        """
        Return the next victims, of about ``size`` bytes.  Stop at the first one with
        rows: their size is unknown here, and may be enough.
        """
        chosen: list[VersionSummary] = []
        queries, antichains = 0, self._replica.antichains
        while size > 0 and len(chosen) < SLICE_KEYS and queries < SLICE_QUERIES:
            if (victim := next(self._victims.order)) is None:
                queries += 1
            else:
                chosen.append(victim)
                size -= len(victim.key) + victim.length
        antichains.prepare({victim.key: None for victim in chosen})
        chosen = self._victims.without_spared(chosen)
        for count, victim in enumerate(chosen, 1):
            if any(map(has_rows, antichains.applied(victim.key))):
                self._rows.changed(victim.key)
                self._victims.give_back(chosen[count:])
                del chosen[count:]
        # Sort by timestamp: of two siblings, the caller then uses the newer one.
        return sorted(chosen, key=attrgetter("ts"))

    def _commit(self) -> None:
        committer, last = self._committer, self._replica.last_commit
        # Ignore a failure: the committer itself reports a full disk.
        committer.durable(last, with_others=True).addErrback(lambda _: None)

    def _schedule(self) -> None:
        if not self._is_stopped:
            self._timer.start(self._settings.compact_pause_s, self._evict_in_background)

    def _evict_in_background(self) -> None:
        self._commit()
        # Count again only if expired values were left uncounted: under a load of
        # expiring values, there are always new ones.
        if self._readable_size.has_uncounted_expiries:
            self._readable_size.count_expired()
        if self._has_cap and self._evictions.may_choose:
            must_wait = len(self._replica.antichains) > PENDING_MAX
            if must_wait or self._evict_slice(self._over_cap_bytes()):
                self._schedule()

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_data_bytes",
            "Size of the keys and values that clients can read.",
            self._readable_size.durable_bytes,
        )
        yield gauge(
            "kvs_data_max_bytes",
            "The cap on kvs_data_bytes, or 0; with groups, the share of a group.",
            {self._settings.eviction_policy: self._capacity.cap_bytes},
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
            len(self._capacity.other_caps()),
        )

    def log_refusal(self) -> None:
        """Warn if the cap makes writes fail, at most once a minute."""
        now = self._runtime.now()
        error = now - self._logged_at > LOG_INTERVAL_S and self.refusal()
        if isinstance(error, CapReached):
            self._logged_at = now
            why = str(error).removeprefix(_REFUSED)
            self._log.warn("this node refuses writes: {why}", why=why)


def has_rows(version: Outline) -> bool:
    """Whether a version has pages, or is a list or stream that may have rows."""
    value = version.value
    if is_paged(value):
        return True
    if value is None or not (merges(value) and kind_of(value).is_sequence):
        return False
    if isinstance(value, Unread):
        return True
    items = content_of(value).items
    return bool(lanes_of(items) or cursors_of(items))
