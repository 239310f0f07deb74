"""
Plans for short simulation runs of clusters at two or three distant sites (R39).

Each is the plan of another kind of short run, with its nodes placed at sites.  Races of
concurrent Redis clients and faults of whole sites are put between its operations.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from random import Random

from .fault_kinds import SITE_FAULTS
from .histories import CLIENTS, Plan
from .world.sites import FAR_S, Sites

LAYOUTS = (*["aabb"] * 3, "abc", "abc", "aaabb", "abab", "aab", "abb", "abb", "ab")
ROUND_TRIPS_MS = (0, 20, 80, 80, 140, 250, 300)
_CUTS, _RESTARTS = (fault.ops for fault in SITE_FAULTS)


def at_sites(plan: Plan, allowed: Collection[str]) -> Plan:
    """
    Return a simulation plan with its nodes placed at sites, and with races of clients
    and faults of sites inserted at random, by the plan's seed.
    """
    rng = Random(f"sites {plan.seed}")
    sites = Sites(rng.choice(LAYOUTS), rng.choice(ROUND_TRIPS_MS), rng.random() < 0.85)
    extra = [rng.choice(("race", "race", "script", "publish", "race_compare_and_set"))]
    if "partition" in allowed and rng.random() < 0.35:
        extra.append("cut_site")
    if "stop" in allowed and rng.random() < 0.15:
        extra.append("restart_site")
    able, history = {**CLIENTS, **_CUTS, **_RESTARTS}, list(plan.history)
    for name in extra:
        op = name, *map(rng.choice, able[name])
        history.insert(rng.randint(1, len(history)), op)
    settings = rng.choice((*[plan.settings] * 5, "ordinary", "brisk and local"))
    if settings == "small limits" and sites.round_trip_ms / 1000 > FAR_S:
        # One version for each round trip is less than the clients write.
        settings = "brisk"
    return replace(
        plan,
        nodes=len(sites.letters),
        sites=sites,
        settings=settings,
        history=tuple(history),
    )
