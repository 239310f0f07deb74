"""Ways to break the rules of replication and compaction, R1 to R12."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_WAITS_FOR_DISK = "await self.committer.durable(commit, with_others=True)"
_RANK = "return version.ts, name_order(version.origin), version.actor, version.counter"
_KEEPS_ALL = "return (*[x for x in siblings if not dominates(version, x)], version)"
_PAST = "past = join(self.replaced(write[0] for write in writes), payload.vector)"
_CLAIMS = "return self._delta(base, frontier, versions)"
_CHECKS_BASE = "if not self.holds_all or not leq(delta.base, self.applied_vv):"
_DROPS_SEALS = """\
            if version.is_seal:
                continue
"""
_IS_LEAVING = "if members.leaving(reported_at):"
_IS_REPORT = "if self.keeps(vectors.vv) and self.keeps(vectors.dropped):"
_FENCES = """\
        if not covers(self.claim, dot):
            return False
"""

MUTATIONS = (
    Mutation(
        "R1",
        "a restarted process keeps its actor and continues from the stored counter",
        "make_actor(name, rng.getrandbits(INCARNATION_BITS))",
        "make_actor(name, INCARNATION_BITS)",
        "tests.core.replica.test_replica.IdentityTests."
        "test_every_start_has_an_actor_of_its_own",
        also=(
            (
                "self.durable_commit = 0\n",
                "self.durable_commit = 0\n"
                "        self.writers.first.counter = "
                "self.applied_vv.get(self.actor, 0)\n",
            ),
        ),
    ),
    Mutation(
        "R2",
        "timestamps never decrease",
        "ts = min(max(wall_us + self.editor.clock_ahead_us, 0), COUNTER_MAX)",
        "old = [v for w in writes for v in self.antichains.applied(w[0])]\n"
        "        ts = max([wall_us, *(v.ts + 1 for v in old)])",
        "tests.core.replica.test_replica.WriteTests."
        "test_the_timestamp_is_the_wall_clock",
    ),
    Mutation(
        "R2",
        "whole seconds are compared, and microseconds are shown",
        _RANK,
        _RANK.replace("version.ts,", "version.ts // 1_000_000,"),
        "tests.core.test_versions.WinnerTests."
        "test_h1_three_orders_of_arrival_have_one_winner",
    ),
    Mutation(
        "R3",
        "the clock ignores the pasts of received versions (H7)",
        "self.hear_clock(version.upto)",
        "assert version",
        "tests.core.replica.test_replica.DeltaTests."
        "test_the_clock_takes_in_what_was_not_kept",
    ),
    Mutation(
        "R3",
        "a write does not come after its client's payload",
        _PAST,
        _PAST.replace(", payload.vector", ", EMPTY"),
        "tests.core.replica.test_replica.WriteTests."
        "test_a_vector_of_another_mapping_is_stored_as_it_is",
    ),
    Mutation(
        "R3",
        "a write is acknowledged before it is on disk",
        _WAITS_FOR_DISK,
        "self.committer.durable(commit).addErrback(lambda _: None)",
        History("slow node=n0 delay_ms=900; put node=n0; advance milliseconds=200"),
    ),
    Mutation(
        "R3",
        "an answer does not wait for a second replica to have the write",
        "await copied\n",
        "pass\n",
        "tests.requests.write.test_acks.AcksTests."
        "test_each_write_counts_the_copies_of_its_own",
    ),
    Mutation(
        "R4",
        "of two concurrent versions only the later one is kept (H1)",
        _KEEPS_ALL,
        f"{_KEEPS_ALL.replace('return', 'kept =')}\n    return (max(kept, key=rank),)",
        "tests.protocol.test_versions.ArrivalOrderTests."
        "test_h01_replicas_agree_in_whatever_order_they_hear",
    ),
    Mutation(
        "R5",
        "with equal timestamps, node names are compared as text",
        _RANK,
        _RANK.replace("name_order(version.origin)", "version.origin"),
        "tests.core.test_versions.WinnerTests."
        "test_h14_equal_timestamps_go_by_name_as_a_number",
    ),
    Mutation(
        "R6",
        "reads show writes that are not on disk yet",
        "siblings = self.antichains.durable(key)\n        upto = [",
        "siblings = self.antichains.applied(key)\n        upto = [",
        "tests.core.replica.test_replica.ReadTests."
        "test_commits_become_durable_one_by_one",
    ),
    Mutation(
        "R6",
        "a delta claims more than its snapshot contains",
        _CLAIMS,
        _CLAIMS.replace("frontier", "replica.applied"),
        History(
            "partition members=n0; put node=n0; advance milliseconds=1100; "
            "slow node=n0 delay_ms=900; put client=1 node=n0; "
            "advance milliseconds=50; heal; get node=n1; advance milliseconds=700"
        ),
    ),
    Mutation(
        "R7",
        "the base of a delta is not checked (H5)",
        _CHECKS_BASE,
        "if not self.holds_all:",
        "tests.protocol.test_deltas.DeltaTests."
        "test_h05_a_delta_for_lost_data_leaves_no_hole",
    ),
    Mutation(
        "R7",
        "a delta in parts becomes valid after its first part (H2)",
        "delta.versions, None, bool(delta.session), 0",
        "delta.versions, None, False, 0",
        "tests.protocol.test_deltas.PartTests."
        "test_h02_a_transfer_that_breaks_off_shows_nothing_of_itself",
    ),
    Mutation(
        "R7",
        "the rest of a delta leaves out what its first snapshot had not listed yet",
        "stage.staged[stage.last] = ",
        "stage.staged = dict(stage.claim)  # ",
        "tests.core.replica.test_staging.StageTests."
        "test_the_rest_has_all_that_was_not_listed",
    ),
    Mutation(
        "R7",
        "the clock ignores the pasts of versions received in parts",
        "self.hear_clock(stage.upto)",
        "assert stage",
        "tests.core.replica.test_staging.StageTests."
        "test_the_clock_moves_with_the_stage",
    ),
    Mutation(
        "R7",
        "a process can continue a delta in parts that another one began",
        "self._runtime.rng.getrandbits(NUMBER_BITS)",
        "NUMBER_BITS",
        "tests.replication.gossip.test_parts.SessionTests."
        "test_a_delta_ends_with_the_process_that_began_it",
    ),
    Mutation(
        "R7",
        "the abandoned deltas of one peer keep others from pulling",
        "receivers.count(transfer.peer) > 1",
        "transfer.peer == peer",
        "tests.protocol.test_deltas.AbandonedDeltaTests."
        "test_abandoned_deltas_of_one_peer",
    ),
    Mutation(
        "R7",
        "a resumed full join lists its live dots anew",
        "folded = not snapshot.result.unfolded",
        "folded = False",
        "tests.protocol.test_deltas.ResumedFullJoinTests."
        "test_finishes_under_steady_writes",
    ),
    Mutation(
        "R7",
        "a resumed full join keeps its list although the sender has compacted since",
        "and leq(delta.floor, join(fence.claim, stage.base))",
        "and fence",
        "tests.core.replica.test_staging.StageTests."
        "test_when_the_rest_continues_a_list",
    ),
    Mutation(
        "R8",
        "a push is accepted although versions before it are missing",
        "else vv.get(actor, 0) == counter - 1",
        "else vv.get(actor, 0) < counter",
        "tests.core.replica.test_replica.PushTests."
        "test_a_push_out_of_turn_changes_nothing",
    ),
    Mutation(
        "R9",
        "a tombstone is dropped when it is stable, without a seal (H4)",
        _DROPS_SEALS,
        _DROPS_SEALS.replace("is_seal", "value is None"),
        "tests.core.gc.test_compaction.SettledTests.test_what_is_shown_stays",
    ),
    Mutation(
        "R9",
        "no seal is ever written",
        "seal = seal and self.may_seal",
        "seal = False",
        "tests.core.replica.test_replica.SealTests."
        "test_the_seals_of_a_slice_are_one_batch",
    ),
    Mutation(
        "R9",
        "a seal is written while the clock is ahead of VV (H18)",
        "return leq(self.applied_clock, self.applied_vv)",
        "return True",
        "tests.protocol.test_compaction.SealTests."
        "test_h18_no_seal_over_what_was_merely_heard_of",
        also=(
            (
                "self.writers.begin(preceding, vv, writes=len(writes))",
                "self.writers.first, join(self.applied_vv, self.applied_clock)",
            ),
        ),
    ),
    Mutation(
        "R9",
        "seals do not wait for a slower replica",
        "while self._backpressure.outruns_pushes():",
        "while False:",
        "tests.protocol.test_seals.ManySealsTests.test_slow_replica",
    ),
    Mutation(
        "R10",
        "a node below the floor gets an ordinary delta (H11)",
        "is_full = not leq(frontier.floor, base)",
        "is_full = False",
        "tests.replication.compaction.test_deletes.ReturnTests."
        "test_a_removed_member_returns_with_old_data",
    ),
    Mutation(
        "R10",
        "a full join removes nothing",
        _FENCES,
        _FENCES.replace("if not covers(self.claim, dot)", "if self"),
        "tests.core.gc.test_fence.FenceTests."
        "test_it_dooms_what_the_claim_covers_and_the_list_lacks",
    ),
    Mutation(
        "R10",
        "a full join removes versions that its sender has never had",
        _FENCES,
        _FENCES.replace("if not covers(self.claim, dot)", "if not self"),
        "tests.core.gc.test_fence.FenceTests."
        "test_it_dooms_what_the_claim_covers_and_the_list_lacks",
    ),
    Mutation(
        "R10",
        "a node does not join the floors of its peers into its own",
        "floor = join(self.applied_floor, floor)\n        if vv",
        "floor = self.applied_floor\n        if vv",
        "tests.protocol.test_compaction.ReaderTests."
        "test_h16_the_payload_of_an_absent_key_covers_the_floor",
    ),
    Mutation(
        "R11",
        "pasts are forgotten without raising the floor",
        "self.set_floor(join(self.applied_floor, floor))\n                changed",
        "assert floor\n                changed",
        "tests.protocol.test_compaction.TombstoneTests."
        "test_a_stable_version_is_one_dot",
    ),
    Mutation(
        "R11",
        "a past is forgotten when only the dot of its version is stable",
        "and leq(upto, stable):\n            floor",
        "and version.counter <= stable.get(version.actor, 0):\n            floor",
        "tests.core.gc.test_compaction.SettledTests.test_what_is_shown_stays",
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten when only its dots are stable",
        "is not None and leq(pasts.upto, stable):",
        "is not None:",
        "tests.replication.compaction.test_deletes.CompactionTests."
        "test_what_waits_for_others_is_not_looked_at_all_the_time",
    ),
    Mutation(
        "R11",
        "a range of pasts is forgotten without raising the floor",
        "replica.raise_floor(pasts.upto)",
        "pass",
        "tests.replication.compaction.test_deletes.CompactionTests."
        "test_a_dead_member_holds_up_compaction_and_nothing_else",
        also=(
            (
                "if leq(pasts.upto, meet(self.durable.floor, self.applied_floor)):",
                "if pasts:",
            ),
        ),
    ),
    Mutation(
        "R11",
        "an empty CRDT keeps its past beside a tombstone",
        "v.value is not None or v.is_seal for v in siblings",
        "True for v in siblings",
        "tests.protocol.test_crdt_compaction.PassTests."
        "test_an_empty_value_beside_a_tombstone",
    ),
    Mutation(
        "R11",
        "a tombstone is rewritten just before its seal",
        "needs_seal or compaction.is_sealed_soon(before[0])",
        "needs_seal",
        "tests.protocol.test_seals.ManySealsTests.test_tombstones_are_not_rewritten",
    ),
    Mutation(
        "R12",
        "members that have not reported are ignored",
        "            return EMPTY\n        minimum",
        "            continue\n        minimum",
        "tests.core.gc.test_compaction.StableTests."
        "test_nothing_is_stable_while_one_has_not_reported",
    ),
    Mutation(
        "R12",
        "the last writes of removed members are ignored",
        _IS_LEAVING,
        "if False:",
        History("remove_during_write node=n0"),
    ),
    Mutation(
        "R12",
        "compaction goes on when a removed node knows of its removal",
        _IS_LEAVING,
        "if {*members.leaving(reported_at)} & {*members.unaware()}:",
        "tests.protocol.test_crdts.RemovedNodeTests.test_it_forgets_its_removal",
    ),
    Mutation(
        "R12",
        "any VV that a peer sends counts as its report (H17)",
        _IS_REPORT,
        "if vectors:",
        History("send_only_vectors node=n0"),
    ),
    Mutation(
        "R12",
        "a report counts although writes that its node dropped are missing",
        _IS_REPORT,
        "if self.keeps(vectors.vv):",
        "tests.protocol.test_compaction.ReportTests."
        "test_h17_nor_from_who_has_dropped_what_is_not_here",
    ),
    Mutation(
        "R12",
        "equal digests are a report although their node lacks writes that it dropped",
        "if theirs.whole and replica_set.keeps(vv):",
        "if replica_set.keeps(vv):",
        "tests.protocol.test_compaction.ReportTests."
        "test_h17_nor_from_an_equal_digest_without_the_dropped_write",
    ),
    Mutation(
        "R12",
        "a proxy reports what it has heard while an older write is not on disk (H20)",
        "self.applied_clock if self.idle else self.durable.clock",
        "self.applied_clock",
        "tests.protocol.test_compaction.EarlierWriteTests."
        "test_h20_news_wait_for_the_disk",
    ),
)
