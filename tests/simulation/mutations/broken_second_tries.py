"""Ways to break the rule for a node's second try of a write, R22."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_second_tries."
_SPARES = "if not (lacks_first and leq(version.past, replica.applied_vv))"


def _replaced(draw: int, before: str = "") -> History:
    scenario = f"replace_first_try node=n0 key=0 draw={draw}"
    return History(f"{before}advance milliseconds=12000; {scenario}", k=3)


MUTATIONS = (
    Mutation(
        "R22",
        "a second try has the time of its execution",
        "editor.dated(dating.ts), min(dating.ts, ts)",
        "editor.dated(dating.ts), ts",
        _replaced(0),
    ),
    Mutation(
        "R22",
        "a second try is dated by the forwarder's clock alone",
        "min(behind, default=own_us)",
        "own_us",
        _replaced(0, "skew node=n3 seconds=3600; "),
    ),
    Mutation(
        "R22",
        "a second try replaces a version whose past its node lacks",
        _SPARES,
        "if not lacks_first",
        _TESTS + "HttpTests.test_replaced_at_a_node_that_lacks_the_first_try",
    ),
    Mutation(
        "R22",
        "a second try replaces all that its forwarder has",
        "*pasts_without(versions, spared))",
        "*pasts_without(versions, ()))",
        _TESTS + "PlainWriteTests.test_replaced_at_the_forwarder",
    ),
    Mutation(
        "R22",
        "a second try trusts the ids after a restart",
        _SPARES,
        "if not leq(version.past, replica.applied_vv)",
        _TESTS + "RedisTests.test_ids_that_were_lost_in_a_restart",
    ),
    Mutation(
        "R22",
        "a second try replaces a later version below the floor",
        "self._second_tries.is_too_late(request)",
        "False",
        _TESTS + "RedisTests.test_ids_that_were_lost_and_a_past_that_was_forgotten",
    ),
    Mutation(
        "R22",
        "a second try spares each version with a later timestamp",
        _SPARES,
        "if True",
        _TESTS + "PlainWriteTests.test_a_second_try_replaces_a_value_from_a_fast_clock",
    ),
    Mutation(
        "R22",
        "a second try replaces a later write of the new primary",
        "or self._is_later(version, request)",
        "or False",
        _TESTS + "RedisTests.test_a_write_of_the_new_primary_is_not_lost",
    ),
    Mutation(
        "R22",
        "a conditional second try is dated before what it has read",
        "state = _dating_after_reads(state, batch)",
        "pass",
        _TESTS + "RedisTests.test_a_second_try_that_builds_on_such_a_write",
    ),
    Mutation(
        "R22",
        "a second try changes a CRDT with the present time",
        "if self._dated_us is None:",
        "if True:",
        _TESTS + "RedisTests.test_field",
    ),
)
