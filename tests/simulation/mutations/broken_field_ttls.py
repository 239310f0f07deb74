"""Ways to break the rule for the TTLs of hash fields (R63)."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

WHOLE = "tests.protocol.test_field_ttls.WholeTests.test_"
PAGED = "tests.protocol.test_field_ttls.PagedTests.test_"
JOIN = "tests.core.crdt.test_field_ttls.JoinTests.test_"
LATE = "tests.core.crdt.test_field_ttls.LateWriteTests.test_"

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
        "a late increment with a TTL ends with a write that it has never seen",
        "if is_unknown or all(",
        "if all(",
        f"{WHOLE}a_late_increment_with_a_ttl_of_its_own",
    ),
    Mutation(
        "R63",
        "a TTL after the removal of a write renews no increment",
        "not all(map(other_history.has_seen, shown))",
        "True",
        f"{WHOLE}a_ttl_after_a_removal",
    ),
    Mutation(
        "R63",
        "a late increment ends with a hidden write that has expired",
        "replace(cell, entries=left or cell.entries)",
        "cell",
        f"{LATE}a_hidden_write_that_has_expired",
    ),
    Mutation(
        "R63",
        "a write after the expiry adds to the old count",
        "if _has_late_write(cell, history, rival, rival_history):",
        "if False:",
        f"{WHOLE}a_sealed_hash_does_not_return",
    ),
    Mutation(
        "R63",
        "a stale TTL removes a count that was renewed",
        "if shares & _shares_left(other) and all(",
        "if False and all(",
        f"{LATE}a_stale_ttl",
    ),
    Mutation(
        "R63",
        "a count stays if the writing side has got it before its TTL",
        " and all(map(other_history.has_seen, cell.ttls)):",
        ":",
        f"{LATE}a_ttl_that_comes_later",
    ),
    Mutation(
        "R63",
        "an expired write of a fast clock removes a count",
        "min(int.from_bytes(entry[:STAMP_BYTES]), other.expires() - 1)",
        "int.from_bytes(entry[:STAMP_BYTES])",
        f"{LATE}a_clock_that_is_ahead",
    ),
    Mutation(
        "R63",
        "equal TTLs let a late write add to the old count",
        "if cell.ttls or other_cell.ttls:",
        "if cell.ttls != other_cell.ttls:",
        f"{LATE}equal_ttls",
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
        "the tombstones of fields are never swept",
        " or (due[0] > 0 and may_sweep)",
        "",
        f"{WHOLE}tombstones_wait_for_an_absent_member",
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
        "return rules.has_majority_keys and rules.of(head_of(row)).needs_majority",
        "return False",
        f"{WHOLE}majority_keys_in_a_minority",
    ),
)
