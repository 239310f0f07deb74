"""Runs written histories, such as ``"kill node=n0; heal"``, under the checkers."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites

LOCAL = "brisk and local"


def play(history: str, *, settings: str = "ordinary", **cluster: Any) -> Simulation:
    """
    Run a history in a new cluster, and wait for its answers; its faults go on.

    :param cluster: arguments of ``Simulation``.
    :raises Violation: if a promise is broken.
    """
    simulation = Simulation(replace(SETTINGS[settings], local_keys=("*",)), **cluster)
    for op in parse(history):
        simulation.step(op)
    simulation.clients.finish()
    return simulation


def play_at_sites(history: str, sites: Sites, **cluster: Any) -> None:
    """Play a history with a few seeds, since gossip can hide a fault."""
    for seed in range(4):
        play(history, seed=seed, nodes=len(sites.letters), sites=sites, **cluster)
