"""Ways to break how the source of a queue names and counts its batches."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_OFFERS = "tests.links.test_long_elements.RepeatedOfferTests"

MUTATIONS = (
    Mutation(
        "links",
        "an offer that runs again gives other elements the same id",
        "_new_id(call, last, digests)",
        "_stem(call)",
        f"{_OFFERS}.test_the_list_changes_between_the_offers",
    ),
)
