"""The router of a link that does not dial."""

from __future__ import annotations

from dataclasses import dataclass

from twisted_kvs.links.calls.reports import Addresses, Route


@dataclass
class FixedRoute:
    """A ``Router`` that ignores each route."""

    addresses: Addresses | None = None
    obstacle = ca_id = ""

    async def load(self) -> None:
        """Do nothing, since nothing is stored."""

    async def hear(self, cluster: str, route: Route | None) -> None:
        """Store nothing."""
