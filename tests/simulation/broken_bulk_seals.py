"""Ways to break bulk seals (R9)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_CORE = "tests.core.gc.test_bulk_seals.BulkSealTests"
_CLUSTER = "tests.protocol.test_seals.BulkSealTests"


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    return Mutation("R9", says, ((old, new),), test=test)


BULK_SEALS = (
    _broken(
        "a split leaves foreign keys in a bulk seal",
        'key if place == part else ""',
        "key",
        "tests.storage.sqlite.test_split_copy.SharedKeyTests.test_bulk_seal",
    ),
    _broken(
        "a bulk seal in a delta removes nothing",
        "self._apply_bulk(BulkSeal.of(version))",
        "pass",
    ),
    _broken(
        "a bulk seal in a stage removes nothing",
        "if not covers(applied, one.dot):",
        "if False:",
        f"{_CORE}.test_stage",
    ),
    _broken(
        "a bulk seal leaves the values that a stage hides",
        "bool(tally.valid or commit.validate)",
        "bool(commit.validate)",
        f"{_CORE}.test_tombstones_in_a_stage",
    ),
    _broken(
        "a node below its floor takes a bulk seal",
        " or not leq(floor, self._vv):",
        ":",
        f"{_CORE}.test_below_the_floor",
    ),
    _broken(
        "a pushed bulk seal does not raise the floor",
        "self._floor = join(floor, self._floor)",
        "pass",
        f"{_CORE}.test_passed_on",
    ),
    _broken(
        "a bulk seal removes concurrent writes",
        "if one.counter > past.get(one.actor, 0)]",
        "if False]",
        f"{_CORE}.test_concurrent_writes",
    ),
    _broken(
        "the feed omits the keys of a bulk seal",
        "in found if key[0] == BULK_SEALS]",
        "in found if False]",
        f"{_CORE}.test_feed",
    ),
    _broken(
        "a bulk seal leaves no graves",
        "self._graveyard.bury_bulk(lone)",
        "pass",
        f"{_CLUSTER}.test_only_graves_are_left",
    ),
    _broken(
        "a bulk seal hides expiries from a slow subscriber",
        "written = *commit.insert, *sealed",
        "written = commit.insert",
        f"{_CLUSTER}.test_notifications",
    ),
    _broken(
        "WATCH misses a key in a bulk seal",
        "self.bulk_sealed.add(bulk.version.key)",
        "pass",
        f"{_CLUSTER}.test_watch",
    ),
)
