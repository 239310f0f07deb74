"""
Ways to let a burst of deletes take a node's memory, or show an unread value (R64).
"""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_STORE = "tests.storage.sqlite.test_replaced."
_CLUSTER = "tests.protocol.test_big_deletes."

MUTATIONS = (
    Mutation(
        "R64",
        "a commit erases all values that it removes",
        "WHERE {_LISTED} AND {LENGTH} <= :long",
        "WHERE {_LISTED} AND :long",
        _STORE + "BoundTests.test_log_of_the_last_process",
    ),
    Mutation(
        "R64",
        "the memtable does not count the bytes that it removes",
        "self.memtable.plus(logged, removed_bytes)",
        "self.memtable.plus(logged)",
        _STORE + "BoundTests.test_small_commits",
    ),
    Mutation(
        "R64",
        "a demotion overwrites the whole store in one transaction",
        "with self.space.erasing_by_vacuum():",
        "if True:",
        _STORE + "BoundTests.test_demotion",
    ),
    Mutation(
        "R64",
        "a point read finds a replaced row",
        'f"version WHERE {NOT_REPLACED} AND {ANY_LIVENESS}"',
        'f"version WHERE {ANY_LIVENESS}"',
        _STORE + "WaitingTests.test_no_query_finds_them",
    ),
    Mutation(
        "R64",
        "the store erases an unread value before its commit is published",
        "self.replaced.hold()",
        "pass",
        _STORE + "OutlineTests.test_values_stay_until_the_commit_is_published",
    ),
    Mutation(
        "R64",
        "a burst loads all values that it replaces",
        'self._loaded_bytes += len(version.value or b"")',
        "pass",
        _CLUSTER + "BurstTests.test_returning_member",
    ),
    Mutation(
        "R64",
        "a read shows the placeholder of an unread value",
        "return self._with_values(key, revisions[0][1])",
        "return revisions[0][1]",
        _CLUSTER + "ReadTests.test_read_before_the_commit",
    ),
    Mutation(
        "R64",
        "a long read shows the placeholder of an unread value",
        "if any(map(is_unread, before)):",
        "if False:",
        _CLUSTER + "ReadTests.test_long_read",
    ),
    Mutation(
        "R64",
        "a command loads all values that it deletes",
        "            self._loaded_bytes += size\n",
        "",
        _CLUSTER + "BurstTests.test_flush",
    ),
)
