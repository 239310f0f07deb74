"""Ways to break paced, speculative and preloaded pushes (R8), and frames (R56)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

MUTATIONS = (
    Mutation(
        "R8",
        "a paced push waits for the next write",
        "            if queue.pause is None:",
        "            if False:",
        "tests.resp.test_write_copies.OneCopyTests.test_answer",
    ),
    Mutation(
        "R8",
        "a write leaves before its past is durable",
        "and leq(last.past, including(vv, last.dot))",
        "",
        "tests.protocol.test_speculation.HealthyTests.test_a_past_that_is_not_durable",
    ),
    Mutation(
        "R8",
        "a replica takes a speculative push although it has later writes",
        "leq(vv, upto)\n        ",
        "True\n        ",
        "tests.protocol.test_speculation.CrashTests.test_a_late_push",
    ),
    Mutation(
        "R8",
        "ids leave before their commit",
        "if has_ids or ",
        "if ",
        "tests.protocol.test_speculation.HealthyTests.test_ids_and_majority_keys",
    ),
    Mutation(
        "R8",
        "majority keys leave before their commit",
        " or one.request.options.placement.majority",
        "",
        "tests.protocol.test_speculation.HealthyTests.test_ids_and_majority_keys",
    ),
    Mutation(
        "R8",
        "a write that may have reached a peer runs again",
        "self._failed_pushes.may_have_spread(dot)",
        "False",
        "tests.protocol.test_speculation.FullDiskTests.test_no_answer",
    ),
    Mutation(
        "R8",
        "a write that no disk has is acknowledged",
        "if speculation and speculation.holders:",
        "if speculation:",
        "tests.protocol.test_speculation.FullDiskTests.test_no_disk_has_room",
    ),
    Mutation(
        "R8",
        "a rollback does not wait for the answers of peers",
        "while speculation.is_under_way and",
        "while False and",
        "tests.protocol.test_speculation.FullDiskTests.test_one_holder_of_a_lock",
    ),
    Mutation(
        "R8",
        "a plain write waits two seconds for a rollback",
        "until = min(until, due_at(began))",
        "pass",
        "tests.protocol.test_speculation.FullDiskTests."
        "test_no_answer_holds_up_no_plain_write",
    ),
    Mutation(
        "R8",
        "a write has one copy after its failed commit",
        "self._offer(speculation, self._placed())",
        "pass",
        "tests.protocol.test_speculation.FullDiskTests.test_the_write_counts_once",
    ),
    Mutation(
        "R8",
        "a takeover misses a speculative push that is not durable",
        "return push.last_dot if is_recent and",
        "return push.last_dot if False and",
        "tests.protocol.test_speculation.FullDiskTests.test_an_unanswered_trim",
    ),
    Mutation(
        "R38",
        "a replica consents to a takeover while it commits the primary's last push",
        "if (dot := self.speculative.awaited_write()) is not None:",
        "if (dot := None) is not None:",
        "tests.protocol.test_speculation.FullDiskTests"
        ".test_only_a_later_replica_has_the_trim",
    ),
    Mutation(
        "R8",
        "a read does not wait for its node's own commit",
        "while replica.is_committing(own_vv) and",
        "while False and",
        "tests.protocol.test_speculation.ReadTests.test_a_session_does_not_go_back",
    ),
    Mutation(
        "R8",
        "a client is notified of a write that the primary does not show",
        "is_welcome=not self.events.has_readers",
        "is_welcome=True",
        "tests.protocol.test_speculation.ReadTests.test_a_notification",
    ),
    Mutation(
        "R8",
        "a replica applies a push whose preloaded value it has dropped",
        ".with_preloaded(peer, request):",
        ".with_preloaded(peer, request) or request:",
        "tests.resp.test_large_values.PreloadTests.test_value_is_gone",
    ),
    Mutation(
        "R8",
        "gossip repeats a large value that is being pushed",
        "is_serving and self.large_values.is_under_way(vectors.vv)",
        "False",
        "tests.resp.test_large_values.PreloadTests.test_sent_once",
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
        "R38",
        "a primary keeps its role after a rollback",
        "self.primary_order.go_last()\n        self.primary_order.reconsider()\n"
        "        self.members.follow_view()",
        "self.members.follow_view()",
        "tests.protocol.test_sick_disks.FailingTests."
        "test_the_primary_steps_down_with_its_rollback",
    ),
    Mutation(
        "R38",
        "a takeover waits for a stalled replica without end",
        "self._runtime.now() < push.applied_at + limit_s",
        "True",
        "tests.protocol.test_sick_disks.StalledReplicaTests.test_only_copy",
    ),
    Mutation(
        "R23",
        "without sites, a replica whose disk stalls stays next in line",
        "or is_stalled or",
        "or (site and is_stalled) or",
        "tests.protocol.test_sick_disks.StalledReplicaTests.test_next_in_line",
    ),
    Mutation(
        "R38",
        "a stalled primary acknowledges after its failover",
        "self.primary_order.when_giving_way(self._abandon_decisions)",
        "pass",
        "tests.protocol.test_sick_disks.StallFailoverTests.test_one_winner",
    ),
    Mutation(
        "R38",
        "a stalled primary keeps forwarded requests waiting",
        "if self.primary_order.has_given_way:\n            return []",
        "if False:\n            return []",
        "tests.protocol.test_sick_disks.StallFailoverTests."
        "test_a_request_after_the_failover",
    ),
    Mutation(
        "R38",
        "a stalled primary gives way although all disks stall",
        "await self.committer.durable(self.replica.touch())",
        "pass",
        "tests.protocol.test_sick_disks.StallFailoverTests.test_all_disks_stall",
    ),
    Mutation(
        "R30",
        "reads wait for the primary's disk",
        "if is_slow and not",
        "if False and not",
        "tests.protocol.test_sick_disks.StalledPrimaryTests.test_reads_go_on",
    ),
    Mutation(
        "R30",
        "the primary shows an older state than a peer has shown in its place",
        "self.speculative.note_shown(found.payload.vector)",
        "pass",
        "tests.protocol.test_sick_disks.StalledPrimaryTests.test_no_read_goes_back",
    ),
    Mutation(
        "R56",
        "the first frame of a connection carries a write",
        "return self._question.repeatable and self.pool.may_try_frames",
        "return self.pool.may_try_frames",
        "tests.peers.test_frames.ProxyTests.test_no_request_fails",
    ),
)
