"""Ways to break how the source of a queue names and counts its batches."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_OFFERS = "tests.links.test_long_elements.RepeatedOfferTests"
_IMPORTS = "tests.links.test_imports.RunningOfficeTests.test_imports_after_a_choice"

MUTATIONS = (
    Mutation(
        "links",
        "an offer that runs again gives other elements the same id",
        "_new_id(call, last, digests)",
        "_stem(call)",
        f"{_OFFERS}.test_the_list_changes_between_the_offers",
    ),
    Mutation(
        "links",
        "an offer that runs again for its pieces counts as a repeat",
        "any(not one.id.startswith(_stem(call)) for one in unconfirmed)",
        "bool(unconfirmed)",
        f"{_OFFERS}.test_a_member_of_the_shop_is_away",
    ),
    Mutation(
        "links",
        "a choice sets the total of a queue back",
        "if sent.total <= received.total:",
        "if True:",
        _IMPORTS,
    ),
    Mutation(
        "links",
        "a hold counts the elements again that an operator has given up",
        "start, end = self.given_up",
        "start, end = 0, 0",
        _IMPORTS,
    ),
)
