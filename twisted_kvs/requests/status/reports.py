"""
What a node reports about itself: the fields of ``GET /kvs/status``, and its metrics.

The status is not part of the API for clients: fields may be added at any time.

Rules: R29, protocol version; R37, nodes that join by themselves.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import Name, VersionVector, as_dict, leq
from twisted_kvs.core.gc.usage import Usage
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.release import RELEASE
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.metrics import CommitMetrics
from twisted_kvs.replication.catch_up.deltas import DeltaReceiver, Pulls
from twisted_kvs.replication.catch_up.lost_writes import LostWrites
from twisted_kvs.replication.catch_up.seed_join import SeedJoin
from twisted_kvs.replication.catch_up_state import OwnStanding
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.gossip.exchange import Exchanges
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.requests.feed.watching import Watches
from twisted_kvs.requests.freshness.causal_fetch import CausalFetch
from twisted_kvs.requests.majority.keys import MajorityKeys
from twisted_kvs.requests.queues.redelivery import Redelivery
from twisted_kvs.requests.steps.pattern_advice import PatternAdvice

from .outage_trends import OutageTrends, full_in_s


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFigures:
    """The size and health of a node's store."""

    versions: int
    size_bytes: int
    usage: Usage
    data_bytes: int
    """What counts for the cap: the keys and values that clients can read."""
    evicted_keys: int
    dropped_writes: int
    at_cap: bool
    """Whether writes are refused because of the cap on the data."""
    disk: tuple[int, int] | None
    """The free and the total bytes of the store's disk; None if it has none."""
    damaged_values: int
    disk_full: bool
    commits_fail: bool
    """Whether commits fail, because the disk is full or the store is locked."""
    commits: CommitMetrics


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    """The counters and gauges of a node; ``metrics_api.py`` describes each."""

    store: StoreFigures
    watch_lines: int
    watch_resets: int
    watch_lag_s: float
    restored_elements: int
    exchanges: dict[str, int]
    versions_applied: dict[str, int]
    pulls: int
    causal_fetches: int
    hash_mismatches: int
    auth_file_mismatches: int
    cap_mismatches: int
    key_pattern_mismatches: int
    libraries_at_risk: int
    majority_keys_wait: bool
    standing: Standing
    lags_s: dict[str, float]
    clocks_ahead_s: dict[str, float]
    compacted_keys: int
    seals: int
    doubted_merges: int
    compaction_blocked_s: dict[str, float]
    compaction_waiting_bytes: int
    growth_bytes_per_s: float
    has_primary: bool
    missing_writers: int
    lost_writes: int
    site: str
    peer_sites: dict[str, str]
    site_primaries: dict[str, str]
    round_trips_s: dict[str, float]
    undiallable: dict[str, bool]


