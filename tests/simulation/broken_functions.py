"""Ways to break the replication of functions (R61)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_CLUSTER = "tests.resp.test_functions.ClusterTests"


def _broken(says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation("R61", says, ((old, new),), test=test)


FUNCTIONS = (
    _broken(
        "one sibling of the catalog hides the others",
        "[_decode_stored(value[1:]) for value in values]",
        "[_decode_stored(value[1:]) for value in values[:1]]",
        f"{_CLUSTER}.test_partition",
    ),
    _broken(
        "the catalog forgets a deleted library at once",
        "deleted[:-LIBRARIES_MAX]",
        "deleted",
        f"{_CLUSTER}.test_partition",
    ),
    _broken(
        "the clock decides between consecutive loads",
        "max(x, keyspace.wall_us)",
        "keyspace.wall_us",
        f"{_CLUSTER}.test_clock_behind",
    ),
    _broken(
        "a library stays in its group",
        "await shards.spread_catalog()",
        "pass",
        "tests.groups.test_catalogs.CatalogTests.test_one_load",
    ),
    _broken(
        "a split gives the catalog to one group",
        "elif key == CATALOG:",
        "elif False:",
        "tests.storage.sqlite.test_split_copy.SharedKeyTests.test_catalog",
    ),
)
