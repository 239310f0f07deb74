"""Ways to break R6 for replicas whose disks have room for deletes only."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R6",
        "writes use the room that is kept for deletes",
        "return StorageFull(DISK_FULL)",
        "return None",
        "tests.protocol.test_full_disks.ShortTests.test_all_replicas",
    ),
    Mutation(
        "R6",
        "a primary without room stays although another replica has some",
        "LOW_ON_SPACE if committer.is_low_on_space else FREE_SPACE",
        "FREE_SPACE",
        "tests.protocol.test_full_disks.ShortTests."
        "test_a_replica_with_room_is_the_primary",
    ),
    Mutation(
        "R6",
        "a replica that could not store the last writes becomes the primary",
        "tier = FALLS_BEHIND",
        "tier = LOW_ON_SPACE",
        "tests.protocol.test_full_disks.ShortTests."
        "test_a_replica_that_is_behind_is_not",
    ),
    Mutation(
        "R6",
        "deletes outrun a replica with a full disk",
        "self._capacity.check_bulk_delete()",
        "pass",
        "tests.protocol.test_full_disks.ShortTests."
        "test_deletes_wait_for_a_slow_replica",
    ),
    Mutation(
        "R6",
        "one full disk makes a cache evict",
        "replica_set.of(name).is_low_on_space",
        "True",
        "tests.protocol.test_full_disks.ShortTests.test_a_cache_evicts",
    ),
    Mutation(
        "R6",
        "a cache evicts keys that cannot end the shortage",
        " and self._can_free_enough():",
        ":",
        "tests.protocol.test_full_disks.ShortTests.test_no_eviction_in_vain",
    ),
    Mutation(
        "R6",
        "a rewrite that cannot fit is committed",
        "self._capacity.check_large_write(size)",
        "pass",
        "tests.protocol.test_full_disks.ShortTests.test_a_rewrite_that_does_not_fit",
    ),
    Mutation(
        "R6",
        "a site keeps a primary without room",
        "return tier_of(self._place_of(name)), sites",
        "return 0, sites",
        "tests.protocol.test_full_disks.SiteTests.test_another_site_stands_in",
    ),
)
