"""The table of rules for keys."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.keys.patterns import MatchingKeys, PatternSettings, sieve
from twisted_kvs.core.keys.rules import LOCAL, MAJORITY, ORDERED, KeyRule, KeyRules
from twisted_kvs.core.keys.validation import stored_key

PATTERNS = PatternSettings(("*:id",), ("jobs:*", "3/*"), ("lock:*",))
_PARTS = st.sampled_from(["a", "b", ":", "\xe9", "*", "?", "[ab]", "\\*"])
_NAMES = st.lists(st.sampled_from([b"a", b"b", b":", "\xe9".encode(), b"\0", b"*"]))


class RuleTests(SynchronousTestCase):
    """One record says all that a node must know of a key."""

    def test_each_kind_of_key(self) -> None:
        rules = KeyRules(PATTERNS, site="a", is_solitary=False, mark=0)
        self.assertEqual(rules.of("page"), LOCAL)
        self.assertEqual(rules.of("jobs:1"), ORDERED)
        self.assertEqual(rules.of(stored_key(3, b"page")), ORDERED)
        self.assertEqual(rules.of("lock:1"), MAJORITY)
        self.assertEqual(rules.of("jobs:id"), KeyRule(makes_ids=True))

    def test_a_step_follows_its_strictest_key(self) -> None:
        rules = KeyRules(PATTERNS, site="a", is_solitary=False, mark=0)
        self.assertIs(rules.of_step(["page", "page:id"]), LOCAL)
        self.assertIs(rules.of_step(["page", "jobs:1"]), ORDERED)
        self.assertIs(rules.of_step(["page", "lock:1", "jobs:1"]), MAJORITY)

    @given(
        st.lists(_PARTS, min_size=1, max_size=3), _NAMES, st.sampled_from([0, 1, 10])
    )
    def test_the_quick_test_misses_no_key(
        self, glob: list[str], name: list[bytes], database: int
    ) -> None:
        patterns, key = ["".join(glob) + "*"], stored_key(database, b"".join(name))
        may_match = sieve(patterns)
        assert may_match is not None
        self.assertTrue(may_match(key) or key not in MatchingKeys(patterns))
