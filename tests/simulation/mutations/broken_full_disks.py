"""Ways to break R6 for replicas whose disks have room for deletes only."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R6",
        "a checkpoint needs more room than the ballast has",
        " or outgrows_ballast:",
        ":",
        "tests.storage.sqlite.test_files.BallastTests.test_enough_for_a_checkpoint",
    ),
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
    Mutation(
        "R11",
        "a long value is rewritten on a full btrfs",
        "if avoids_rewrites and compaction.has_long_value_with_past(before):",
        "if False:",
        "tests.protocol.test_full_disks.RewriteTests.test_beside_a_short_sibling",
    ),
    Mutation(
        "R11",
        "a long value keeps its past when the disk has room again",
        "and last.avoids_rewrites == self.avoids_rewrites",
        "",
        "tests.protocol.test_full_disks.RewriteTests.test_until_there_is_room",
    ),
    Mutation(
        "R11",
        "an emptied CRDT is not sealed on a full btrfs",
        "needs_seal = is_sealer and compaction.awaits_seal(",
        "needs_seal = is_sealer and not avoids_rewrites and compaction.awaits_seal(",
        "tests.protocol.test_full_disks.RewriteTests.test_emptied_by_a_merge",
    ),
    Mutation(
        "R11",
        "compaction backs off from the long values of a full btrfs",
        "if goal.avoids_rewrites:",
        "if False:",
        "tests.protocol.test_full_disks.RewriteTests.test_no_backoff",
    ),
    Mutation(
        "R11",
        "a pass goes on rewriting when btrfs becomes full",
        "and (goal.avoids_rewrites or not self._storage.avoids_rewrites)",
        "",
        "tests.protocol.test_full_disks.RewriteTests.test_during_a_pass",
    ),
)
