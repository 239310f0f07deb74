"""Ways to break the rules for Redis clients: order, renewals, databases, messages."""

from __future__ import annotations

from tests.simulation.mutations.broken_crdts import PROXY_REPORTS_CLOCK
from tests.simulation.mutations.mutation import History, Mutation

_STAYS = "reads_locally = self.readonly and needs is StepKind.READS"
_MAY_SEND = "return not (peer.silent or (request.runs_once and is_failing))"

MUTATIONS = (
    Mutation(
        "R59",
        "steps run together past a blocked client",
        "room and room.is_awaited(",
        "False and room.is_awaited(",
        "tests.resp.test_open_values.TogetherTests.test_blocked_client",
    ),
    Mutation(
        "R59",
        "steps with different tokens run together",
        " or step.token != token",
        "",
        "tests.resp.test_open_values.TogetherTests.test_tokens",
    ),
    Mutation(
        "R59",
        "steps run together at the cap",
        "or writes.refusal",
        "",
        "tests.resp.test_open_values.CapTests.test_each_step",
    ),
    Mutation(
        "R59",
        "a summary keeps the changes of steps that have failed together",
        " context.forget_changes()",
        " pass",
        "tests.resp.test_open_values.TogetherTests.test_failure",
    ),
    Mutation(
        "R57",
        "a summary keeps the changes of a failed step",
        "self.context.forget_changes()",
        "pass",
        "tests.resp.test_open_values.TogetherTests.test_failed_script",
    ),
    Mutation(
        "R59",
        "the first step waits for a summary that later steps need",
        "alone_until: int = 1",
        "alone_until: int = 0",
        "tests.resp.test_open_values.TogetherTests.test_progress",
    ),
    Mutation(
        "R30",
        "reads stay at their node",
        _STAYS,
        "reads_locally = needs is StepKind.READS",
        History("race apart=False; race draw=1 apart=False; race draw=2 apart=True"),
    ),
    Mutation(
        "R30",
        "blind writes stay at their node",
        _STAYS,
        "reads_locally = needs not in (StepKind.READS, StepKind.DECISION)",
        History("race apart=False; race draw=1 apart=False; race draw=2 apart=True"),
    ),
    Mutation(
        "R30",
        "the writes of a READONLY client stay at its node",
        _STAYS,
        "reads_locally = self.readonly",
        "tests.resp.test_order.HealthyTests.test_readonly",
    ),
    Mutation(
        "R59",
        "a step does not see the earlier ones of its request",
        "edits,\n            step.token,",
        "{}, step.token,",
        History(
            "race apart=False; race draw=1 apart=False; change_crdts_at_all draw=2"
        ),
    ),
    Mutation(
        "R60",
        "a turn has time for any amount of work",
        "self._now() - self._began_at <= TURN_BUDGET_S",
        "True",
        "tests.runtime.test_turn_budget.TurnBudgetTests.test_work_waits_for_the_next_turn",
    ),
    Mutation(
        "R57",
        "WATCH misses that a key was created and deleted",
        "[*competing(self._siblings(key)), *sealed]",
        "sealed",
        "tests.resp.test_order.HealthyTests.test_watch_of_an_absent_key",
    ),
    Mutation(
        "R57",
        "WATCH misses a write that a bulk seal has replaced",
        "self.sealed_keys.add(key, before, bulk.version)",
        "pass",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_deleted",
    ),
    Mutation(
        "R57",
        "WATCH misses a write that a single seal has replaced",
        "self.sealed_keys.add(seal.key, siblings, seal)",
        "pass",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_expired",
    ),
    Mutation(
        "R57",
        "WATCH takes a write from before it for a change",
        " if not covers(seen, dot)]",
        "]",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_deleted",
    ),
    Mutation(
        "R57",
        "WATCH trusts a record of seals that has overflowed",
        "self.lose(self._old_upto)",
        "pass",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_too_many_to_remember",
    ),
    Mutation(
        "R57",
        "WATCH trusts a record of seals after a restart",
        "self.lose(stored)",
        "pass",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_restart",
    ),
    Mutation(
        "R57",
        "WATCH misses the seals of a stage",
        " or stage.seals_keys:",
        ":",
        "tests.resp.test_watched_absence.WatchedAbsenceTests.test_replica_that_was_away",
    ),
    Mutation(
        "R31",
        "a renewal gets a new timestamp",
        "version_ts=renewed.get(key, ts) if renewed else ts",
        "version_ts=ts",
        History("put node=n0; advance milliseconds=200; renew"),
    ),
    Mutation(
        "R31",
        "a renewal has no effect",
        "renewed = KeyValue(stored.value, expires)",
        "renewed = stored",
        "tests.resp.test_renewals.RenewalTests.test_the_longest_renewal_wins",
    ),
    Mutation(
        "R31",
        "a renewal has no effect on a version that it cannot replace",
        "version := shown_among(version, concurrent)",
        "version",
        "tests.resp.test_renewals.RenewalTests.test_a_session_from_the_other_side",
    ),
    Mutation(
        "R31",
        "the shortest renewal wins",
        "return version.expires or COUNTER_MAX + 1, rank(version)",
        "return -(version.expires or COUNTER_MAX + 1), rank(version)",
        History(
            "put node=n0; advance milliseconds=700; partition members=n0; "
            "advance milliseconds=4000; renew; heal"
        ),
    ),
    Mutation(
        "R31",
        "the past of a renewal exceeds VV",
        "if is_derived and not leq(past, self.applied_vv):",
        "if is_derived and not self.applied_vv:",
        History("renew_deleted_value node=n0"),
    ),
    Mutation(
        "R31",
        "any node may renew a value, and a proxy reports its clock",
        "if not self._context.writes.may_renew(version):",
        "if not version:",
        "tests.resp.test_renewals.RenewalTests.test_what_a_proxy_has_kept",
        also=(PROXY_REPORTS_CLOCK,),
    ),
    # Simulated clients use only database 0, and neither publish nor subscribe.
    Mutation(
        "R35",
        "all databases have the same keys",
        "chr(database or DATABASES)",
        "chr(DATABASES)",
        "tests.resp.test_databases.DatabaseTests.test_they_are_apart",
    ),
    Mutation(
        "R35",
        "a list shows marked keys to HTTP clients",
        "return prefix or FIRST_PLAIN",
        "return prefix",
        "tests.resp.test_databases.DatabaseTests.test_http_sees_what_it_saw",
    ),
    Mutation(
        "R35",
        "a SCAN of database 0 leaves out the marked keys",
        "else [encoded, plain]",
        "else [plain]",
        "tests.resp.test_databases.DatabaseTests.test_they_are_apart",
    ),
    Mutation(
        "R36",
        "a late batch of messages, or a copy, is delivered",
        "if is_late or boot_id in",
        "if boot_id in",
        "tests.resp.test_pubsub.DeliveryTests.test_a_duplicate",
    ),
    Mutation(
        "R36",
        "a message does not carry the writes before it",
        "vector=past.vector",
        "vector={}",
        "tests.resp.test_pubsub.DeliveryTests.test_a_message_about_a_write",
    ),
    Mutation(
        "R36",
        "PUBLISH does not wait for the members",
        "filter(members.sites.is_local, queues)",
        "[members.me]",
        "tests.resp.test_pubsub.DeliveryTests.test_a_duplicate",
    ),
    Mutation(
        "R36",
        "an expiry is told while a renewal is on its way",
        "cursor, wall_us - GRACE_US)",
        "cursor, wall_us)",
        "tests.resp.test_notifications.EventTests.test_a_change_just_before_the_end",
    ),
    Mutation(
        "R36",
        "a seal is told as a deletion",
        "not (new.is_seal or lapsed or is_second)",
        "not (lapsed or is_second)",
        "tests.resp.test_notifications.EventTests.test_a_deletion_is_told_once",
    ),
    Mutation(
        "R36",
        "the time limit of PUBLISH includes the wait for earlier batches",
        "if latest <= since:",
        "if True:",
        "tests.resp.test_pubsub.FarTests.test_burst",
    ),
    Mutation(
        "R22",
        "the copy of a request that wrote nothing gets an answer of its own",
        "self._unwritten.get(options.id)",
        "self._unwritten.get('')",
        "tests.requests.write.test_copies.CopyTests.test_commands",
    ),
    Mutation(
        "R38",
        "a stopping primary goes on deciding",
        "return self._is_primary\n",
        "return self._is_primary or (self._resigned and self.last_decision > 0)\n",
        History("restart_primary drains=True; restart_primary draw=1 drains=True"),
    ),
    Mutation(
        "R38",
        "replicas that drain at the same time leave no primary",
        "if self._may_return and not self.queue():",
        "if False:",
        "tests.resp.test_failover.HandoverTests.test_all_replicas_drain",
    ),
    Mutation(
        "R38",
        "a replica takes over although a member objects",
        "if answer.objects:",
        "if False:",
        "tests.resp.test_failover.HandoverTests.test_one_link_is_cut",
    ),
    Mutation(
        "R38",
        "a replica takes over without the writes of its predecessor",
        "if not answer.vectors or await",
        "if answer or await",
        "tests.resp.test_failover.HandoverTests."
        "test_writes_that_only_a_removed_primary_has",
    ),
    Mutation(
        "R38",
        "a primary that has stepped down executes the requests that have waited",
        "order.is_primary or self._committer.is_failing",
        "True",
        "tests.resp.test_busy_node.ScriptTests.test_the_primary_steps_down",
    ),
    Mutation(
        "R38",
        "a node with a full disk stops before the members know it",
        "while order.has_unconfirmed() or (",
        "while not self.committer.is_failing and (",
        "tests.protocol.test_primary.StopTests.test_stop_with_a_full_disk",
    ),
    Mutation(
        "R38",
        "a primary closes its port before its last decision is on its disk",
        "is_stored = replica.durable_commit >= commit",
        "is_stored = True",
        "tests.requests.routing.test_policy.RaceTests."
        "test_a_stop_waits_for_a_slow_disk",
    ),
    Mutation(
        "R40",
        "a try at a distant primary is repeated too late",
        "ANSWER_TRIPS + 1 if request.options.attempt.tried else 2",
        "2",
        "tests.protocol.test_time_limits.RefusalTests."
        "test_second_try_at_a_distant_primary",
    ),
    Mutation(
        "R25",
        "the answer to a pull is ignored while an earlier vector is not covered",
        "del self._ahead[1:-2]",
        "if self._ahead:\n            return",
        "tests.protocol.test_reads.StalenessTests."
        "test_an_earlier_vector_is_not_covered",
    ),
    Mutation(
        "R58",
        "a peer is skipped without a reason",
        _MAY_SEND,
        f"peer.silent |= self.runtime.rng.random() < 0.1\n        {_MAY_SEND}",
        History(
            "race apart=False; race draw=1 apart=False; race draw=2 apart=False; "
            "race draw=3 apart=False; race draw=4 apart=False; "
            "race draw=5 apart=False",
            k=3,
            settings="ordinary",
        ),
    ),
    Mutation(
        "R58",
        "a busy primary is taken for a silent one",
        "awaited.silent_ticks = 0",
        "pass",
        "tests.resp.test_failover.SlownessTests."
        "test_a_plain_write_waits_for_a_slow_disk",
    ),
    Mutation(
        "R58",
        "the time at a busy primary counts as a wait for the next one",
        "min(now - self.tried_at, idle_s)",
        "now - self.tried_at",
        "tests.resp.test_failover.SlownessTests.test_late_refusals_of_a_busy_primary",
    ),
    Mutation(
        "R58",
        "a notice does not extend the primary's allowed silence",
        "self.members.expect_silence(peer)",
        "pass",
        "tests.resp.test_notices.NoticeTests.test_peers_wait",
    ),
    Mutation(
        "R58",
        "each step of a command waits again for a silent replica",
        "request.conditional or name not in silent",
        "True",
        "tests.requests.freshness.test_staleness.SilentReplicaTests."
        "test_only_a_condition_waits_again",
    ),
    Mutation(
        "R58",
        "each silent try of an increment begins its time limit again",
        "settings.dead_after_s if is_unanswered else",
        "0.0 if is_unanswered else",
        "tests.protocol.test_time_limits.ReplyTimeTests.test_many_silent_tries",
    ),
    Mutation(
        "R58",
        "a step that is sent again waits for a primary again",
        " - min(self.waited_s, settings.handover_s)",
        "",
        "tests.protocol.test_time_limits.SentBackTests.test_one_wait_for_a_primary",
    ),
    Mutation(
        "R58",
        "each follow-up request waits for a primary again",
        "await self.writes.route(request, budget)",
        "await self.writes.route(request, replace(budget, waited_s=0.0))",
        "tests.protocol.test_time_limits.FollowUpTests.test_one_wait_for_a_primary",
    ),
    Mutation(
        "R30",
        "a Redis write goes around a silent primary",
        "return placement.ordered and placement.outlasts_failover",
        "return False",
        "tests.simulation.workloads.test_redis_races.SlowPrimaryTests."
        "test_a_pause_of_two_seconds",
    ),
    Mutation(
        "R30",
        "a read after WATCH goes around a silent primary",
        " or bool(self.watched)",
        "",
        "tests.resp.test_pauses.PauseTests.test_a_read_after_watch_waits",
    ),
    Mutation(
        "R30",
        "a node that stops takes a waiting write beside the primary",
        "request.conditional or is_early",
        "request.conditional",
        "tests.resp.test_pauses.PauseTests.test_a_node_that_stops",
    ),
    Mutation(
        "R33",
        "an increment is repeated at the next primary",
        "if self._context.writes.is_repeat:",
        "if False:",
        "tests.resp.test_failover.RepeatTests.test_what_can",
    ),
    Mutation(
        "R33",
        "the steps that a repeat has left over are sent as new ones",
        "if isinstance(result, Repeated):",
        "if False:",
        "tests.resp.test_rests.RestTests.test_whatever_the_reason",
    ),
)
