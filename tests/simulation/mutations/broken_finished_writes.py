"""Ways to miss a finished write in a delete (R9), a condition (R23) or a read (R14)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_TESTS = "tests.protocol.test_finished_writes."
_LATER, _PUTS = _TESTS + "LaterDeleteTests.", _TESTS + "FinishedPutTests."
_OLD_VALUES = "tests.protocol.test_sick_disks.OldValueTests."
_CLOCKS = "tests.protocol.test_wrong_clocks.ReplacedCounterTests."
_TABLES = "tests.resp.test_crdts.ConflictTests.test_each_row"

MUTATIONS = (
    Mutation(
        "R9",
        "an HTTP delete of a missing key writes nothing",
        "len(self._members.view.entries) > 1 or ",
        "",
        History("delete_across_cut node=n1 way='HTTP' wait_ms=0"),
    ),
    Mutation(
        "R9",
        "a primary takes a sign of life for a lease",
        "if replica_set.last_lease(name).before(leased)",
        "if name not in self._members.alive()",
        History("delete_across_cut node=n0 way='DEL' wait_ms=0"),
    ),
    Mutation(
        "R9",
        "a delete of a local key is sure of the other sites",
        "self._primary_order.is_primary and not self._is_local(key)",
        "self._primary_order.is_primary",
        _TESTS + "DistantPutTests.test_a_delete_of_a_local_key_wins",
    ),
    Mutation(
        "R9",
        "a delete with an Idempotency-Key leaves no record",
        "return bool(request.options.id) and not is_forwarding_id(request.options.id)",
        "return False",
        _LATER + "test_a_repeated_delete_spares_a_newer_value",
    ),
    Mutation(
        "R23",
        "a write does not wait for the primary",
        "limits[primary] = now + wait_s",
        "pass",
        _PUTS + "test_the_primary_has_it",
    ),
    Mutation(
        "R23",
        "a write ignores a lease",
        "limits = {} if is_local else dict(self._leases)",
        "limits = {}",
        _LATER + "test_a_lease_outlasts_a_failed_push",
    ),
    Mutation(
        "R23",
        "each answer to a pull counts as a lease",
        "if answer.lease and acked is not None:",
        "if acked is not None:",
        _LATER + "test_a_member_that_does_not_wait_gives_no_lease",
    ),
    Mutation(
        "R23",
        "each write waits for a primary that confirms nothing",
        "self._overdue.add(name)",
        "pass",
        _PUTS + "test_a_stalled_primary_delays_one_put",
    ),
    Mutation(
        "R23",
        "a primary that was silent is never awaited again",
        "self._overdue.discard(peer)",
        "pass",
        _PUTS + "test_writes_wait_again_when_the_primary_is_back",
    ),
    Mutation(
        "R23",
        "a condition is checked without asking the members",
        "self._finished_writes.check_asked(request)",
        "pass",
        _PUTS + "test_a_condition_sees_it_after_a_lost_push",
    ),
    Mutation(
        "R33",
        "a SET or DEL of a CRDT does not compete with plain values",
        "is_plain = content is None or _is_plain(content)",
        "is_plain = False",
        _TABLES,
    ),
    Mutation(
        "R33",
        "a SET or DEL is dated after the plain values that its CRDT has seen",
        "at_us = min(history.seen[self.writer], self._latest_us)",
        "at_us = max(history.seen[self.writer], history.seen.get(PLAIN, 0) + 1)",
        _CLOCKS + "test_the_later_set_wins",
    ),
    Mutation(
        "R33",
        "a SET or DEL does not compete after a plain value from the future",
        "for shared in PLAIN, LAGGING:",
        "for shared in (PLAIN,):",
        _CLOCKS + "test_the_later_delete_wins",
    ),
    Mutation(
        "R33",
        "a DEL competes with a stamp that is far ahead of its clock",
        "now_us if stamp > now_us + CLOCK_SLACK_US else NEVER",
        "NEVER",
        _CLOCKS + "test_a_delete_goes_by_the_corrected_clock",
    ),
    Mutation(
        "R33",
        "a SET or DEL competes with a stamp that many writers have raised",
        "if now_us <= lowest:",
        "if False:",
        "tests.core.crdt.test_replacing.ReplacingTests.test_after_many_writers",
    ),
    Mutation(
        "R14",
        "a replica that cannot store writes answers reads itself",
        "return [n for n in replica_set.serving_peers() if replica_set.of(n).keeps_up]",
        "return []",
        _OLD_VALUES + "test_reads_go_to_a_healthy_replica",
    ),
    Mutation(
        "R14",
        "a replica that cannot store writes does not mark its answers",
        "any(state.keeps_up or not leq(state.vv, vv) for state in states)",
        "False",
        _OLD_VALUES + "test_reads_are_marked_without_one",
    ),
    Mutation(
        "R14",
        "a proxy asks a replica that cannot store writes",
        "self._replica_set.of(name).hindrance in _STORES_NOTHING",
        "False",
        _OLD_VALUES + "test_reads_go_to_a_healthy_replica",
    ),
)
