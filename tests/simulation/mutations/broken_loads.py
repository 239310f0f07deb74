"""Ways to let long values take a node's memory, or to lose one too early (R64)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_STORE = "tests.storage.sqlite.test_replaced."
_LOADS = "tests.protocol.test_loaded_bytes."
_UNREAD = "tests.protocol.test_unread_values."

MUTATIONS = (
    Mutation(
        "R64",
        "a commit erases all values that it removes",
        "WHERE {_LISTED} AND {_IS_SHORT}",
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
        "self.hold(noted if holds else ())",
        "pass",
        _STORE + "OutlineTests.test_values_stay_until_the_commit_is_published",
    ),
    Mutation(
        "R64",
        "a batch loads all hashes that it replaces in one turn",
        "        loaded_bytes += cost\n",
        "",
        _LOADS + "HashTests.test_batch_that_deletes",
    ),
    Mutation(
        "R64",
        "the remains of a hash keep its contents",
        "            _drop_contents(state)\n",
        "",
        "tests.core.replica.test_remains.RemainsTests.test_long_contents_and_names_are_dropped",
    ),
    Mutation(
        "R64",
        "the remains of a hash forget its increments",
        "mark, has_shares = pack_cell(cell), bool(cell.shares)",
        "mark = cell.entries[0][:TAG_BYTES] if cell.entries else bytes(TAG_BYTES)",
        "tests.core.replica.test_remains.RemainsTests.test_merge_with_concurrent_changes",
    ),
    Mutation(
        "R64",
        "a step keeps all values that it loads",
        "            self._kept_bytes += outline.length\n",
        "",
        _LOADS + "HashTests.test_script",
    ),
    Mutation(
        "R64",
        "the store erases a value that a snapshot shows",
        "        self._writer.replaced.hold_for(holder, dot)\n",
        "",
        _UNREAD + "ReadTests.test_long_read",
    ),
    Mutation(
        "R64",
        "keyspace events compare two versions without their values",
        "one, other = load(old), load(new)",
        "one, other = old, new",
        _UNREAD + "RenewalTests.test_derived_events",
    ),
)
