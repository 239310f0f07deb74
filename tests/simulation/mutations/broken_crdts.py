"""Ways to break the rules for CRDTs."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

PROXY_REPORTS_CLOCK = (
    "if not state.holds_all and not vectors.vv:",
    "if not state.holds_all:",
)

MUTATIONS = (
    Mutation(
        "R32",
        "the latest sibling of a CRDT wins",
        "    if len(ranked) == 1:\n",
        "    if ranked:\n",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R32",
        "a join brings back what a sibling has removed",
        "in tags or not history.has_seen(e)",
        "in tags or history",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R32",
        "a removal wins against a concurrent addition",
        "in tags or not history.has_seen(e)",
        "in tags",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R32",
        "a removal takes concurrent increments with it",
        "latest.began, latest.last, latest.total, removal.spent_at,",
        "removal.began, removal.last, removal.total, removal.spent_at,",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R32",
        "the join drops times to live",
        "    _join_lifetimes(joined, surviving_items, states)\n",
        "",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R32",
        "the join keeps a time to live that a sibling has changed",
        "if not any(_supersedes(one, s) for one in sources)]",
        "if sources]",
        "tests.resp.test_renewals.RenewalTests.test_a_shortened_counter",
    ),
    Mutation(
        "R32",
        "a string that has lost has a say in the TTL",
        "any(s.history.strict_ttl for s in states)",
        "False",
        History("race_ttls node=n0 draw=2"),
    ),
    Mutation(
        "R45",
        "a join takes the lowest generation",
        "generation=max([history",
        "generation=min([history",
        "tests.core.crdt.test_join.GenerationTests.test_a_join_keeps_the_new_id",
    ),
    Mutation(
        "R33",
        "an increment without an answer is sent to a second replica",
        "once=routing.needs is MERGES,",
        "once=False,",
        "tests.protocol.test_retries.SilentReplicaTests."
        "test_increment_over_a_one_way_link",
    ),
    Mutation(
        "R33",
        "an increment replaces writes that its node lacks",
        "is_derived = bool(renewed or edited)",
        "is_derived = bool(renewed)",
        "tests.core.replica.test_replica.WriteTests."
        "test_an_edit_replaces_no_missing_write",
    ),
    Mutation(
        "R33",
        "a plain write over a CRDT does not say what it removes",
        "merges(value) or (siblings and has_crdt(siblings))",
        "merges(value)",
        "tests.resp.test_crdts.ConflictTests.test_each_row",
    ),
    Mutation(
        "R33",
        "the primary repeats a decision although a peer's restart has lost its id",
        "            self._members.last_restart,\n",
        "",
        "tests.resp.test_failover.RepeatTests"
        ".test_the_next_primary_gets_the_write_without_its_id",
    ),
    Mutation(
        "R34",
        "removals are forgotten before they are stable",
        "if not covers(known.stable, sweep.dot):",
        "if not known:",
        History("count_during_delete node=n0"),
    ),
    Mutation(
        "R34",
        "folding drops the increments of a writer",
        "self.add(minus(share.total, share.spent), share.last, PRUNED)",
        "self.add(0, share.last, PRUNED)",
        "tests.protocol.test_crdts.GrowthTests."
        "test_a_counter_does_not_grow_with_restarts",
    ),
    Mutation(
        "R34",
        "folding does not raise the horizon",
        "history.horizon = max(history.horizon, *stamps)",
        "assert stamps",
        History("fold_in_partition node=n0"),
    ),
    Mutation(
        "R34",
        "nothing is kept for a node that does not know of its removal",
        "if not (self._members.unaware() or self._lacks_last_writes()):",
        "if self._members:",
        "tests.protocol.test_crdts.RemovedNodeTests.test_a_deleted_set_stays_deleted",
    ),
    Mutation(
        "R11",
        "siblings that have emptied each other forget their pasts",
        "has_crdt(siblings) and _is_emptied(winner(siblings, load))",
        "False",
        History("empty_with_dead_member node=n0 other=n0"),
    ),
    Mutation(
        "R12",
        "a proxy that stores writes reports its clock",
        PROXY_REPORTS_CLOCK[0],
        PROXY_REPORTS_CLOCK[1],
        History("count_at_isolated_proxy node=n0"),
    ),
    Mutation(
        "R34",
        "the removal of a proxy that lacks the folded writers counts as the later one",
        "(cell if lead > 0 else other_cell).cleared = 0",
        "assert cell",
        "tests.core.crdt.test_join.StrangerTests."
        "test_the_folding_site_stores_its_join_with_the_proxy",
    ),
    Mutation(
        "R34",
        "a share returns if the sibling that has removed it has other shares",
        "if _lacks_pruned_increments(other_cell):",
        "if not other_cell.shares:",
        "tests.protocol.test_crdts.OldDiskTests.test_a_forgotten_removal_still_holds",
    ),
    Mutation(
        "R34",
        "a process that still runs is folded",
        " if not self._may_run(actor)]",
        "]",
        "tests.protocol.test_crdts.RemovedNodeTests."
        "test_its_process_counts_on_after_its_actor_has_retired",
    ),
    Mutation(
        "R34",
        "removals are dropped before the last writes of a removed node arrive",
        " or self._lacks_last_writes()",
        "",
        "tests.protocol.test_crdts.RemovedNodeTests."
        "test_its_changes_arrive_long_after_its_confirmation",
    ),
    Mutation(
        "R27",
        "a pass of compaction goes on after the view has changed",
        "self._members.view == view\n",
        "True\n",
        "tests.protocol.test_crdts.SealTests."
        "test_a_slow_clock_is_added_between_two_seals",
    ),
    Mutation(
        "R12",
        "reports outlive the restart of another member",
        "self._replica_set.restarted(peer)",
        "self._replica_set.of(peer).restarted()",
        "tests.protocol.test_crdts.SealTests."
        "test_an_increment_outlives_the_disk_of_its_node",
    ),
)
