"""Ways to break the rule for the TTLs of hash fields (R63)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

WHOLE = "tests.protocol.test_field_ttls.WholeTests.test_"
PAGED = "tests.protocol.test_field_ttls.PagedTests.test_"
JOIN = "tests.core.crdt.test_field_ttls.JoinTests.test_"

MUTATIONS = (
    Mutation(
        "R63",
        "a TTL holds for a concurrent write",
        'shown = self.entries[0][:TAG_BYTES] if self.entries else b""',
        'shown = b""',
        f"{WHOLE}a_ttl_belongs_to_its_write",
        also=(('ttl.startswith(writes or b"", TAG_BYTES)', "True"),),
    ),
    Mutation(
        "R63",
        "the shortest TTL of a field holds",
        "return max(times, default=NEVER)",
        "return min(times, default=NEVER)",
        f"{WHOLE}the_longest_holds",
    ),
    Mutation(
        "R63",
        "a TTL that was changed still counts",
        "if ttl in rival.ttls or not rival.history.has_seen(ttl)",
        "if True",
        f"{WHOLE}the_longest_holds",
    ),
    Mutation(
        "R63",
        "expiry removes a field",
        "self.history.removed[name] = _NOT_REMOVED + pack_cell(self.cell(name))",
        "pass",
        f"{WHOLE}expiry_is_no_removal",
    ),
    Mutation(
        "R63",
        "the delete of an expired hash is not written",
        "return any(has_field_ttls(version.value) for version in siblings)",
        "return False",
        f"{WHOLE}removal_of_an_expired_field",
    ),
    Mutation(
        "R63",
        "a sibling without increments decides their TTL",
        "if len(counting) == 1 and",
        "if False and",
        f"{WHOLE}only_increments_are_left",
    ),
    Mutation(
        "R63",
        "an increment after the expiry adds to the old count",
        "            remove_overtaken((cell, other_cell), one, other)\n",
        "",
        f"{WHOLE}a_new_period",
    ),
    Mutation(
        "R63",
        "a hash counts as expired with its last field",
        "other is not state and 0 < state.history.lifetime.expires <= at",
        "other is not state and state.items and 0 < state.expires <= at",
        f"{JOIN}renewal_of_the_last_field",
    ),
    Mutation(
        "R63",
        "a page drops fields as soon as they expire",
        "            editor.tidy(page, self._siblings(row), self._siblings(self.key))",
        "            page.bury_expired(self._wall_us)\n"
        "            editor.tidy(page, self._siblings(row), self._siblings(self.key))",
        f"{PAGED}expiry_is_no_removal",
    ),
    Mutation(
        "R63",
        "a writer forgets its share of an expired field",
        "if removed[name].startswith(_EXPIRED):",
        "if False:",
        f"{JOIN}expired_field_with_removed_increments",
    ),
    Mutation(
        "R63",
        "the TTL of a field keeps its tree against a delete",
        "self.paging.has_ttls = self.draft.changed = True",
        "self.paging.has_ttls = True; self._record_in_head(adds=True)",
        f"{PAGED}the_primary_undoes_nothing",
    ),
    Mutation(
        "R63",
        "a head expires although a field has no TTL",
        "if len(self.ranking) < self.count:",
        "if not len(self.ranking):",
        "tests.resp.test_field_ttls.PagedTests.test_expired_without_a_write",
    ),
    Mutation(
        "R63",
        "WATCH misses the expiry of a field",
        "if has_field_ttls(version.value) and not self._edit(key):",
        "if False:",
        "tests.resp.test_field_ttls.WholeTests.test_watch",
    ),
    Mutation(
        "R63",
        "the primary trusts its clock against all peers",
        "if len(peers) < 2:",
        "if True:",
        f"{WHOLE}a_clock_far_ahead",
    ),
    Mutation(
        "R63",
        "one due field lets a wrong clock drop the others",
        "now = min(self.wall_us, until_us)",
        "now = self.wall_us",
        f"{WHOLE}a_clock_far_ahead",
    ),
    Mutation(
        "R63",
        "the tombstones of fields are never swept",
        " or (due[0] > 0 and may_sweep)",
        "",
        f"{WHOLE}tombstones_wait_for_an_absent_member",
    ),
    Mutation(
        "R63",
        "a join makes items of expired fields",
        "joined.bury(name)",
        "pass",
        f"{JOIN}an_expired_field_stays_a_tombstone",
    ),
    Mutation(
        "R63",
        "empty pages stay if their head returns from its expiry",
        "if has_expired or not siblings or",
        "if not siblings or",
        f"{PAGED}expiry_on_both_sides",
    ),
    Mutation(
        "R63",
        "a sibling that lists pruned writers has no say",
        " and PRUNED not in dict(left):",
        ":",
        f"{JOIN}pruned_writers",
    ),
    Mutation(
        "R63",
        "the write after the last field has a new timestamp",
        "visible(self._siblings(key))  # Its last field may have expired.",
        "self._version(key)",
        f"{WHOLE}the_last_field_keeps_the_timestamp",
    ),
    Mutation(
        "R63",
        "the siblings of a page are joined as they arrived",
        "            values.sort()\n",
        "",
        f"{JOIN}three_pages",
    ),
    Mutation(
        "R63",
        "other keys wait for a majority key to expire",
        "return majority is not None and head_of(row) in majority.keys",
        "return False",
        f"{WHOLE}majority_keys_in_a_minority",
    ),
    Mutation(
        "R63",
        "the primary skips the expired fields of majority keys",
        "self._start(self._voted)",
        "pass",
        f"{WHOLE}many_majority_keys",
    ),
    Mutation(
        "R63",
        "a hash is not written if its TTL ends just after its last field",
        "min(now, ends - 1)",
        "now",
        "tests.resp.test_field_ttls.WholeTests.test_key_ttl_just_after_the_last_field",
    ),
    Mutation(
        "R63",
        "the late write after the last field gives no event",
        "if old.expires == key.expires:",
        "if True:",
        "tests.resp.test_field_ttls.WholeTests.test_key_ttl_just_after_the_last_field",
    ),
    Mutation(
        "R63",
        "values in pieces are left to the backlog",
        "if is_new or scan.large_until_us < _first_expiry(due) <= scan.until_us:",
        "if False:",
        "tests.resp.test_field_ttls.WholeTests.test_many_large_fields",
    ),
    Mutation(
        "R63",
        "an error leaves the values in pieces to the backlog",
        "scan.until_us = now_us",
        "scan.large_until_us, scan.until_us = since_us, now_us",
        "tests.resp.test_field_ttls.OutageTests.test_large_fields",
    ),
)
