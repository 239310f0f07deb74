"""The base class of ``test_convergence.py``: runs many generated histories."""

from __future__ import annotations

import functools
from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.histories import Op, Ops, histories, seeded, shrunk
from tests.support.simulation.replicas import ReplicaWorld
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation.simulation import Simulation

Shape = dict[str, int]
"""The size of a cluster, as arguments of its class: nodes, keys, clients."""


class HistoryCase(SynchronousTestCase):
    """Runs many histories, and counts the events in all of them."""

    shapes: tuple[Shape, ...]
    """Each history runs on a cluster of one of these sizes."""
    drawn = 100
    """How many histories Hypothesis draws.  Other profiles scale this number."""
    seeds = 100
    """How many more histories come from a seeded random generator."""

    def run_history(self, history: list[Op], shape: Shape) -> Counter[str]:
        """Run one history and return its events; raise if it breaks a promise."""
        return ReplicaWorld(**shape).run(history).events

    def assert_converges(
        self, always: Ops, *sometimes: Ops, size: int = 60
    ) -> Counter[str]:
        """
        Run generated histories, and fail with a short one that breaks a promise.

        :param always: the operations that every history may have.
        :param sometimes: each history gets a random subset of these operations.
        :param size: the largest number of operations in a history.
        :returns: how often each event has happened.
        """
        events: Counter[str] = Counter()
        examples = settings().max_examples

        @settings(max_examples=max(1, self.drawn * examples // 100))
        @given(histories(always, *sometimes, size=size), st.sampled_from(self.shapes))
        def run_drawn(history: list[Op], shape: Shape) -> None:
            events.update(self.run_history(history, shape))

        run_drawn()
        for seed in range(self.seeds * examples // 100):
            shape = self.shapes[seed % len(self.shapes)]
            history = seeded(seed, always, *sometimes, size=size)
            try:
                events.update(self.run_history(history, shape))
            except Exception as error:
                shortest = shrunk(history, functools.partial(self._fails, shape))
                self.fail(f"seed {seed}, {shape}: {shortest}\n{error!r}")
        return events

    def _fails(self, shape: Shape, history: list[Op]) -> bool:
        try:
            self.run_history(history, shape)
        except Exception:
            return True
        return False

    def assert_happened(self, events: Counter[str], **usual: int) -> None:
        """
        Fail if an event was too rare: a fault that never happened proves nothing.

        :param usual: how often each event happens with the default profile, at least.
            A fifth of that is enough, because each release of Hypothesis draws other
            histories.
        """
        share = min(1.0, settings().max_examples / 100) / 5
        counts = {event: events[event.replace("_", " ")] for event in usual}
        too_rare = {
            event: count
            for event, count in counts.items()
            if count < int(share * usual[event])
        }
        self.assertEqual(too_rare, {}, dict(events))


class WholeNodeCase(HistoryCase):
    """Whole nodes run in virtual time: they gossip, and choose their own roles."""

    shapes = ({"nodes": 5, "k": 2, "keys": 3, "seed": 2},)

    def run_history(self, history: list[Op], shape: Shape) -> Counter[str]:
        # Send each write in a message of its own, and demote soon, so that a short
        # history has interrupted transfers and many changes of roles.
        settings = Settings(delta_part_versions_max=1, fold_versions=1, demotion_s=3.5)
        simulation = Simulation(settings, older=False, sites=None, beside=None, **shape)
        return simulation.run(history).events
