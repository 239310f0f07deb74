"""Runs written histories under all checkers."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.simulation.histories import SETTINGS, Plan, run
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites

LOCAL = "brisk and local"


class HistoryCase(SynchronousTestCase):
    """Each history keeps the seed and the cluster with which it was found."""

    def assert_passes(self, history: str, **plan: Any) -> None:
        """Run operations such as ``"slow 0 900; kill 0"``; a checker may raise."""
        operations = tuple(
            tuple(word if word.isidentifier() else int(word) for word in step.split())
            for step in history.split(";")
        )
        plan = {"keys": 1, "settings": "ordinary", "older": False, "faults": (), **plan}
        simulation = run(Plan(history=operations, **plan))
        self.assertGreaterEqual(simulation.operations, len(operations))


class SitesCase(SynchronousTestCase):
    """Each history runs with a few seeds, since gossip can hide its fault."""

    def assert_passes(
        self,
        history: str,
        sites: Sites,
        *,
        k: int,
        settings: str = "ordinary",
        older: bool = False,
    ) -> None:
        """Run operations such as ``"slow 0 900; kill 0"``; a checker may raise."""
        for seed in range(4):
            simulation = Simulation(
                SETTINGS[settings],
                seed=seed,
                nodes=len(sites.letters),
                k=k,
                sites=sites,
                older=older,
            )
            for name, *numbers in map(str.split, history.split(";")):
                simulation.step((name, *map(int, numbers)))
            simulation.clients.finish()
