"""
Redis clients that race at real nodes get replies that one Redis could give (R30).

``KVS_ORACLE_SEED`` chooses other histories.
"""

from __future__ import annotations

from contextlib import closing

from .harness import free_names
from .racing import RACES, Races, Server, demand_one_redis, whole_cluster
from .redis_servers import RedisServersCase


class OrderTests(RedisServersCase):
    """Clients race for a key or two."""

    def race(self, servers: list[Server]) -> None:
        """Run the histories, and check them."""
        with closing(Races(servers)) as races:
            for _ in range(RACES):
                races.race()
            demand_one_redis(races)

    def test_the_model(self) -> None:
        """The search explains all that a real Redis replies."""
        redis = self.start_redis(*free_names(1))
        self.race([Server(redis) for _ in range(4)])

    def test_nodes(self) -> None:
        """At three replicas and a proxy."""
        names = free_names(4)
        self.race(whole_cluster(self.start_nodes(names), names))
