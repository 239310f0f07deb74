"""Head office finds exactly the rules that reach the keys of another shop."""

from __future__ import annotations

from itertools import permutations, product

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.keys.link_rules import KINDS, Rule
from twisted_kvs.links.fleet.overlaps import Claim, overlaps

KEYS = ["".join(one).encode() for n in range(6) for one in product("ab:", repeat=n)]
"""All keys that are as short as the longest name of a drawn rule."""
CLAIMS = st.builds(
    Claim,
    st.sampled_from(["a", "b", "ab"]),
    st.builds(
        Rule,
        st.sampled_from(KINDS),
        st.sampled_from(["a", "b", "a:", "ab", ":"]),
        st.sampled_from([0, 0, 0, 1]),
        st.sampled_from(["", "", "a", "a:", "{shop}", "{shop}:", "a{shop}", "a:b"]),
    ),
)


def keys_of(claim: Claim) -> set[tuple[int, bytes]]:
    """Return the keys that a rule reaches at head office."""
    rule, name = claim.rule, claim.rule.name_at(claim.shop)
    keys = [one for one in KEYS if one.startswith(name)] if rule.is_mirror else [name]
    return {(rule.db, one) for one in keys}


def may_share(first: Rule, second: Rule) -> bool:
    """Whether both rules pull, or both send, and neither has its shop in its name."""
    has_shop = "{shop}" in first.at_office + second.at_office
    return first.kind == second.kind in ("pull", "send") and not has_shop


class OverlapTests(SynchronousTestCase):
    """The search in sorted groups against a comparison of all pairs, key by key."""

    @settings(max_examples=3 * settings().max_examples)
    @given(st.lists(CLAIMS, min_size=2, max_size=7))
    def test_all_and_only_overlaps(self, claims: list[Claim]) -> None:
        """Each such rule is found, with a reason that names a rule that it meets."""
        met: dict[Claim, list[Claim]] = {}
        for one, other in permutations(claims, 2):
            is_foreign = one.shop != other.shop and not may_share(one.rule, other.rule)
            if is_foreign and keys_of(one) & keys_of(other):
                met.setdefault(one, []).append(other)
        found = overlaps(claims)
        self.assertEqual(found.keys(), met.keys())
        for claim, reason in found.items():
            named = [f" and '{one.rule}' of {one.shop} " for one in met[claim]]
            self.assertTrue(any(one in reason for one in named), reason)
