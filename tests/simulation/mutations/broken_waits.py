"""Mutations that let waits add up, or end them with a needless error."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R58",
        "a step that is sent again waits for a primary again",
        " - routing.waited_s,",
        ",",
        "tests.protocol.test_time_limits.SentBackTests.test_one_wait_for_a_primary",
    ),
    Mutation(
        "R58",
        "each follow-up request waits for a primary again",
        "settings.request_s - min(waited_s, settings.handover_s)",
        "settings.request_s",
        "tests.protocol.test_time_limits.FollowUpTests.test_one_wait_for_a_primary",
    ),
    Mutation(
        "R58",
        "follow-up requests get nothing of the rest of the wait for a primary",
        "read_try_s if route.unanswered_tries else",
        "read_try_s if request.options.attempt.tried else",
        "tests.protocol.test_time_limits.FollowUpTests.test_whole_wait_for_a_primary",
    ),
    Mutation(
        "R55",
        "commands wait for a primary that only sends",
        "and unanswered_s < self.runtime.settings.dead_after_s",
        "",
        "tests.protocol.test_time_limits.DeafPrimaryTests.test_held_commands",
    ),
    Mutation(
        "R8",
        "a former primary acknowledges a write that its successor lacks",
        "bool(others) and others <= holders",
        "True",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_a_successor_lacks_the_write",
    ),
    Mutation(
        "R8",
        "a replica that stops gets speculative pushes",
        "in self._peers() if self._replica_set.of(peer).place]",
        "in self._peers()]",
        "tests.protocol.test_speculation.FullDiskTests.test_a_replica_has_just_stopped",
    ),
)
