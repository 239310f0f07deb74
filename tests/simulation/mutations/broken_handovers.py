"""Ways to break the handover of a primary that stops (R38)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R38",
        "a primary resigns while its successor is far behind",
        "await self._close_gap([o for o in orders if o.is_primary], room_s)",
        "None",
        "tests.resp.test_handover.HandoverTests.test_next_large_transaction",
    ),
    Mutation(
        "R38",
        "a primary stops before a full successor has tried its disk again",
        "0.0 if may_return else self._disk_retry_s()",
        "0.0",
        "tests.resp.test_handover.HandoverTests.test_successor_with_room_again",
    ),
    Mutation(
        "R38",
        "a primary takes a successor whose commit fails for one that has stopped",
        "self._successors.find_placeless() if orders and room_s else []",
        "[]",
        "tests.resp.test_handover.HandoverTests.test_successor_fills_at_the_last_write",
    ),
    Mutation(
        "R38",
        "a primary without a successor keeps its role while its disk stalls",
        "committer.is_stalled and not state_of(names[0]).has_place",
        "False",
        "tests.resp.test_handover.HandoverTests.test_stalled_primary_without_successor",
    ),
    Mutation(
        "R38",
        "a slow commit uses up the time of a replica without a place",
        "had_room_at = now  # ``room_s`` counts from the commit.",
        "pass",
        "tests.resp.test_handover.HandoverTests.test_slow_commit_without_successor",
    ),
    Mutation(
        "R38",
        "a primary keeps its durable writes from a replica until its last commit ends",
        "self._gossip_with([n for n in names if not self._has_room(n)])",
        "pass",
        "tests.resp.test_handover.HandoverTests.test_stall_after_durable_writes",
    ),
    Mutation(
        "R38",
        "a handover takes a large transfer for a stall",
        "self.parts_stored += 1",
        "pass",
        "tests.resp.test_handover.HandoverTests.test_large_transaction",
    ),
    Mutation(
        "R38",
        "a node that stops cuts off a running command",
        "if (is_working := self.is_working()) or has_worked:",
        "if is_working := False:",
        "tests.resp.test_handover.HandoverTests.test_long_command_of_own_client",
    ),
)
