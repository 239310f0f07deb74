"""Ways to let a node leave with the last copy of the data (R16)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_last_copy"

MUTATIONS = (
    Mutation(
        "R16",
        "a removal is answered before another replica has the data",
        'keeps_data = kind == "remove" and not force',
        "keeps_data = False",
        History("put node=n0; remove_replicas at_once=True force=False"),
    ),
    Mutation(
        "R16",
        "a removed node stops before another replica has the data",
        "obstacle = await self._wait_for_heir(members.me, own, self._may_find_heir)",
        "obstacle = None",
        History("put node=n0; remove_replicas at_once=True force=True"),
    ),
    Mutation(
        "R16",
        "a removed node asks only the members that it believes alive",
        "self._heirs(*silent) if members.removed else self._heirs()",
        "self._heirs()",
        f"{_TESTS}.StopTests.test_a_node_that_was_removed_long_ago_stops_at_once",
    ),
    Mutation(
        "R16",
        "a removed node relies on a member that has served before it died",
        "not any(map(self._serves, self._heirs()))",
        "not any(map(self._serves, self._possible_heirs()))",
        f"{_TESTS}.RemovalTests.test_a_busy_node_is_removed_at_a_removed_node",
    ),
    Mutation(
        "R16",
        "a member stops while the only other replica catches up",
        "if not members.removed and any(map(self._serves, self._heirs_in_reach())):",
        "if not members.removed:",
        f"{_TESTS}.StopTests.test_a_member_waits_for_a_replica_that_catches_up",
    ),
    Mutation(
        "R16",
        "a node relies on the copy of a replica that stops",
        "if not members.peer(n).is_stopping]",
        "]",
        f"{_TESTS}.StopTests.test_two_replicas_stop_together",
    ),
    Mutation(
        "R16",
        "a node with the last copy counts as dead after one missed probe",
        "while has_answered or not any(map(self._serves, self._heirs())):",
        "while has_answered:",
        f"{_TESTS}.RemovalTests.test_a_busy_node_is_not_taken_for_dead",
    ),
    Mutation(
        "R16",
        "writes that a replica has given up as lost count as copied",
        "has = below(report.vv, report.cuts_unknown_to(wanted))",
        "has = report.vv",
        f"{_TESTS}.RemovalTests.test_writes_that_the_successor_gives_up_are_no_copy",
    ),
    Mutation(
        "R16",
        "a node that has lost its disk goes on serving when it hears of its cluster",
        "return old.members == {name} and not all(map(old.knows, new.members))",
        "return False",
        "tests.cluster.test_joins.FounderTests.test_without_its_disk_and_without_seeds",
    ),
)
