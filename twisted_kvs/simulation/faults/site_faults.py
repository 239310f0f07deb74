"""
Faults of a whole site: it is cut off, is behind NAT, or its nodes restart.

Rule: R39, sites.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.clients import Clients
from twisted_kvs.simulation.workloads.redis_races import RedisRaces
from twisted_kvs.simulation.world.network import NAT

from .injector import FaultInjector
from .quiet_periods import QuietPeriods


@define(eq=False, repr=False, slots=False)
class SiteFaults:
    """The operations that only histories with sites have."""

    _testbed: Testbed
    _clients: Clients
    _injector: FaultInjector
    _redis_races: RedisRaces
    _quiet_periods: QuietPeriods

    @operation
    def cut_site(self, node: int, milliseconds: int, dials_out: bool = False) -> None:
        """
        Cut a site off from all others, or let it only dial out; then let time pass.
        """
        testbed, inside = self._testbed, self._site_of(node)
        for name in map(testbed.at, inside):
            for index, other in enumerate(testbed.names):
                if index not in inside:
                    if not dials_out:
                        self._injector.block(name, other, "site cut")
                    self._injector.block(other, name, NAT if dials_out else "site cut")
        self._clients.advance(milliseconds)

    @operation
    def restart_site(self, node: int, draw: int) -> None:
        """Restart a site's first two nodes in order, while its Redis clients race."""
        self._redis_races.finish()
        self._quiet_periods.suspend_faults()
        for index in self._site_of(node)[:2]:
            for action in (self._injector.stop, self._injector.start):
                self._redis_races.race_beside(self._testbed.at(node), draw)
                self._clients.race_compare_and_set(0, draw)
                action(index)
                self._redis_races.finish()
            # The node takes over again a few round trips after its start.
            for _ in range(3):
                self._redis_races.race_beside(self._testbed.at(node), draw)
                self._testbed.cluster.advance(
                    self._testbed.cluster.network.round_trip_s
                )
            self._clients.advance(1000)
        self._testbed.events["site restarted"] += 1

    def _site_of(self, node: int) -> list[int]:
        """Return the indexes of all nodes at the site of ``node``."""
        locations = self._testbed.cluster.network.locations
        sites = [locations.get(name) for name in self._testbed.names]
        return [i for i, site in enumerate(sites) if site == sites[node % len(sites)]]
