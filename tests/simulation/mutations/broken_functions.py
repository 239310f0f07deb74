"""Ways to break the replication of functions (R61)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R61",
        "one sibling of the catalog hides the others",
        "[_decode_stored(value[1:]) for value in values]",
        "[_decode_stored(value[1:]) for value in values[:1]]",
        "tests.resp.test_functions.ClusterTests.test_partition",
    ),
    Mutation(
        "R61",
        "the catalog forgets a deleted library at once",
        "deleted[:-LIBRARIES_MAX]",
        "deleted",
        "tests.resp.test_functions.ClusterTests.test_partition",
    ),
    Mutation(
        "R61",
        "the clock decides between consecutive loads",
        "max(x, keyspace.wall_us)",
        "keyspace.wall_us",
        "tests.resp.test_functions.ClusterTests.test_clock_behind",
    ),
    Mutation(
        "R61",
        "a library stays in its group",
        "await client.shared.topology.shards.spread_libraries()",
        "pass",
        "tests.groups.test_catalogs.CatalogTests.test_one_load",
    ),
    Mutation(
        "R61",
        "a split gives the catalog to one group",
        "elif key == CATALOG or is_clear(key):",
        "elif is_clear(key):",
        "tests.storage.sqlite.test_split_copy.SharedKeyTests.test_catalog",
    ),
    Mutation(
        "R61",
        "a step drops the variables of its functions",
        "keyspace.scripts.keep_variables()",
        "pass",
        "tests.resp.test_variables."
        "VariablesTests.test_functions_share_them_until_the_next_load",
    ),
    Mutation(
        "R61",
        "a call changes variables that a long call has read",
        "admit(CATALOG)",
        "pass",
        "tests.resp.test_variables.VariablesTests.test_a_long_call_loses_no_count",
    ),
    Mutation(
        "R61",
        "all prefixes share the variables of a library",
        'stamp, token.prefix if token else "")',
        'stamp, "")',
        "tests.resp.test_variables.PrefixTests.test_each_prefix_has_its_own",
    ),
)
