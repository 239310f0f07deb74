"""
Tracks the trends that an operator must watch in a long outage: since when members block
compaction, when the disk will be full, and since when this node has no primary.

Nothing here changes how the node replicates or answers.

Rule: R12, stable.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import dropwhile
from typing import NamedTuple

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import EMPTY, Name, leq, meet
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.eviction.readable_size import ReadableSize
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

SAMPLE_INTERVAL_S = 60.0
SAMPLES_MAX = 61
"""The growth of the store is averaged over the last hour, so that a burst has little
effect."""
SAMPLES_MIN = 6
"""
A store's growth in its first five minutes is ignored: it is that of the write-ahead
log.
"""
AT_CAP_FRACTION = 0.95
"""From this fraction of the cap on, the data is at its cap; eviction leaves
headroom."""


class _Sample(NamedTuple):
    at: float
    file_bytes: int
    is_at_cap: bool


@define(eq=False, repr=False, slots=False)
class OutageTrends:
    """Follows the state of one node over time, for its status and its metrics."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer
    _storage: SqliteStorage
    _compactor: Compactor
    _readable_size: ReadableSize
    _primary_order: PrimaryOrder

    def __attrs_post_init__(self) -> None:
        replica, wall_us = self._replica, self._runtime.wall_clock.own_us()
        self.blocked_since = {
            name: self._runtime.moment(max(0, wall_us - since_us) / 1e6)
            for name, since_us in replica.blocked_since_us.items()
        }
        """The members that block compaction, and since when; survives a restart."""
        self._blocked_at_start = set(self.blocked_since)
        self._vv_at_start = replica.durable.vv
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_MAX)
        self._had_primary_at = self._runtime.now()

    def beat(self) -> None:
        """Take note of the node's state; call after ``Compactor.beat``."""
        self._update_blocking_members()
        self._store_sites()
        now = self._runtime.now()
        if not self._samples or now - self._samples[-1].at >= SAMPLE_INTERVAL_S:
            cap = self._runtime.settings.data_bytes_max
            is_at_cap = bool(
                cap and self._readable_size.durable_bytes >= AT_CAP_FRACTION * cap
            )
            size = self._storage.size_bytes
            self._samples.append(_Sample(now, size, is_at_cap))
        if self.no_primary_s() is None:
            self._had_primary_at = now

    def blocked_s(self) -> dict[Name, float]:
        """Return the members that block compaction, and for how many seconds."""
        now = self._runtime.now()
        return {name: now - at.steady_s for name, at in self.blocked_since.items()}

    def _store_sites(self) -> None:
        members, replica, committer = self._members, self._replica, self._committer
        sites = {n: site for n in members.view.order if (site := members.site_of(n))}
        if sites != replica.sites and not committer.is_failing:
            replica.set_sites(sites)
            committer.kick()

    def waiting_bytes(self) -> int:
        """Return the stored bytes that no client reads; compaction frees most."""
        usage = self._storage.usage
        return usage.tombstones + max(0, usage.data - self._readable_size.durable_bytes)

    def growth_bytes_per_s(self) -> float:
        """
        Return how fast the store's files grow; 0 if they do not, if there is no disk,
        or if the node has just started or reached its cap.
        """
        samples = list(self._samples)
        if samples and samples[-1].is_at_cap:
            # The data stops growing at the cap, so earlier samples predict nothing.
            samples = list(dropwhile(lambda one: not one.is_at_cap, samples))
        if len(samples) < SAMPLES_MIN or self._storage.disk_space() is None:
            return 0.0
        first, last = samples[0], samples[-1]
        return max(0, last.file_bytes - first.file_bytes) / (last.at - first.at)

    def no_primary_s(self) -> float | None:
        """Return for how long this node has had no primary of its site, or None."""
        members = self._members
        order = self._primary_order.of(members.sites.own)
        # If this node is first, it is the primary only after its takeover.
        if order.is_primary or order.queue()[:1] not in ([], [members.me]):
            return None
        return self._runtime.now() - self._had_primary_at

    def metrics(self) -> Iterator[Metric]:
        blocked, peers = self.blocked_s(), sorted(self._members.peers)
        yield gauge(
            "kvs_compaction_blocked_seconds",
            "How long a member has blocked compaction by not confirming writes, or 0; "
            "deleted keys keep using space meanwhile.",
            {peer: blocked.get(peer, 0.0) for peer in peers},
            "peer",
        )
        yield gauge(
            "kvs_compaction_waiting_bytes",
            "Size of what is stored only because compaction has not removed it, about.",
            self.waiting_bytes(),
        )
        yield gauge(
            "kvs_store_growth_bytes_per_second",
            "Growth of the store's files in the last hour; 0 if they have not grown.",
            self.growth_bytes_per_s(),
        )
        yield gauge(
            "kvs_has_primary",
            "1 while this node is or reaches a primary; with sites, that of its site.",
            self.no_primary_s() is None,
        )

    def _update_blocking_members(self) -> None:
        replica_set, blocked = self._replica_set, self._compactor.blocked_by()
        replica, committer = self._replica, self._committer
        # The compactor names no member in its first seconds.  So a member that blocked
        # before the start counts as blocking until it reports the writes of that time.
        self._blocked_at_start = {
            name
            for name in self._blocked_at_start & self._members.peers
            if not leq(
                meet(self._vv_at_start, replica.durable.vv),
                replica_set.of(name).report or EMPTY,
            )
        }
        known = self.blocked_since
        self.blocked_since = since = {
            name: known.get(name) or self._runtime.moment(blocked[name])
            for name in sorted(self._blocked_at_start.union(blocked))
        }
        # Store nothing on a full disk, where each try would fail and be rolled back.
        if since.keys() != replica.blocked_since_us.keys() and not committer.is_failing:
            replica.set_blocked_since({n: int(at.wall_us) for n, at in since.items()})
            committer.kick()
