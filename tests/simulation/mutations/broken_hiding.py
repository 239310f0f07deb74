"""Mutations of how a store hides expired values from listings (R24)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R24",
        "listings pass over hidden values",
        " OR {IS_HIDDEN})",
        ")",
        "tests.storage.sqlite.test_hiding.HidingTests.test_steps_do_not_grow",
    ),
)
