"""The router of a link that does not dial, and so has no addresses."""

from __future__ import annotations

from twisted_kvs.links.calls.reports import Route


class FixedRoute:
    """A ``Router`` that ignores each route."""

    obstacle = ca_id = ""
    addresses = None

    async def load(self) -> None:
        """Do nothing, since nothing is stored."""

    async def hear(self, cluster: str, route: Route | None) -> None:
        """Store nothing."""
