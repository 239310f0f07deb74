"""Ways to break the rules for ordered keys, ids and late elements (R48, R49)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

DEFAULT = "tests.resp.test_site_keys.DefaultTests.test_"
JOBS = "tests.resp.test_job_keys."

MUTATIONS = (
    Mutation(
        "R48",
        "a key that is not listed stays at its site",
        'local = patterns.local_keys if self._is_current else ("*",)',
        'local = ("*",)',
        History(
            "race draw=2 apart=False; race draw=1 apart=False",
            nodes=2,
            k=2,
            sites=("ab", 80, True),
            local_keys=(),
        ),
    ),
    Mutation(
        "R48",
        "a node orders all keys while others have the last release",
        "is_current = protocol >= RULES_PROTOCOL",
        "is_current = True",
        f"{DEFAULT}a_rolling_update",
    ),
    Mutation(
        "R48",
        "a script without keys leaves the primary of its local keys",
        "if not keys and rules.has_local_keys and plan.needs is not StepKind.READS:",
        "if False:",
        f"{DEFAULT}a_prefix_for_each_site",
    ),
    Mutation(
        "R48",
        "a script lists ordered keys at its site",
        "if context.writes.is_for_site and not context.node.key_rules.usual.is_local:",
        "if False:",
        f"{DEFAULT}reads_that_name_no_key",
    ),
    Mutation(
        "R48",
        "a listing passes no barrier",
        "if leaves_site := self._barriers.are_needed(routing.site):",
        "if leaves_site := False:",
        f"{DEFAULT}a_listing_has_the_writes_of_its_site",
    ),
    Mutation(
        "R48",
        "Bull has ids only under its default prefix",
        "key == self._job_counter or ",
        "",
        f"{JOBS}BullTests.test_both_sides_of_a_partition",
    ),
    Mutation(
        "R48",
        "Bull stays at its site under its own prefix",
        "ORDERED if is_ordered else LOCAL",
        "LOCAL",
        f"{JOBS}BullTests.test_local_keys_leave_the_libraries_out",
    ),
    Mutation(
        "R48",
        "no key is exempt",
        "self._knows_jobs and key not in self._exempt",
        "self._knows_jobs",
        f"{JOBS}BullTests.test_other_counters_have_no_gaps",
    ),
    Mutation(
        "R53",
        "Docket needs a majority only under its default prefix",
        "for signature in *DOCKET, BULL:",
        "for signature in (BULL,):",
        f"{JOBS}DocketTests.test_first_used_in_a_partition",
    ),
    Mutation(
        "R53",
        "a node does not learn prefixes from its peers",
        "if peer in members.peers and header.rules_mark:",
        "if False:",
        f"{JOBS}DocketTests.test_all_members_learn_the_prefix",
    ),
    Mutation(
        "R53",
        "a primary learns no prefix from a script",
        "job = rules.recognize(keys, token and token.may_write)",
        "job = None",
        f"{JOBS}DocketTests.test_a_vote_names_the_first_write",
    ),
    Mutation(
        "R48",
        "all members share an offset",
        "members.view.id_offset(members.me)",
        "0",
        History("take_ids_apart node=n0 loses_disk=False"),
    ),
    Mutation(
        "R48",
        "a node without its data increments",
        "if has_data and leq(durable.dropped, durable.vv):",
        "if True:",
        "tests.resp.test_site_keys.IdTests.test_a_node_without_its_data",
    ),
    Mutation(
        "R48",
        "the offset of a member is its number",
        "offsets[name] = _free_offset(name, used)",
        "offsets[name] = self.numbers[name]",
        "tests.resp.test_site_keys.IdTests.test_offsets",
    ),
    Mutation(
        "R48",
        "ordered keys stay at their site",
        "and key not in self._ordered",
        "",
        "tests.resp.test_site_keys.OrderedTests.test_scripts_and_transactions",
    ),
    Mutation(
        "R48",
        "a script uses an ordered key at its site, if it has not declared it",
        "if self._context.writes.is_for_site and not rule.is_local:",
        "if False:",
        "tests.resp.test_site_keys.OrderedTests.test_scripts_and_transactions",
    ),
    Mutation(
        "R48",
        "other keys of a pipeline go along with an ordered one",
        "rules.of((step,)) is not self._rule",
        "False",
        "tests.resp.test_site_keys.OrderedTests.test_a_pipeline_is_divided",
    ),
    Mutation(
        "R44",
        "XREAD waits at the primary of the cluster",
        'site = "" if is_global else node.members.sites.own',
        'site = ""',
        "tests.resp.test_site_keys.BlockedReadTests.test_own_entries",
    ),
    Mutation(
        "R49",
        "a trim spares nothing",
        "kept_range.stop, late)",
        "kept_range.stop)",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "a trim spares no element in a row",
        "if track.name in spared:",
        "if False:",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "the client's node does not send its record",
        "if reads.is_used and one.uses_indexes()",
        "if False",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "the replica keeps no record",
        "self._node_reads.keep(self._running)",
        "pass",
        History(
            "trim_after_heal node=n0; advance milliseconds=2500; "
            "trim_after_heal node=n1 draw=1; advance milliseconds=2500; "
            "trim_after_heal node=n2 draw=2; advance milliseconds=2500; "
            "trim_after_heal node=n3 draw=3; advance milliseconds=2500; "
            "trim_after_heal node=n4 draw=4; advance milliseconds=2500; "
            "trim_after_heal node=n5 draw=5; advance milliseconds=2500; "
            "trim_after_heal node=n6 draw=6; advance milliseconds=2500; "
            "trim_after_heal node=n7 draw=7"
        ),
    ),
    Mutation(
        "R49",
        "a replica trims although it lacks what was read",
        "is_behind = _is_behind(reads, history, record)",
        "is_behind = False",
        "tests.protocol.test_trims.SilentPrimaryTests."
        "test_a_replica_that_lacks_what_was_read",
    ),
    Mutation(
        "R49",
        "the read of another client replaces the record",
        "with_late(record, union_of(late))",
        "with_late(record, {})",
        "tests.resp.test_late_elements.TrimTests.test_another_reader",
    ),
    Mutation(
        "R49",
        "every unseen insertion is late",
        "context.has_seen(make_tag(first - 1, name))",
        "False",
        History(
            "edit_list node=n0; edit_list node=n1 draw=1; "
            "edit_list node=n2 draw=2; edit_list node=n3 draw=3; "
            "edit_list node=n4 draw=4; edit_list node=n5 draw=5"
        ),
    ),
    Mutation(
        "R49",
        "no insertion is late",
        "context.has_seen(make_tag(first - 1, name))",
        "True",
        "tests.resp.test_late_elements.TrimTests.test_insertions",
    ),
    Mutation(
        "R49",
        "a push is late for elements that were removed before it",
        "reach = outermost(ends)",
        "pass",
        "tests.resp.test_late_elements.OneWriterTests.test_a_slow_clock",
    ),
    Mutation(
        "R49",
        "a replica is behind if it has compacted what was read",
        " or reads.has_received(record.dots)",
        "",
        "tests.resp.test_late_elements.OneWriterTests.test_a_compacted_list",
    ),
    Mutation(
        "R49",
        "XTRIM MINID removes entries behind the last delivered id",
        "if minid <= id_at(cursor.last) + 1",
        "if False",
        "tests.resp.test_late_elements.StreamTests.test_a_trim_by_id",
    ),
    Mutation(
        "R49",
        "after XSETID, a lower id counts as a late entry",
        "group.move(delivered, group.cursor.read)",
        "pass",
        "tests.resp.test_late_elements.StreamTests.test_a_lowered_id",
    ),
    Mutation(
        "R49",
        "LSET counts late elements",
        "sequence.without(late).at(index) or sequence.at(index)",
        "sequence.at(index)",
        "tests.resp.test_late_elements.TrimTests.test_lset",
    ),
    Mutation(
        "R49",
        "a repeated answer lacks the records of its reads",
        "list_reads=earlier.list_reads",
        "list_reads=None",
        "tests.resp.test_late_elements.RepeatTests.test_next_primary_repeats_the_read",
    ),
    Mutation(
        "R49",
        "a trim whose commit has failed uses up the record of its read",
        "self.result.addErrback(undo).chainDeferred(result)",
        "self.result.chainDeferred(result)",
        "tests.resp.test_late_elements.FailedTrimTests.test_full_disks",
    ),
    Mutation(
        "R49",
        "a read during a trim that fails begins the next round",
        "[late_ranges(trim), late_ranges(record)]",
        "[late_ranges(record)]",
        "tests.resp.test_late_elements.UndoTests.test_late_elements_return",
    ),
    Mutation(
        "R49",
        "a failed request restores the record of another failed one",
        "earlier.next = change",
        "pass",
        "tests.resp.test_late_elements.FailedTrimTests.test_read_among_scripts",
    ),
    Mutation(
        "R49",
        "a read is forgotten when the commit of its request is slow",
        "self._site_rules.list_reads.redo(earlier.id)",
        "pass",
        "tests.web.test_commands.CommandTests.test_repeated_read_of_list",
    ),
    Mutation(
        "R49",
        "a trim in a pipeline ignores the record of the client's node",
        'name == b"ltrim" and not step.list_reads',
        'name == b"ltrim"',
        "tests.resp.test_late_elements.TrimTests.test_a_pipeline_at_a_new_primary",
    ),
    Mutation(
        "R49",
        "a trim in a pipeline does not end the record of the primary",
        "not (list_reads and list_reads.find(stored_key(database, words[0])))",
        "True",
        "tests.resp.test_late_elements.TrimTests.test_a_pipeline_at_another_node",
    ),
)
