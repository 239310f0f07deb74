"""The table of rules for keys."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.keys.ownership import KeyOwner
from twisted_kvs.core.keys.patterns import (
    MatchingKeys,
    PatternSettings,
    initials,
    sieve,
)
from twisted_kvs.core.keys.rules import (
    FOUND_MAX,
    LOCAL,
    MAJORITY,
    ORDERED,
    KeyRule,
    KeyRules,
)
from twisted_kvs.core.keys.validation import stored_key

PATTERNS = PatternSettings(("*:id",), ("jobs:*", "3/*"), ("lock:*",), ("*",))
MARKS = 1576248580, 2873964562, 3012996650
"""The checksums of ``PATTERNS`` in release 0.10.0."""
_PARTS = st.sampled_from(["a", "b", ":", "\xe9", "*", "?", "[ab]", "\\*"])
_NAMES = st.lists(st.sampled_from([b"a", b"b", b":", "\xe9".encode(), b"\0", b"*"]))


def rules_of(patterns: PatternSettings) -> KeyRules:
    """Return the table of a node at a site."""
    rules = KeyRules(patterns, site="a", redis_local=False, owner=KeyOwner())
    rules.set_has_peers(True)
    return rules


class RuleTests(SynchronousTestCase):
    """One record says all that a node must know of a key."""

    def test_each_kind_of_key(self) -> None:
        rules = rules_of(PATTERNS)
        self.assertEqual(rules.of("page"), LOCAL)
        self.assertEqual(rules.of("jobs:1"), ORDERED)
        self.assertEqual(rules.of(stored_key(3, b"page")), ORDERED)
        self.assertEqual(rules.of("lock:1"), MAJORITY)
        self.assertEqual(rules.of("jobs:id"), KeyRule(makes_ids=True))

    def test_a_step_follows_its_strictest_key(self) -> None:
        rules = rules_of(PATTERNS)
        self.assertIs(rules.of_step(["page", "page:id"]), LOCAL)
        self.assertIs(rules.of_step(["page", "jobs:1"]), ORDERED)
        self.assertIs(rules.of_step(["page", "lock:1", "jobs:1"]), MAJORITY)

    def test_ordered_keys_are_exceptions_among_local_ones(self) -> None:
        rules = rules_of(PatternSettings(local_keys=["a:*"], ordered_keys=["*:lock"]))
        found = list(map(rules.of, ["a:page", "a:lock", "a:queues:mail", "b:page"]))
        self.assertEqual(found, [LOCAL, ORDERED, ORDERED, ORDERED])

    def test_the_last_release_gets_the_checksums_that_it_computes(self) -> None:
        rules = rules_of(PATTERNS)
        marks = rules.patterns_mark, rules.rules_mark, rules.majority_mark
        self.assertEqual(marks, MARKS)
        self.assertEqual(rules_of(PatternSettings(local_keys=["*"])).patterns_mark, 0)

    def test_clients_cannot_fill_the_table(self) -> None:
        """A prefix beyond the limit still needs a majority for its scripts."""
        rules = rules_of(PatternSettings())
        for number in range(2 * FOUND_MAX):
            keys = [f"d{number}:{name}" for name in ("stream", "runs:a", "queue")]
            job = rules.recognize(keys, None)
            self.assertEqual(job, (MAJORITY, None))
        self.assertEqual(len(rules.found), FOUND_MAX)
        self.assertFalse(rules.agrees_with(rules.patterns_mark, rules.rules_mark, ()))

    def test_a_token_changes_no_rules_of_other_keys(self) -> None:
        rules = rules_of(PatternSettings())
        keys = ["app:stream", "app:runs:a", "app:queue"]
        for rights, prefix, wanted in (
            ({"read"}, "", ORDERED),
            ({"write"}, "app:runs", ORDERED),
            ({"write"}, "app:", MAJORITY),
        ):
            rules.recognize(
                keys, AccessToken("a", frozenset(rights), prefix, 0).may_write
            )
            self.assertEqual(rules.of("app:page"), wanted)

    @given(
        st.lists(_PARTS, min_size=1, max_size=3), _NAMES, st.sampled_from([0, 1, 10])
    )
    def test_the_quick_test_misses_no_key(
        self, glob: list[str], name: list[bytes], database: int
    ) -> None:
        patterns, key = ["".join(glob) + "*"], stored_key(database, b"".join(name))
        may_match = sieve(patterns)
        assert may_match is not None
        if key in MatchingKeys(patterns):
            self.assertTrue(may_match(key))
            self.assertIn(key[0], initials(patterns) or key)
