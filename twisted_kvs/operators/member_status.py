"""
What a node reports about the members of its cluster, and about their roles.

Rule: R37, nodes that join by themselves.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.options import WHOLE_CLUSTER
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.replication.catch_up.seed_join import SeedJoin
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.runtime.environment import Runtime

from .outage_trends import OutageTrends


@define(eq=False, repr=False, slots=False)
class MemberStatus:
    """Describes the view and the roles for operators; it changes nothing."""

    _runtime: Runtime
    _members: Members
    _standing: OwnStanding
    _primary_order: PrimaryOrder
    _seed_join: SeedJoin
    _trends: OutageTrends

    def roles(self) -> dict[str, object]:
        """
        Return the fields of the status that give this node's role, or why it has not
        joined, and that name the replicas and the primaries.
        """
        members, no_primary_s = self._members, self._trends.no_primary_s()
        hindrance = self._primary_order.hindrance
        return {
            "role": "replica" if members.is_replica else "proxy",
            "removed": members.removed,
            "joining": self._seed_join.obstacle,
            "standing": self._standing.level.name.lower(),
            "hindrance": hindrance and hindrance.name.lower(),
            "replica_count": members.k,
            "replicas": list(members.replicas()),
            "primary": self._primary(WHOLE_CLUSTER),
            "no_primary_s": None if no_primary_s is None else round(no_primary_s, 1),
            "site": self._runtime.settings.site or None,
            "sites": {
                site: {"members": names, "primary": self._primary(site)}
                for site, names in self._sites().items()
            },
        }

    def view(self) -> dict[str, object]:
        """Return the fields of the status that say which members this node reaches."""
        members, view = self._members, self._members.view
        return {
            "view": list(view.order) or [members.me],
            "numbers": dict(view.numbers) or {members.me: 0},
            "alive": sorted(members.alive()),
            "undiallable": members.undiallable(),
            "undiallable_by": self._primary_order.undiallable_by(),
        }

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_site_primary",
            "1 for the primary of a site, as this node sees it.",
            {
                (site, name): 1
                for site in self._sites()
                if (name := self._primary(site))
            },
            "site",
            "primary",
        )

    def _sites(self) -> dict[str, list[Name]]:
        """Return the members of each site that this node has heard of."""
        members, sites = self._members, dict[str, list[Name]]()
        for name in members.view.order or (members.me,):
            if site := self._members.site_of(name):
                sites.setdefault(site, []).append(name)
        return sites

    def _primary(self, site: str) -> Name | None:
        """Return the primary of a site, or of the cluster; None if it is unknown."""
        live_sites = map(self._members.sites.of, self._members.alive())
        if site != WHOLE_CLUSTER and site not in live_sites:
            return None
        order = self._primary_order.of(site)
        return next(iter(order.queue()), None)
