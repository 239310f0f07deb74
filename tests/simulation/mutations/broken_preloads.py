"""Ways to break the preloading of large values (R8); drawn histories have none."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R8",
        "a replica applies a push whose preloaded value it has dropped",
        ".with_preloaded(peer, request):",
        ".with_preloaded(peer, request) or request:",
        "tests.resp.test_large_values.PreloadTests.test_value_is_gone",
    ),
    Mutation(
        "R8",
        "gossip repeats a large value that is being pushed",
        "is_serving and self.large_values.is_under_way(vectors.vv)",
        "False",
        "tests.resp.test_large_values.PreloadTests.test_sent_once",
    ),
)
