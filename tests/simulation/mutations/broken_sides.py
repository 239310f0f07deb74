"""Ways to break how clients find one side of a partition."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_RANKS = "tests.operators.test_sides.RankTests"
_QUESTIONS = "tests.resp.test_sides.QuestionTests"
_MOVES = "tests.resp.test_sides.MoveTests"

MUTATIONS = (
    Mutation(
        "R23",
        "two halves are both fallback sides",
        "2 * len(side) + (order[0] in side) > len(order)",
        "2 * len(side) > len(order)",
        f"{_RANKS}.test_the_first_member_breaks_a_tie",
    ),
    Mutation(
        "R23",
        "a whole site without the majority sends its clients away",
        "if all(is_present):",
        "if False:",
        "tests.operators.test_sides.SiteTests.test_a_whole_site_keeps_its_clients",
    ),
    Mutation(
        "R23",
        "all fallback sides have one rank",
        "return 1 + [*is_present, True].index(True)",
        "return 1",
        f"{_RANKS}.test_sides_without_a_majority_have_an_order",
    ),
    Mutation(
        "R23",
        "a heal puts two primaries on the main side",
        "self.rank != MAIN and self._has_second_primary(side)",
        "False",
        f"{_RANKS}.test_no_second_primary_on_the_main_side_during_a_heal",
    ),
    Mutation(
        "R23",
        "the survivor of crashes sends its clients away",
        "return not (peer.is_stopping or has_crashed)",
        "return True",
        f"{_QUESTIONS}.test_the_survivor_of_crashes_answers_at_once",
    ),
    Mutation(
        "R23",
        "a firewall that rejects packets counts as a crash",
        "peer.refused and not peer.has_hung",
        "peer.refused",
        f"{_RANKS}.test_members_that_fell_silent_before_they_refused_may_run",
    ),
    Mutation(
        "R23",
        "a fallback side has the last word for subscribers",
        "self._node_has_gone |= is_cut and side.rank == MAIN",
        "pass",
        f"{_QUESTIONS}.test_the_majority_has_the_last_word_for_subscribers",
    ),
    Mutation(
        "R23",
        "a fallback side closes the connections of clients that have come back",
        "if connection.client.began < opened_before:",
        "if True:",
        f"{_MOVES}.test_a_late_first_client_stays",
    ),
    Mutation(
        "R23",
        "a node knows only the cluster clients that have asked it",
        "any(one.has_cluster_clients for one in addresses)",
        "False",
        f"{_MOVES}.test_a_cluster_client_sees_a_command_fail_that_has_not_run",
    ),
)
