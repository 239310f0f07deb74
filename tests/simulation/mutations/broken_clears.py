"""Ways to break clears, the range tombstones of FLUSHDB (R65)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import History, Mutation

_PLAIN = "tests.protocol.test_clears.PlainValueTests."
_CRDTS = "tests.protocol.test_clears.CrdtTests."
_REMOVAL = "tests.protocol.test_clears.RemovalTests."
_FEED = "tests.protocol.test_clears.FeedTests."
_IS_UNSEEN = "if one.counter > self.seen.get(one.actor, 0):"
_IS_DUE = "state.scans[one.version.dot].first is None and leq(one.upto, stable)"
_HAS_ITEMS = "            return merges(one.value)\n"
_ADDS_NONE = "if self.is_settled or any(map(self.precedes, written)):"
_FLUSH = "put node=n0; advance milliseconds=50; flush node=n0 waits=True"

MUTATIONS = (
    Mutation(
        "R65",
        "a clear has not seen what its node had",
        "with_seen(write, join(*seen))",
        "with_seen(write, {})",
        History(_FLUSH),
    ),
    Mutation(
        "R65",
        "a clear removes the writes that it has not seen",
        _IS_UNSEEN,
        "if one.is_seal:",
        History(f"{_FLUSH}; put node=n0; advance milliseconds=50"),
    ),
    Mutation(
        "R65",
        "a read of the durable state ignores clears",
        "clears = self.clears.durable\n        return shown(",
        "clears = []\n        return shown(",
        History(_FLUSH),
    ),
    Mutation(
        "R65",
        "a clear removes an emptied CRDT before it is settled",
        "return self.is_settled or not (merges(one.value) and one.is_over(0))",
        "return True",
        f"{_CRDTS}test_earlier_delete_still_counts",
    ),
    Mutation(
        "R65",
        "a replica erases flushed keys only when every member has the clear",
        "return self._may_run and clearing.erase(self._replica, count)",
        "is_stable = leq(self._clears.upto, self._stable())\n"
        "        return is_stable and clearing.erase(self._replica, count)",
        f"{_REMOVAL}test_keys_are_erased_while_a_member_is_away",
    ),
    Mutation(
        "R65",
        "a clear adds no tombstone to the keys of its range",
        _ADDS_NONE,
        "if self:",
        f"{_PLAIN}test_renewal_brings_no_value_back",
    ),
    Mutation(
        "R65",
        "the tombstone of a clear competes with a write that comes after it",
        _ADDS_NONE,
        "if self.is_settled:",
        f"{_PLAIN}test_write_after_the_flush_stays_with_a_slow_clock",
    ),
    Mutation(
        "R65",
        "the tombstone of a clear changes the ETag of a concurrent winner",
        "self._may_decide(written) and not self",
        "not self",
        f"{_PLAIN}test_winner_keeps_its_etag",
    ),
    Mutation(
        "R65",
        "a clear beats a majority key of which its node had not heard",
        " and not self.is_protected(key)",
        "",
        "tests.resp.test_flushes.MajorityTests."
        "test_prefix_that_only_the_majority_has_found",
    ),
    Mutation(
        "R65",
        "a flush writes no tombstones for CRDTs",
        "if any(map(self._may_return, context.state.siblings(key))):",
        "if False:",
        f"{_CRDTS}test_only_new_items_stay",
    ),
    Mutation(
        "R65",
        "a flush writes no tombstone for an expired CRDT",
        _HAS_ITEMS,
        _HAS_ITEMS.replace(")", ") and not one.is_over(self.wall_us)"),
        f"{_CRDTS}test_renewal_brings_no_expired_hash_back",
    ),
    Mutation(
        "R65",
        "a flush writes no tombstone for an evicted CRDT",
        "return has_deferred_delete(self._values.load(one).value)",
        "return False",
        f"{_CRDTS}test_evicted_hash_stays_deleted",
    ),
    Mutation(
        "R65",
        "a flush leaves the keys under spared prefixes",
        "rules.has_bare_majority else keys.spared:",
        "rules.has_bare_majority else ():",
        "tests.protocol.test_clears.MajorityTests.test_flush_deletes_them",
    ),
    Mutation(
        "R65",
        "a clear does not spare majority keys",
        "names = [*filter(None, fixed_beginnings(self._majority_patterns, database))]",
        "names = []",
        "tests.protocol.test_clears.MajorityTests.test_minority_deletes_none",
        also=((" and not self.is_protected(key)", ""),),
    ),
    Mutation(
        "R65",
        "a flush deletes reserved keys",
        "if key not in rules.owned:",
        "if key:",
        "tests.links.test_protection.RemovalTests.test_flush",
    ),
    Mutation(
        "R65",
        "a clear is settled before it is stable",
        _IS_DUE,
        "state.scans[one.version.dot].first is None",
        f"{_PLAIN}test_later_write_wins_also_at_keys_that_the_node_lacked",
    ),
    Mutation(
        "R65",
        "a clear is settled without the outcomes of concurrent writes",
        "if not self._clears.scans[clear.version.dot].has_others:",
        "if clear:",
        f"{_PLAIN}test_loser_stays_hidden_without_compaction",
    ),
    Mutation(
        "R65",
        "a settled clear removes nothing",
        "return _Value(clears[0].range.spared, dict(seen),",
        "return _Value(clears[0].range.spared, {},",
        f"{_REMOVAL}test_clear_stays_until_its_keys_are_erased",
    ),
    Mutation(
        "R65",
        "a clear is dropped before its keys are erased",
        _IS_DUE,
        "leq(one.upto, stable)",
        f"{_REMOVAL}test_clear_stays_until_its_keys_are_erased",
    ),
    Mutation(
        "R65",
        "a settled clear is never dropped",
        "replica.drop_clears(of_key)",
        "pass",
        History(_FLUSH, nodes=2),
    ),
    Mutation(
        "R65",
        "a clear is dropped without raising the floor",
        "self.set_floor(join(self.applied_floor, *[one.upto for one in of_key]))",
        "pass",
        f"{_REMOVAL}test_old_disk_returns_after_the_drop",
    ),
    Mutation(
        "R65",
        "pasts that cover a stored clear are forgotten",
        "stable = {**stable, actor: counter - 1}",
        "pass",
        f"{_PLAIN}test_write_after_the_flush_stays_with_a_slow_clock",
    ),
    Mutation(
        "R65",
        "a replica does not store a write that loses against a clear",
        _IS_UNSEEN,
        "loses = 0 <= one.ts < self.version.ts and not self.precedes(one)\n"
        f"        {_IS_UNSEEN[:-1]} and not loses:",
        f"{_PLAIN}test_loser_still_replaces_what_it_has_seen",
    ),
    Mutation(
        "R65",
        "all processes store their clears of a range under one key",
        "msgspec.msgpack.encode((actor, keys.spared))",
        "msgspec.msgpack.encode(keys.spared)",
        f"{_PLAIN}test_clears_of_two_processes_stay_apart",
    ),
    Mutation(
        "R65",
        "a flush resets no reader of the feed",
        "return leq(durable.horizon, since.done) and not is_flushed",
        "return leq(durable.horizon, since.done)",
        History(f"put node=n0; watch reader=0 node=n0 waits=True; {_FLUSH}"),
    ),
    Mutation(
        "R65",
        "a flush resets the readers of other keys",
        "not leq(dots, done) and any(map(keys.overlaps, prefixes))",
        "not leq(dots, done)",
        f"{_FEED}test_no_reset_for_another_database",
    ),
    Mutation(
        "R65",
        "a dropped clear resets no reader of the feed after a restart",
        "self.graveyard.bury([(dot, key) for one in of_key for dot in one.flushes])",
        "pass",
        f"{_FEED}test_reset_after_a_restart",
    ),
    Mutation(
        "R65",
        "a node refuses writes at the cap before it has erased flushed keys",
        "return self._compactor.clears.erase_slice() or self._rows.sweep_at_cap()",
        "return self._rows.sweep_at_cap()",
        "tests.resp.test_flushes.LimitTests.test_writes_fit_at_once_at_the_cap",
    ),
    Mutation(
        "R65",
        "DBSIZE counts the keys that a clear hides",
        "self._storage.count_fault or self._replica.antichains.clears.hides",
        "self._storage.count_fault",
        f"{_REMOVAL}test_clear_stays_until_its_keys_are_erased",
    ),
    Mutation(
        "R65",
        "the self-check compares replicas while they erase flushed keys",
        "result.unfolded or replica.antichains.clears.keys",
        "result.unfolded",
        f"{_REMOVAL}test_clear_stays_until_its_keys_are_erased",
    ),
    Mutation(
        "R65",
        "a long step goes on although a flush has deleted its keys",
        "snapshot.clearing(new.range)",
        "pass",
        "tests.protocol.test_clears.LongStepTests.test_flush_restarts_a_reader",
    ),
    Mutation(
        "R65",
        "a flush writes a clear beside a member of the last release",
        "if client.shared.node.protocol.version < CLEARS_PROTOCOL:",
        "if False:",
        "tests.protocol.test_clears.LastReleaseTests.test_flush_writes_no_clear",
    ),
)
