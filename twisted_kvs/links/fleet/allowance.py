"""
Limits what head office can take out of a shop to what the shop's file allows.

An operator at head office who runs ``kvs link set --all --push session:`` would get the
sessions of all shops.  A limit at head office would not help against that operator.  So
the shop's own link file lists the allowed prefixes.  With ``--allow stock:``, the shop
runs a new ``push stock:a:``, and refuses ``push session:``.

``Follower`` calls ``refusal`` for each rule that head office sends.  The case is
``test_push_needs_its_prefix`` in ``links/test_fleet.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from twisted_kvs.core.keys.link_rules import LinkRules, Rule


class Allowance(NamedTuple):
    """The rules and the allowed prefixes of a shop's file."""

    in_file: LinkRules
    prefixes: tuple[str, ...] | None
    """The field ``allow`` of the file."""

    def refusal(self, rule: Rule) -> str:
        """Return why the shop does not run a rule; empty if it does."""
        if any(rule.in_shop == one.in_shop for one in self.in_file.rules()):
            return ""
        if self.prefixes is None:
            return (
                f"the shop's file allows no new rule like '{rule}'; "
                'it needs "allow": [] in this file, or a new file'
            )
        if not rule.starts_at_shop or is_under(rule, self._allowed()):
            return ""
        return (
            f"the shop's file does not allow '{rule}'; it needs the prefix in its "
            f'field "allow", or a new file with --allow {rule.in_shop.text}'
        )

    def may_replace(self, rule: Rule) -> bool:
        """Whether head office may see and replace the keys that a new pull finds."""
        pulls = [one for one in self.in_file.rules() if one.kind == "pull"]
        return is_under(rule, [*pulls, *self._allowed()])

    def _allowed(self) -> list[Rule]:
        return [Rule.parse("push", one) for one in self.prefixes or ()]


def is_under(rule: Rule, prefixes: Iterable[Rule]) -> bool:
    """Whether some prefix has all keys that a rule has in the shop."""
    return any(rule.db == one.db and rule.name.startswith(one.name) for one in prefixes)
