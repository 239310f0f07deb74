"""Ways to break bulk seals (R9)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R9",
        "a split leaves foreign keys in a bulk seal",
        'key if owner == part else ""',
        "key",
        "tests.storage.sqlite.test_split_copy.SharedKeyTests.test_bulk_seal",
    ),
    Mutation(
        "R9",
        "a bulk seal in a delta removes nothing",
        "self._apply_bulk(BulkSeal.of(version))",
        "pass",
        "tests.core.gc.test_bulk_seals.BulkSealTests.test_delta",
    ),
    Mutation(
        "R9",
        "a node below its floor takes a bulk seal",
        " or not leq(floor, self.applied_vv):",
        ":",
        "tests.core.gc.test_bulk_seals.BulkSealTests.test_below_the_floor",
    ),
    Mutation(
        "R9",
        "a pushed bulk seal does not raise the floor",
        "self.set_floor(join(floor, self.applied_floor))",
        "pass",
        "tests.core.gc.test_bulk_seals.BulkSealTests.test_passed_on",
    ),
    Mutation(
        "R9",
        "a bulk seal removes concurrent writes",
        "if one.counter > past.get(one.actor, 0)]",
        "if False]",
        "tests.core.gc.test_bulk_seals.BulkSealTests.test_concurrent_writes",
    ),
    Mutation(
        "R9",
        "the feed omits the keys of a bulk seal",
        "in changes if key[0] == BULK_SEALS]",
        "in changes if False]",
        "tests.core.gc.test_bulk_seals.BulkSealTests.test_feed",
    ),
    Mutation(
        "R9",
        "a bulk seal leaves no graves",
        "self.graveyard.bury_bulk(values.load(only))",
        "pass",
        "tests.protocol.test_seals.BulkSealTests.test_only_graves_are_left",
    ),
)
