"""Mutations of how a store hides expired values from listings (R24)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R24",
        "a value is hidden that a join may show",
        "if key not in still_shown]",
        "]",
        "tests.storage.sqlite.test_hiding.HidingTests.test_join_that_loses_its_ttl",
    ),
    Mutation(
        "R24",
        "listings pass over hidden values",
        " OR {IS_HIDDEN})",
        ")",
        "tests.storage.sqlite.test_hiding.HidingTests.test_steps_do_not_grow",
    ),
    Mutation(
        "R24",
        "values that arrive expired are not hidden",
        "(*row[:8], ~row[8])",
        "row",
        "tests.storage.sqlite.test_hiding.HidingTests.test_steps_do_not_grow",
    ),
    Mutation(
        "R24",
        "a winner is hidden without its loser",
        " AND NOT EXISTS ({_UNEXPIRED_SIBLINGS})",
        "",
        "tests.storage.sqlite.test_hiding.HidingTests."
        "test_expired_winner_hides_the_loser",
    ),
    Mutation(
        "R24",
        "a hidden value marks the wrong key",
        "json_group_array({KEY_HASH} %",
        "json_group_array(key_hash %",
        "tests.storage.sqlite.test_hiding.HidingTests."
        "test_expired_winner_hides_the_loser",
    ),
    Mutation(
        "R24",
        "a renewal of the marks drops those made meanwhile",
        "(self.table, self._next_table))",
        "(self.table,))",
        "tests.storage.sqlite.test_hiding.HidingTests.test_sibling_between_slices",
    ),
    Mutation(
        "R24",
        "of values that expire together, some stay hidden",
        "{IS_HIDDEN} AND NOT {_IS_PASSED}",
        "{IS_HIDDEN} AND expires > ?2",
        "tests.storage.sqlite.test_hiding.HidingTests.test_clock_is_set_back",
    ),
    Mutation(
        "R24",
        "a restart forgets that values are hidden",
        'store_meta(connection, "hidden"',
        'store_meta(connection, "other"',
        "tests.storage.sqlite.test_hiding.HidingTests.test_clock_is_set_back",
    ),
    Mutation(
        "R24",
        "a listing jumps although the clock was set back",
        "if may_jump and (",
        "if (",
        "tests.storage.sqlite.test_hiding.HidingTests.test_clock_is_set_back",
    ),
    Mutation(
        "R24",
        "a value is shown again without its tombstone",
        "self.marks.mark([*map(key_hash, keys)])",
        "pass",
        "tests.storage.sqlite.test_hiding.HidingTests."
        "test_deleted_value_does_not_return",
    ),
    Mutation(
        "R24",
        "a listing shows a dominated row of a stage",
        "if not lone or self._tally.valid:",
        "if not lone:",
        "tests.storage.sqlite.test_hiding.HidingTests.test_dominated_row_of_a_stage",
    ),
)