@define(eq=False, repr=False, slots=False)
class Reports:
    """Collects the state of a node's parts for operators; it changes nothing."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _standing: OwnStanding
    _protocol: CommonProtocol
    _primary_order: PrimaryOrder
    _seed_join: SeedJoin
    _exchanges: Exchanges
    _receiver: DeltaReceiver
    _pulls: Pulls
    _compactor: Compactor
    _evictor: Evictor
    _lost_writes: LostWrites
    _fetch: CausalFetch
    _watches: Watches
    _redelivery: Redelivery
    _trends: OutageTrends
    _advice: PatternAdvice
    _majority: MajorityKeys

    def store(self) -> StoreFigures:
        """Return the size and health of the store."""
        storage, committer = self._replica_set.storage, self._replica_set.committer
        return StoreFigures(
            versions=storage.count(),
            size_bytes=storage.size_bytes,
            usage=storage.usage,
            data_bytes=self._evictor.data_bytes,
            evicted_keys=self._evictor.evicted,
            dropped_writes=self._evictor.outdated.dropped,
            at_cap=self._evictor.refuses,
            disk=storage.disk_space(),
            damaged_values=storage.damaged,
            disk_full=committer.disk_full,
            commits_fail=committer.full,
            commits=committer.metrics,
        )

    def lags_s(self) -> dict[str, float]:
        """
        Return the replication lag of each other replica: the age of this node's oldest
        write that it has not confirmed.
        """
        peers = sorted(self._members.peers)
        lags = {peer: self._replica_set.lag_s(peer) for peer in peers}
        return {peer: lag for peer, lag in lags.items() if lag is not None}

    def figures(self) -> Figures:
        """Return the values of the node's metrics."""
        replica_set, compactor = self._replica_set, self._compactor
        exchanges, watches = self._exchanges, self._watches
        peers, blocked = sorted(self._members.peers), self._trends.blocked_s()
        compared = map(self._compare_auth_file, peers)
        sites = self._members.sites
        return Figures(
            store=self.store(),
            watch_lines=watches.lines,
            watch_resets=watches.resets,
            watch_lag_s=watches.lag_s(),
            restored_elements=self._redelivery.restored,
            exchanges={one.value: n for one, n in exchanges.outcomes.items()},
            versions_applied={
                "push": exchanges.pushed,
                "delta": self._receiver.applied,
            },
            pulls=self._pulls.pulls,
            causal_fetches=self._fetch.fetches,
            hash_mismatches=replica_set.hash_mismatches,
            auth_file_mismatches=sum(one not in {"same", None} for one in compared),
            cap_mismatches=len(self._evictor.other_caps()),
            key_pattern_mismatches=len(self._advice.others()),
            libraries_at_risk=len(self._advice.at_risk),
            majority_keys_wait=self._majority_obstacle() is not None,
            standing=self._standing.level,
            lags_s=self.lags_s(),
            clocks_ahead_s={peer: replica_set.of(peer).clock_ahead_s for peer in peers},
            compacted_keys=compactor.compacted,
            seals=compactor.seals,
            doubted_merges=compactor.doubted,
            compaction_blocked_s={peer: blocked.get(peer, 0.0) for peer in peers},
            compaction_waiting_bytes=self._trends.waiting_bytes(),
            growth_bytes_per_s=self._trends.growth_bytes_per_s(),
            has_primary=self._trends.no_primary_s() is None,
            missing_writers=len(compactor.missing()),
            lost_writes=self._lost_writes.given_up,
            site=self._runtime.settings.site,
            peer_sites={
                peer: site for peer in peers if (site := self._members.site_of(peer))
            },
            site_primaries={
                s: name for s in self._sites() if (name := self._primary(s))
            },
            round_trips_s={
                p: trip_s for p in peers if (trip_s := sites.round_trip_s(p))
            },
            undiallable={p: p in self._members.undiallable() for p in peers},
        )

    def _sites(self) -> dict[str, list[Name]]:
        """Return the members of each site that this node has heard of."""
        members, found = self._members, dict[str, list[Name]]()
        for name in members.view.order or (members.me,):
            if site := self._members.site_of(name):
                found.setdefault(site, []).append(name)
        return found

    def _primary(self, site: str) -> Name | None:
        """Return the primary of a site, or of the cluster; None if it is unknown."""
        sites = self._members.sites
        if site and site not in map(sites.of, self._members.alive()):
            return None
        order = self._primary_order.of(site)
        return next(iter(order.queue()), None)

    def status(self) -> dict[str, object]:
        """
        Return the state of the node and what it knows of its peers, to encode as JSON.

        Names of fields are stable.  Durations are by the monotonic clock.  ``lag_s`` is
        the age of the oldest write of this node that a peer has not confirmed: 0 if
        there is none, null for a proxy.  ``compaction.blocked_s`` maps the members that
        block compaction to seconds, and has its first name, ``held_up_s``, too;
        ``compaction.missing`` maps writers to the counter of their last missing write
        that later writes depend on.  ``protocol.held_back_by`` lists the members that
        keep the cluster from using the version that this node speaks (R29).  The
        ``release`` of a peer is null until this node has heard from it.  ``joining``
        says why the node has not joined its cluster yet (R37), or is null.
        """
        members, replica_set = self._members, self._replica_set
        compactor, trends = self._compactor, self._trends
        replica, committer = replica_set.replica, replica_set.committer
        durable, view = replica.durable, members.view
        blocked, no_primary_s = trends.blocked_s().items(), trends.no_primary_s()
        blocked_s = {name: round(seconds, 1) for name, seconds in blocked}
        return {
            "name": members.me,
            "release": RELEASE,
            "actor": replica.actor,
            "boot_id": f"{self._runtime.boot_id:016x}",
            "role": "replica" if members.is_replica else "proxy",
            "removed": members.removed,
            "joining": self._seed_join.obstacle,
            "standing": self._standing.level.name.lower(),
            "replica_count": members.k,
            "replicas": list(members.replicas()),
            "primary": self._primary(""),
            "no_primary_s": None if no_primary_s is None else round(no_primary_s, 1),
            "site": self._runtime.settings.site or None,
            "sites": {
                site: {"members": names, "primary": self._primary(site)}
                for site, names in self._sites().items()
            },
            "key_patterns": self._key_patterns(),
            "view": list(view.order) or [members.me],
            "numbers": dict(view.numbers) or {members.me: 0},
            "alive": sorted(members.alive()),
            "undiallable": members.undiallable(),
            "undiallable_by": self._primary_order.undiallable_by(),
            "version_vector": as_dict(durable.vv),
            "clock": as_dict(replica.reported_clock),
            "lamport": durable.lamport,
            "versions": replica_set.storage.count(),
            "size_bytes": replica_set.storage.size_bytes,
            "data": self._data(),
            "unfolded": committer.result.unfolded,
            "floor": as_dict(durable.floor),
            "compaction": {
                "stable": as_dict(compactor.stable),
                "passes": compactor.passes,
                "compacted": compactor.compacted,
                "seals": compactor.seals,
                "blocked_s": blocked_s,
                "held_up_s": blocked_s,
                "blocked_since": {
                    name: round(at.wall_us / 1e6)
                    for name, at in trends.blocked_since.items()
                },
                "waiting_bytes": trends.waiting_bytes(),
                "missing": compactor.missing(),
            },
            "protocol": {
                "version": self._protocol.version,
                "speaks": self._protocol.speaks,
                "held_back_by": self._protocol.held_back_by,
            },
            "commits": committer.commits,
            "disk": self._disk(),
            "disk_full": committer.disk_full,
            "hash_mismatches": replica_set.hash_mismatches,
            "peers": {peer: self._peer(peer) for peer in sorted(members.peers)},
        }

    def _data(self) -> dict[str, object]:
        settings, evictor = self._runtime.settings, self._evictor
        usage, bypass = (
            self._replica_set.storage.usage,
            self._replica_set.replica.bypass,
        )
        return {
            "bytes": evictor.data_bytes,
            "bytes_max": settings.data_bytes_max,
            "tombstone_bytes": usage.tombstones,
            "policy": settings.eviction_policy,
            "evicted_keys": evictor.evicted,
            "dropped_writes": evictor.outdated.dropped,
            "refuses_writes": evictor.refuses,
            "other_caps": list(evictor.other_caps()),
            "bypassed": bypass.members if bypass else [],
        }

    def _key_patterns(self) -> dict[str, object]:
        settings, advice = self._runtime.settings, self._advice
        return {
            "id_keys": list(settings.id_keys),
            "ordered_keys": list(settings.ordered_keys),
            "majority_keys": list(settings.majority_keys),
            "majority_keys_wait": self._majority_obstacle(),
            "other_patterns": advice.others(),
            "libraries_at_risk": list(advice.at_risk),
            "advised_id_keys": list(advice.advised.id_keys),
            "advised_ordered_keys": list(advice.advised.ordered_keys),
            "advised_majority_keys": list(advice.advised.majority_keys),
        }

    def _majority_obstacle(self) -> str | None:
        return self._majority.obstacle() if self._majority.patterns else None

    def _disk(self) -> dict[str, object]:
        free, _ = self._replica_set.storage.disk_space() or (None, None)
        growth = round(self._trends.growth_bytes_per_s(), 1)
        return {
            "free_bytes": free,
            "growth_bytes_per_s": growth,
            "full_in_s": full_in_s(free, growth),
        }

    def _peer(self, peer: Name) -> dict[str, object]:
        state, durable = (
            self._replica_set.of(peer),
            self._replica_set.replica.durable.vv,
        )
        liveness = self._members.liveness
        heard = liveness.last_heard_s(peer, self._runtime.now())
        heard = None if liveness.is_presumed(peer) else heard
        ahead_s = round(state.clock_ahead_s, 3) if state.wall_us else None
        behind = self._replica_set.lag_s(peer)
        return {
            "alive": peer in self._members.alive(),
            "site": self._members.site_of(peer) or None,
            "round_trip_s": round(self._members.sites.round_trip_s(peer), 6) or None,
            "release": state.release,
            "auth_file": self._compare_auth_file(peer),
            "heard_s_ago": None if heard is None else round(heard, 3),
            "clock_ahead_s": ahead_s,
            "standing": state.standing.name.lower(),
            "lag_s": None if behind is None else round(behind, 3),
            "writes_behind": _writes_behind(durable, state.vv)
            if state.holds_all
            else None,
            "equal": leq(durable, state.vv) and leq(state.vv, durable),
        }

    def _compare_auth_file(
        self, peer: Name
    ) -> Literal["same", "different", "missing"] | None:
        """
        Return whether a peer accepts the same tokens as this node.

        :returns: ``missing`` if only this node has an auth file; None if the peer has
            not said it yet.
        """
        mark = self._replica_set.of(peer).auth
        if mark is None:
            return None
        if mark in self._runtime.auth_marks():
            return "same"
        return "different" if mark else "missing"


def _writes_behind(mine: VersionVector, theirs: VersionVector) -> int:
    return sum(max(0, n - theirs.get(a, 0)) for a, n in mine.items())
