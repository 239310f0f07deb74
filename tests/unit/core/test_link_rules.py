"""The rules of a link: how they are written, and which are refused."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import KINDS, RULES_MAX, LinkRules, Rule


class RuleTests(SynchronousTestCase):
    """Rules as an operator types them."""

    def assert_refused(self, words: str, **rules: tuple[str, ...]) -> None:
        error = self.assertRaises(BadConfiguration, LinkRules("s", **rules).check)
        self.assertIn(words, str(error))

    def test_databases(self) -> None:
        """A number and a slash name a database; a rule is shown as it is typed."""
        for text, name, db in ("a/b", "a/b", 0), ("3/a", "a", 3), ("0/3/a", "3/a", 0):
            rule = Rule.parse("pull", text)
            self.assertEqual(
                (rule.name, rule.db, str(rule)), (name, db, f"pull {text}")
            )

    def test_names_at_head_office(self) -> None:
        """Only what belongs to one shop has its name in front."""
        names = [Rule(kind, "a").name_at("s") for kind in KINDS]
        self.assertEqual(names, [b"a", b"s:a", b"a", b"s:a"])

    def test_number_of_rules(self) -> None:
        """A link has at least one rule, and a limit."""
        self.assert_refused("got 0 rules")
        self.assert_refused("got 33 rules", send=(*map(str, range(RULES_MAX + 1)),))

    def test_invalid_names(self) -> None:
        """The error says what is expected."""
        for name in "", "3/", "a\n", "a" * 101, "\udcff":
            self.assert_refused("a printable name", pull=(name,))
        self.assert_refused("leave out the *", pull=("price:*",))
        self.assert_refused("a database below 16", pull=("16/a",))
        for name in "~", "~link:a":
            self.assert_refused("those of the links", push=(name,))

    def test_each_key_has_one_owner(self) -> None:
        """Rules that name the same keys at either end are refused."""
        self.assert_refused("in the shop", pull=("a",), push=("ab",))
        self.assert_refused("in the shop", send=("a",), receive=("a",))
        self.assert_refused("in the shop", push=("a",), send=("ab",))
        self.assert_refused("at head office", pull=("s:",), push=("a",))
        self.assert_refused("at head office", send=("s:a",), receive=("a",))
        LinkRules("s", pull=("a",), push=("1/a",), send=("b", "bc")).check()
