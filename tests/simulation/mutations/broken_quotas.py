"""Ways to let a shop exceed its quota, or to refuse what must pass."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_KEYS = "tests.links.test_quota.KeyTests"
_LISTS = "tests.links.test_quota.ListTests"
_CLUSTER = "tests.links.test_quota.ClusterTests"
_SIZES = "tests.links.test_quota.SizeTests"

MUTATIONS = (
    Mutation(
        "links",
        "a quota does not count the writes since its last scan",
        "count.bytes = max(count.bytes + growth, 0)",
        "pass",
        f"{_KEYS}.test_keys_wait_until_the_quota_is_raised",
    ),
    Mutation(
        "links",
        "a shop above its quota cannot delete",
        "if growth <= 0 or growth <= self._left(",
        "if growth <= self._left(",
        f"{_KEYS}.test_a_lower_quota",
    ),
    Mutation(
        "links",
        "an overwrite is refused with the new keys around it",
        "self._names.keys() - present.keys()",
        "set(self._names)",
        f"{_KEYS}.test_a_flood_is_refused_cheaply",
    ),
    Mutation(
        "links",
        "a full shop is not measured again",
        "0 if is_full else WRITTEN_AGE_MAX_S",
        "math.inf",
        f"{_KEYS}.test_expired_keys_free_room",
    ),
    Mutation(
        "links",
        "a quota needs room for the second copy of a long list",
        "if growth > room and quota.replaces:",
        "if False:",
        f"{_KEYS}.test_a_long_list_is_replaced",
    ),
    Mutation(
        "links",
        "keys that wait for the quota blame the cap after a restart",
        "self._reason = room.quota_reason",
        "pass",
        f"{_KEYS}.test_the_reason_survives_a_restart",
    ),
    Mutation(
        "links",
        "a long value is uploaded although the quota has no room",
        "await of_call.least_room(",
        "await self.store.least_room(",
        f"{_KEYS}.test_a_long_value_is_not_uploaded_in_vain",
    ),
    Mutation(
        "links",
        "an own list has no quota",
        "notes_growth = rules.for_mirror or rules.has_quota",
        "notes_growth = rules.for_mirror",
        f"{_LISTS}.test_keys_and_lists_share_it",
    ),
    Mutation(
        "links",
        "an element that exceeds the quota is sent again to find out",
        "raise CapReached(quota.quota_reason)",
        "pass",
        f"{_LISTS}.test_an_own_list_waits_for_its_worker",
    ),
    Mutation(
        "links",
        "a shared list counts for a quota",
        "return rule.starts_at_shop and not rule.is_shared",
        "return rule.starts_at_shop",
        f"{_LISTS}.test_a_full_shop_disturbs_nothing_else",
    ),
    Mutation(
        "links",
        "a primary trusts the counts of an earlier term",
        "if term != self._term:",
        "if False:",
        f"{_CLUSTER}.test_a_primary_that_returns_measures_again",
    ),
    Mutation(
        "links",
        "a new quota trusts a size that has missed writes",
        "if count is None or count.has_quota != has_quota:",
        "if count is None:",
        f"{_CLUSTER}.test_keys_from_before_the_quota_count",
    ),
    Mutation(
        "links",
        "the size of a shop lacks the rows of its large values",
        "for length in sorted(lengths):",
        "for length in ():",
        f"{_SIZES}.test_the_size_is_shown_at_once",
    ),
    Mutation(
        "links",
        "a key that a shop writes during a scan counts twice",
        "min(max(count.bytes, self.bytes), most)",
        "most",
        f"{_SIZES}.test_writes_during_a_scan_count_once",
    ),
    Mutation(
        "links",
        "the scans of shops have no budget",
        "(scan.cost or credit > 0)",
        "True",
        f"{_SIZES}.test_measuring_has_a_budget",
    ),
)
