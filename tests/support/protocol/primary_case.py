"""A simulated cluster across sites, whose primary moves."""

from __future__ import annotations

from tests.support.resp.sites_case import SitesCase
from twisted_kvs.replication.failover.handover import RETURN_S

SOON_S = RETURN_S + 5
"""The first return takes no longer."""


class PrimaryCase(SitesCase):
    """Follows the cluster's primary."""

    def primaries(self) -> list[int]:
        """List the running nodes that act as the primary of the cluster."""
        nodes = self.cluster.nodes
        return [
            at
            for at, name in enumerate(self.names)
            if name in nodes and nodes[name].primary_order.is_primary
        ]

    def seen_primaries(self, seconds: float) -> set[int]:
        """Let time pass; return all nodes that were the primary meanwhile."""
        seen: set[int] = set()

        def look() -> bool:
            seen.update(self.primaries())
            return False

        self.cluster.advance(seconds, until=look)
        return seen
