"""What a node reports about itself: ``GET /kvs/status``.  See ``core/status.py``."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.core.causality import Name, as_dict
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.core.release import RELEASE
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.status import KeyPatterns, ProtocolVersions, Site, Status
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.replication.catch_up.seed_join import SeedJoin
from twisted_kvs.replication.gossip.vectors import PeerVectors
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.majority.keys import MajorityKeys
from twisted_kvs.requests.pattern_report import PatternReport
from twisted_kvs.requests.steps.crossings import Crossings
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .outage_trends import OutageTrends
from .peer_status import PeerStatus
from .store_status import StoreStatus


@define(eq=False, repr=False, slots=False)
class NodeStatus:
    """Describes a node and its cluster for operators; it changes nothing."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _committer: Committer
    _protocol: CommonProtocol
    _standing: OwnStanding
    _primary_order: PrimaryOrder
    _seed_join: SeedJoin
    _peer_vectors: PeerVectors
    _pattern_report: PatternReport
    _crossings: Crossings
    _majority: MajorityKeys
    _trends: OutageTrends
    _store_status: StoreStatus
    _peer_status: PeerStatus

    def status(self) -> Status:
        """
        Return the state of the node, and what it knows of its peers.

        The HTTP port sets the fields about groups, and ``similar_sites``.
        """
        runtime, members, committer = self._runtime, self._members, self._committer
        replica, store, protocol = self._replica, self._store_status, self._protocol
        no_primary_s = self._trends.no_primary_s()
        hindrance = self._primary_order.hindrance
        return Status(
            name=runtime.me,
            release=RELEASE,
            actor=replica.actor,
            boot_id=f"{runtime.boot_id:016x}",
            role="replica" if members.is_replica else "proxy",
            removed=members.removed,
            joining=self._seed_join.obstacle,
            standing=self._standing.level.name.lower(),
            hindrance=hindrance.name.lower() if hindrance else None,
            replica_count=members.k,
            replicas=list(members.replicas()),
            primary=self._primary(WHOLE_CLUSTER),
            no_primary_s=None if no_primary_s is None else round(no_primary_s, 1),
            site=runtime.settings.site or None,
            sites=self._sites(),
            key_patterns=self._key_patterns(),
            view=list(members.view.order or [members.me]),
            numbers=dict(members.view.numbers.items()) or {members.me: 0},
            alive=sorted(members.alive()),
            undiallable=list(members.undiallable()),
            undiallable_by=list(self._primary_order.undiallable_by()),
            version_vector=as_dict(replica.durable.vv),
            clock=as_dict(replica.reported_clock),
            lamport=replica.durable.lamport,
            versions=committer.storage.count(),
            size_bytes=committer.storage.size_bytes,
            data=store.cap_usage(),
            unfolded=committer.result.unfolded,
            floor=as_dict(replica.durable.floor),
            compaction=store.compaction(),
            protocol=ProtocolVersions(
                version=protocol.version,
                speaks=protocol.speaks,
                held_back_by=list(protocol.held_back_by),
            ),
            commits=committer.commits,
            disk=store.disk(),
            disk_full=committer.disk_full,
            hash_mismatches=self._peer_vectors.hash_mismatches,
            peers=self._peer_status.peers(),
            group_count=1,
            other_group_counts={},
            similar_sites={},
        )

    def metrics(self) -> Iterator[Metric]:
        sites = self._sites().items()
        yield gauge(
            "kvs_site_primary",
            "1 for the primary of a site, as this node sees it.",
            {(name, site.primary): 1 for name, site in sites if site.primary},
            "site",
            "primary",
        )

    def _sites(self) -> dict[str, Site]:
        members, sites = self._members, dict[str, list[str]]()
        for name in members.view.order or (members.me,):
            if site := members.site_of(name):
                sites.setdefault(site, []).append(name)
        return {
            site: Site(members=names, primary=self._primary(site))
            for site, names in sites.items()
        }

    def _primary(self, site: str) -> Name | None:
        """Return the primary of a site, or of the cluster; None if it is unknown."""
        live_sites = map(self._members.sites.of, self._members.alive())
        if site != WHOLE_CLUSTER and site not in live_sites:
            return None
        order = self._primary_order.of(site)
        return next(iter(order.queue()), None)

    def _key_patterns(self) -> KeyPatterns:
        settings, rules = self._runtime.settings, self._runtime.key_rules
        wait = self._majority.obstacle() if rules.has_majority_keys else None
        return KeyPatterns(
            id_keys=list(settings.id_keys),
            ordered_keys=list(settings.ordered_keys),
            majority_keys=list(settings.majority_keys),
            local_keys=list(settings.local_keys),
            exempt_keys=list(settings.exempt_keys),
            found_majority_keys=rules.found_patterns(),
            majority_keys_wait=wait,
            other_patterns=list(self._pattern_report.mismatched_peers()),
            crossing=self._crossings.most_frequent(),
        )
