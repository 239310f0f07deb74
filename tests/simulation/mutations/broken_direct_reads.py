"""Ways to break the rules for direct reads (R54) and forwarded SETs (R59)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R54",
        "a former primary answers a direct read",
        "self.primary_order.of(read.site).is_primary\n            and ",
        "",
        "tests.resp.test_direct_reads.DeclineTests.test_no_longer_the_primary",
    ),
    Mutation(
        "R54",
        "a direct read does not name the writes that its node has",
        "join(past.vector, self.speculative.to_read_at(primary))",
        "past.vector",
        "tests.resp.test_direct_reads.DeclineTests.test_primary_lacks_a_write",
    ),
    Mutation(
        "R54",
        "a GET of a majority key is a direct read",
        " if self._door.is_plain(key) else None",
        "",
        "tests.resp.test_direct_reads.DeclineTests.test_majority_keys",
    ),
    Mutation(
        "R59",
        "a locked key holds up the forwarded SETs of other clients",
        "is_first_forward and request.is_plain_set",
        "False",
        "tests.resp.test_forwarded_sets.ForwardedSetTests.test_locked_key",
    ),
)
