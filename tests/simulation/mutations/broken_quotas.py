"""Ways to let a shop exceed its quota, or to refuse what must pass."""

from __future__ import annotations

from tests.simulation.mutations.mutation import Mutation

_KEYS = "tests.links.test_quota.KeyTests"
_LISTS = "tests.links.test_quota.ListTests"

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
        "a shared list counts for a quota",
        "return rule.starts_at_shop and not rule.is_shared",
        "return rule.starts_at_shop",
        f"{_LISTS}.test_a_full_shop_disturbs_nothing_else",
    ),
)
