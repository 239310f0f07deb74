"""Ways to break paced and speculative pushes (R8), and their frames (R56)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_TESTS = "tests.resp.test_write_copies"

PACING = (
    Mutation(
        "R8",
        "the writes of a commit wait only for a copy of its last actor's",
        (("pushed.items())):", "pushed.items()))[-1:]:"),),
        test="tests.protocol.test_durability.DiskTests.test_two_actors_in_one_commit",
    ),
    Mutation(
        "R8",
        "a paced push waits for the next write",
        (("            if queue.pause is None:", "            if False:"),),
        test=f"{_TESTS}.OneCopyTests.test_answer",
    ),
    Mutation(
        "R8",
        "the push to a replica that has forwarded the write is paced",
        (("if peer in self.forwarders]", "if False]"),),
        test=f"{_TESTS}.TwoCopiesTests.test_forwarded",
    ),
    Mutation(
        "R8",
        "a node stops without its paced pushes",
        (("await self.pushes.finish()", "pass"),),
        test=f"{_TESTS}.OneCopyTests.test_stop",
    ),
)

_SPECULATION = "tests.protocol.test_speculation"

SPECULATION = (
    Mutation(
        "R8",
        "a write leaves before its past is durable",
        (("and leq(last.past, including(had, last.dot))", ""),),
    ),
    Mutation(
        "R8",
        "a replica takes a speculative push although it has later writes",
        (("leq(has, upto)\n", "True\n"),),
        test=f"{_SPECULATION}.CrashTests.test_a_late_push",
    ),
    Mutation(
        "R8",
        "ids leave before their commit",
        (("one.has_ids or ", ""),),
        test=f"{_SPECULATION}.HealthyTests.test_ids_and_majority_keys",
    ),
    Mutation(
        "R8",
        "majority keys leave before their commit",
        ((" or one.request.options.majority", ""),),
        test=f"{_SPECULATION}.HealthyTests.test_ids_and_majority_keys",
    ),
    Mutation(
        "R8",
        "a write that may have reached a peer runs again",
        (("self._failed.may_have_spread(dot)", "False"),),
        test=f"{_SPECULATION}.FullDiskTests.test_no_answer",
    ),
    Mutation(
        "R8",
        "a write that no disk has is acknowledged",
        (("if made and made.is_stored:", "if made:"),),
        test=f"{_SPECULATION}.FullDiskTests.test_no_disk_has_room",
    ),
    Mutation(
        "R8",
        "a rollback does not wait for the answers of peers",
        (("while made.is_under_way and", "while False and"),),
        test=f"{_SPECULATION}.FullDiskTests.test_one_holder_of_a_lock",
    ),
    Mutation(
        "R8",
        "a write has one copy after its failed commit",
        (("self._offer(made, self._peers())", "pass"),),
        test=f"{_SPECULATION}.FullDiskTests.test_the_write_counts_once",
    ),
    Mutation(
        "R8",
        "a takeover misses a speculative push that is not durable",
        (("return taken.last if is_recent and", "return taken.last if False and"),),
        test=f"{_SPECULATION}.FullDiskTests.test_an_unanswered_trim",
    ),
    Mutation(
        "R8",
        "a read does not wait for its node's own commit",
        (("while replica.is_committing(own) and", "while False and"),),
        test=f"{_SPECULATION}.ReadTests.test_a_session_does_not_go_back",
    ),
    Mutation(
        "R8",
        "a client is notified of a write that the primary does not show",
        ((" or self.events.has_readers", ""),),
        test=f"{_SPECULATION}.ReadTests.test_a_notification",
    ),
)

_SICK = "tests.protocol.test_sick_disks"

SICK_DISKS = tuple(
    Mutation(rule, what, ((old, new),), test=f"{_SICK}.{test}")
    for rule, what, old, new, test in (
        (
            "R38",
            "a primary keeps its role after a rollback",
            "self.primary_order.reconsider()\n        self.members.follow_view()",
            "self.members.follow_view()",
            "FailingTests.test_no_read_misses_the_write",
        ),
        (
            "R38",
            "a stalled replica objects although the next primary has the write",
            "answer.vectors and covers(answer.vectors.vv, dot)",
            "False",
            "StalledReplicaTests.test_handover",
        ),
        (
            "R38",
            "a takeover waits for a stalled replica without end",
            "self._runtime.now() < taken.at + limit_s",
            "True",
            "StalledReplicaTests.test_only_copy",
        ),
        (
            "R23",
            "without sites, a replica whose disk stalls stays next in line",
            "or is_stalled or",
            "or (site and is_stalled) or",
            "StalledReplicaTests.test_next_in_line",
        ),
        (
            "R30",
            "reads wait for the primary's disk",
            "if is_slow and not",
            "if False and not",
            "StalledPrimaryTests.test_reads_go_on",
        ),
        (
            "R30",
            "the primary shows an older state than a peer has shown in its place",
            "replica_set.note_shown(found.payload.vector)",
            "pass",
            "StalledPrimaryTests.test_no_read_goes_back",
        ),
        (
            "R30",
            "the primary forgets what a peer has shown of another site's writes",
            "meet(self._shown, replica.applied_vv)",
            "meet(self._shown, {replica.actor: 2**40})",
            "SiteTests.test_no_read_goes_back",
        ),
        (
            "R30",
            "without a primary, a replica hides the writes that it could not store",
            "if is_plain and disks",
            "if False and disks",
            "FailingTests.test_all_disks_fail",
        ),
    )
)

FRAMES = (
    Mutation(
        "R56",
        "the first frame of a connection carries a write",
        (("return self._question.repeatable and now >=", "return now >="),),
        test="tests.peers.test_frames.ProxyTests.test_no_request_fails",
    ),
)
