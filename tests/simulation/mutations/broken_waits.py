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
        "R58",
        "a new wait for a primary replaces the last one",
        "while waits and waits[0][1] < now - self.runtime.settings.request_s:",
        "while waits:",
        "tests.protocol.test_time_limits.SentBackTests.test_a_later_wait",
    ),
    Mutation(
        "R58",
        "a step that is sent again pulls again",
        "recent=False, waited_s=waited_s",
        "waited_s=waited_s",
        "tests.protocol.test_time_limits.SentBackTests.test_one_pull",
    ),
    Mutation(
        "R59",
        "the rest of a shared request waits again",
        "self._again(route, began)",
        "route",
        "tests.protocol.test_time_limits.SentBackTests.test_one_wait_for_a_primary",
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
        "a rollback ignores how long a plain write has waited",
        "due_at = min(due_at, one.deadline - try_s)",
        "pass",
        "tests.protocol.test_speculation.FullDiskTests.test_no_answer_after_a_pull",
    ),
    Mutation(
        "R8",
        "the wait for peers delays the next try of a full disk",
        "max(retry_at - self.clock.seconds(), 0)",
        "self.settings.full_disk_retry_s",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_no_answer_delays_no_recovery",
    ),
    Mutation(
        "R8",
        "a write gets an outdated error of the disk",
        " and self.committer.is_error_old:",
        " and False:",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_no_answer_delays_no_recovery",
    ),
    Mutation(
        "R8",
        "a former primary acknowledges no failed commit",
        "bool(others) and others <= holders",
        "False",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_all_successors_have_the_write",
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
    Mutation(
        "R8",
        "a primary whose next commit succeeds keeps its role after a rollback",
        "have.\n        self.primary_order.go_last()",
        "have.",
        "tests.protocol.test_speculation.FullDiskTests.test_room_before_the_rollback",
    ),
    Mutation(
        "R8",
        "a takeover waits for no write whose sender is back in the order",
        "not place or place != push.place",
        "not place",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_an_unanswered_trim_and_room_again",
    ),
    Mutation(
        "R55",
        "a message that was lost long ago ends the wait for a primary",
        "self._lacks_since - settings.write_try_s[0]",
        "-math.inf",
        "tests.protocol.test_time_limits.DeafPrimaryTests.test_one_lost_message",
    ),
    Mutation(
        "R16",
        "a slow command lets a closing connection drop the next one",
        "self._sent_at > self._until",
        "now > self._until",
        "tests.protocol.test_views.ClosingTests.test_slow_command",
    ),
)
