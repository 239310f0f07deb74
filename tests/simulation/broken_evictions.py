"""Ways to break eviction (R45), and what goes on without absent members (R46)."""

from __future__ import annotations

from tests.simulation.mutation import Mutation

_ANY = "tests.protocol.test_absent_versions."
_TESTS = "tests.eviction.test_replicas."


def _broken(says: str, old: str, new: str, test: str = "") -> Mutation:
    named = test and _TESTS + test
    return Mutation("R45", says, ((old, new),), test=named, evictions=True)


def _whole(says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation(
        "R45", says, ((old, new),), test=f"tests.eviction.test_whole_keys.{test}"
    )


def _counted(says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation(
        "R45", says, ((old, new),), test=f"tests.eviction.test_counting.{test}"
    )


def _tested(says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation("R45", says, ((old, new),), test=f"tests.eviction.test_{test}")


def _absent(rule: str, says: str, old: str, new: str, test: str) -> Mutation:
    return Mutation(
        rule, says, ((old, new),), test=f"tests.protocol.test_absences.{test}"
    )


ABSENCES = (
    Mutation(
        "R46",
        "a freed value is left out of a join",
        (("siblings = _restored(stored)", "siblings = {v: v for v in stored}"),),
        test=_ANY + "ExpiredTests.test_merges_as_after_a_short_partition",
    ),
    Mutation(
        "R46",
        "a freed value is no twin of its renewal",
        (("fingerprint(one) == mark", "False"),),
        test="tests.core.test_freed.JoinTests.test_concurrent_renewals",
    ),
    Mutation(
        "R46",
        "a counter prolongs a value without bytes",
        (("if lacks_bytes or any(", "if any("),),
        test="tests.core.test_freed.JoinTests.test_counter_with_a_longer_ttl",
    ),
    Mutation(
        "R46",
        "a freed value beats its overwrite by a slow clock",
        (("elif not _is_replaced(one, siblings):", "else:"),),
        test="tests.core.test_freed.JoinTests.test_slow_overwrite",
    ),
    Mutation(
        "R46",
        "an expired CRDT is freed",
        ((" and may_free(won.value)", ""),),
        test=_ANY + "ExpiredTests.test_crdt_waits_whole",
    ),
    Mutation(
        "R46",
        "rows wait only for the members that are present",
        (
            (
                "self.rows.start(goal.stable,",
                "self.rows.start((absence or goal).stable,",
            ),
        ),
        test=_ANY + "EvictedTests.test_carried_by_a_third_member",
    ),
    Mutation(
        "R46",
        "the eviction of a CRDT is forgotten",
        (
            ("None if has_crdt(siblings) else winner", "winner"),
            ("(one.key) and not one.length", "(one.key)"),
        ),
        test=_ANY + "EvictedTests.test_eviction_of_a_crdt_stays",
    ),
    Mutation(
        "R46",
        "a member stays bypassed until all are back",
        (("return rest if names", "return bypass if names"),),
        test=_ANY + "EvictedTests.test_record_ends_member_by_member",
    ),
    Mutation(
        "R46",
        "a restart discards the filter",
        (("self._replica_set.replica.forgotten or size", "size"),),
        test=_ANY + "EvictedTests.test_filter_survives_a_restart",
    ),
    Mutation(
        "R46",
        "a value is freed before it expires",
        (
            ("won.value and won.is_over(passed_us)", "won.value"),
            ("if v.expires <= passed_us", "if True"),
        ),
        test="tests.protocol.test_absences.AbsenceTests.test_clocks_ahead",
    ),
    _absent(
        "R46",
        "seals wait for absent members",
        "self._drop_seals(found, absence.stable)",
        "pass",
        "AbsenceTests.test_queue_leaves_nothing",
    ),
    _absent(
        "R46",
        "a delete of a value that was freed writes nothing",
        "one.evicted or is_evicting(one)",
        "is_evicting(one)",
        "AbsenceTests.test_delete_after_expiry",
    ),
    _absent(
        "R46",
        "an expired value is freed by a seal",
        "(freed, won.ts, _names(siblings))",
        "((won.key, None, 0), SEAL_TS, ())",
        "AbsenceTests.test_expired_values_free_their_space",
    ),
    _absent(
        "R46",
        "a side whose clocks are ahead frees the values of the other",
        "*map(self._clock_us, absence.members)",
        "inf",
        "AbsenceTests.test_clocks_ahead",
    ),
    _absent(
        "R34",
        "a writer keeps its removed shares",
        "if writer in packed]",
        "if False]",
        "AbsenceTests.test_fields_that_come_and_go",
    ),
    _absent(
        "R15",
        "a replica with an empty disk resumes",
        "return has_served and waited_s",
        "return waited_s",
        "ResumeTests.test_empty_disk",
    ),
    _absent(
        "R15",
        "a former replica resumes with its old data",
        "if not members.liveness.presumes_any(members.replicas()):",
        "if False:",
        "RolesTests.test_former_stand_in",
    ),
    _absent(
        "R15",
        "a replica that has resumed marks no answer",
        "self.serves and not self._has_resumed",
        "self.serves",
        "ResumeTests.test_own_disk",
    ),
)
EVICTIONS = (
    _tested(
        "a delete leaves an evicted CRDT",
        "apply_deferred(self.state)",
        "pass",
        "histories.DeleteTests.test_beside_evictions",
    ),
    _tested(
        "a renewal undoes what an eviction has forgotten",
        "siblings[at].ts < later.ts or _is_replaced(state, evicting)",
        "False",
        "histories.DeleteTests.test_beside_evictions",
    ),
    _tested(
        "an eviction beats a concurrent addition",
        "if not _after(state, deferred).items",
        "",
        "histories.DeleteTests.test_beside_evictions",
    ),
    _tested(
        "a second eviction forgets the first",
        "    apply_deferred(state)\n",
        "",
        "deletes.DeleteTests.test_concurrent_changes",
    ),
    _tested(
        "HDEL of an evicted hash writes nothing",
        ".overtake()",
        "",
        "deletes.DeleteTests.test_removed_items",
    ),
    _tested(
        "EXPIRE 0 of an evicted key writes nothing",
        'options.keys() <= {b"LT"}',
        "False",
        "deletes.DeleteTests.test_each_command",
    ),
    _tested(
        "a new process knows of no forgotten eviction",
        "self._has_forgotten or not stable or ",
        "",
        "deletes.DeleteTests.test_after_a_restart",
    ),
    _tested(
        "a majority key is evicted",
        "return key not in self._majority_keys",
        "return True",
        "majority_keys.MajorityKeyTests.test_not_evicted",
    ),
    _tested(
        "a majority key is freed",
        " if key not in majority.keys]",
        "]",
        "majority_keys.MajorityKeyTests.test_not_freed",
    ),
    _tested(
        "the scan for victims never passes the majority keys",
        " and self._skipped < OUTLINES_MAX",
        "",
        "majority_keys.MajorityKeyTests.test_many_that_expire_first",
    ),
    _tested(
        "a blocked pop skips a majority key without a vote",
        '            self.access.check_key(key, "read")\n',
        "",
        "majority_keys.MajorityKeyTests.test_blocked_client",
    ),
    _broken(
        "an eviction is dated after all writes",
        "(key, None, 0), below, _names(siblings)",
        "(key, None, 0), 2**62, ()",
    ),
    _broken(
        "an eviction does not name its value", "below, _names(siblings)", "below, ()"
    ),
    _broken(
        "compaction forgets the pasts beside an eviction",
        "awaited or has_eviction(siblings)",
        "awaited",
    ),
    Mutation(
        "R45",
        "a lone seal is dropped without raising the floor",
        (("checked, self._floor = upto, join(self._floor, upto)", "checked = upto"),),
        test="tests.core.replica.test_replica.SealTests",
    ),
    _broken(
        "two evictions of one value cancel each other",
        " and gone not in v.evicted",
        "",
        "SlowClockTests.test_two_evictions",
    ),
    _broken(
        "only one replica seals an eviction that came after compaction",
        "compaction.is_in_doubt(before) and self.may_seal",
        "False",
        "SlowClockTests.test_past_is_gone_at_one_replica",
    ),
    _broken(
        "an eviction seals a value that some member lacks",
        " and leq(shown.upto, stable)",
        "",
    ),
    _broken(
        "an eviction of a stable value depends on clocks",
        "return (key, None, EMPTIED), SEAL_TS, ()",
        "return (key, None, 0), below, ()",
        "PartitionTests.test_concurrent_write_wins",
    ),
    Mutation(
        "R45",
        "an eviction removes the items that it has seen",
        (
            (
                "replica.editor.forgetting(shown)",
                "replica.editor.replacing(siblings, None, 0, below)[0]",
            ),
        ),
        merging=True,
        evictions=True,
    ),
    _whole(
        "a process keeps its writer id after an eviction",
        "writer_of(self._actor(), history.generation)",
        "writer_of(self._actor())",
        "WholeKeyTests.test_written_again",
    ),
    _whole(
        "the eviction of a plain value is joined with a counter",
        "not (last := _plain_winner(plain)).evicted",
        "(last := _plain_winner(plain))",
        "WholeKeyTests.test_start_value_of_a_counter",
    ),
    _whole(
        "the rows of an evicted list wait for no member",
        "leq(found_at, stable) and all",
        "all",
        "WholeKeyTests.test_long_partition",
    ),
    _counted(
        "expired values count for the cap",
        "self._replica.count_expired(now.expires)",
        "return 0",
        "UnreadTests.test_expired_values",
    ),
    _counted(
        "losing siblings count for the cap",
        "return max(siblings)[1] if siblings else 0",
        "return sum(size for _, size, _ in siblings)",
        "UnreadTests.test_losing_siblings",
    ),
    _counted(
        "the rows of an expired list count for the cap",
        "return self._orphans.size",
        "return 0",
        "UnreadTests.test_expired_list",
    ),
    _counted(
        "an orphaned row is subtracted before its commit, and again with it",
        "self._durable_bytes(key, size)",
        "size",
        "UnreadTests.test_row_that_is_stored_early",
    ),
    _counted(
        "a script is refused after its first write",
        "self.has_written = True",
        "pass",
        "FullTests.test_script_that_has_written",
    ),
    _broken(
        "an eviction replaces missing writes",
        "leq(replica.writers.second.upto, join(past, vv))",
        "True",
        "PartitionTests.test_missing_write_of_the_key",
    ),
    _broken(
        "the tombstones of a cache wait for absent members",
        "if seals and is_over:",
        "if False:",
        "PartitionTests.test_space_is_bounded",
    ),
    _broken(
        "a returning member drops the writes of all keys",
        "if may_have(replica.forgotten, key)",
        "if True",
        "PartitionTests.test_other_writes_survive",
    ),
    _broken(
        "only the replica that seals remembers the evicted keys",
        "self._were_sealed |= bool(evictions)",
        "pass",
        "PartitionTests.test_no_older_value_from_the_other_replica",
    ),
    _broken(
        "deletes are forgotten like evictions",
        "won if all(one.is_seal or is_evicting(one) for one in siblings) else None",
        "won",
        "PartitionTests.test_deletes_stay",
    ),
    _broken(
        "DEL of a key whose eviction is gone writes nothing",
        "if siblings else self._has_forgotten",
        "if siblings else False",
        "PartitionTests.test_deletes_stay",
    ),
    Mutation(
        "R45",
        "a value that follows a dropped eviction has the old writer id",
        (("if self._evicts and _is_new(history):", "if False:"),),
        test="tests.core.crdt.test_join.GenerationTests.test_an_eviction_that_is_gone",
    ),
    _broken(
        "the writes of a bypassed member stay",
        "            bypass=self.bypass,\n",
        "",
        "PartitionTests.test_no_older_value_after_a_long_time",
    ),
    _broken(
        "a bypassed member sends its outdated values",
        "if self.replica_set.bypassed_by():",
        "if False:",
        "PartitionTests.test_no_older_value_for_a_moment",
    ),
    _broken(
        "a bypassed member catches up while it has outdated values",
        "if replica_set.bypassed_by():",
        "if False:",
        "PartitionTests.test_no_older_value_for_a_moment",
    ),
    _broken(
        "DEL of an evicted key writes nothing",
        "or evicted(found)",
        "",
        "PartitionTests.test_delete_after_eviction",
    ),
    _broken(
        "DEL of a deleted key writes another tombstone",
        "any(marks)",
        "True",
        "PartitionTests.test_second_delete",
    ),
    _broken(
        "LRU counts only the reads of its own node",
        "reads=sent.times",
        "reads={}",
        "SharedReadTests.test_reads_elsewhere",
    ),
    Mutation(
        "R45",
        "an eviction ranks below its oldest sibling",
        (
            (
                "return max(stamps, default=SEAL_TS)",
                "return min(stamps, default=SEAL_TS)",
            ),
        ),
        evictions=True,
        test="tests.core.test_versions.EvictionTests",
    ),
)
