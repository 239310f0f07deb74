"""Mutations of how a store hides expired values from listings (R24)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation


def _broken(says: str, old: str, new: str, test: str) -> Mutation:
    name = f"tests.storage.sqlite.test_hiding.HidingTests.test_{test}"
    return Mutation("R24", says, ((old, new),), test=name)


HIDING = (
    _broken(
        "a value is hidden that a join may show",
        "if key not in kept]",
        "]",
        "join_that_loses_its_ttl",
    ),
    _broken(
        "listings pass over hidden values", " OR {IS_HIDDEN})", ")", "steps_do_not_grow"
    ),
    _broken(
        "values that arrive expired are not hidden",
        "(*row[:8], ~row[8])",
        "row",
        "steps_do_not_grow",
    ),
    _broken(
        "a winner is hidden without its loser",
        " AND NOT EXISTS ({_LASTING})",
        "",
        "expired_winner_hides_the_loser",
    ),
    _broken(
        "a hidden value marks the wrong key",
        "json_group_array({KEY_HASH} %",
        "json_group_array(key_hash %",
        "expired_winner_hides_the_loser",
    ),
    _broken(
        "a renewal of the marks drops those made meanwhile",
        "(self.table, self._next))",
        "(self.table,))",
        "sibling_between_slices",
    ),
    _broken(
        "of values that expire together, some stay hidden",
        "{IS_HIDDEN} AND NOT {_IS_PASSED}",
        "{IS_HIDDEN} AND expires > ?2",
        "clock_is_set_back",
    ),
    _broken(
        "a restart forgets that values are hidden",
        "VALUES ('hidden', ?)",
        "VALUES ('other', ?)",
        "clock_is_set_back",
    ),
    _broken(
        "a listing jumps although the clock was set back",
        "if may_jump and (",
        "if (",
        "clock_is_set_back",
    ),
    _broken(
        "a value is shown again without its tombstone",
        "self.marks.mark([*map(key_hash, keys)])",
        "pass",
        "deleted_value_does_not_return",
    ),
    _broken(
        "a listing shows a dominated row of a stage",
        "if not lone or self._tally.valid:",
        "if not lone:",
        "dominated_row_of_a_stage",
    ),
)
