"""Ways to break R6 for replicas whose disks have room for deletes only."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str) -> Mutation:
    named = f"tests.protocol.test_full_disks.{test}"
    return Mutation("R6", says, ((old, new),), test=named)


FULL_DISKS = (
    Mutation(
        "R6",
        "a checkpoint needs more room than the ballast has",
        ((" or outgrows:", ":"),),
        test="tests.storage.sqlite.test_files.BallastTests.test_enough_for_a_checkpoint",
    ),
    _broken(
        "writes use the room that is kept for deletes",
        "return StorageFull(_DISK_FULL)",
        "return None",
        "ShortTests.test_all_replicas",
    ),
    _broken(
        "a primary without room stays although another replica has some",
        "else int(committer.is_short)",
        "else 0",
        "ShortTests.test_a_replica_with_room_is_the_primary",
    ),
    _broken(
        "a replica that could not store the last writes becomes the primary",
        "tier = 2 if committer.falls_behind",
        "tier = 1 if committer.falls_behind",
        "ShortTests.test_a_replica_that_is_behind_is_not",
    ),
    _broken(
        "deletes outrun a replica with a full disk",
        "if is_bulk_delete and",
        "if False and",
        "ShortTests.test_deletes_wait_for_a_slow_replica",
    ),
    _broken(
        "one full disk makes a cache evict",
        "replica_set.of(name).place > TIER",
        "True",
        "ShortTests.test_a_cache_evicts",
    ),
    _broken(
        "a cache evicts keys that cannot end the shortage",
        " and self._can_end_shortage():",
        ":",
        "ShortTests.test_no_eviction_in_vain",
    ),
    _broken(
        "a rewrite that cannot fit is committed",
        "if size > SMALL_BYTES:",
        "if False:",
        "ShortTests.test_a_rewrite_that_does_not_fit",
    ),
    _broken(
        "a site keeps a primary without room",
        "return place // TIER, members",
        "return 0, members",
        "SiteTests.test_another_site_stands_in",
    ),
)
