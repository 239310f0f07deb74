"""
Keeps a stolen shop from giving itself rules after a restore of head office.

A shop's setup is the rules that head office has stored for it, and each change of it
gets an id.  A restore loses the latest changes.  The operator then runs ``kvs link set
--all --keep shop``, which takes the rules from the shops' reports.  A stolen shop has
reported the rule ``pull session:``.  If head office took its word, the thief would get
those keys.  Head office cannot look the id up, since the restore has lost it.

So the id of a setup ends with a signature of its rules.  The secrets of the auth file
sign it, and they outlast a restore: without them no shop could reach head office.  The
thief's rules do not match the signature, so head office takes none of them.

``fleet/changes.py`` calls ``new`` for each change, and ``proves`` for ``--keep shop``.
The case is ``test_keeping_the_setup_of_a_shop`` in ``links/test_registry.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random
from typing import NamedTuple

import msgspec

from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.reports import Report

from .shops import Shop

UNPROVEN = (
    "the shop keeps differing, because no secret of the auth file has signed the rules "
    "that it names; give it its rules with: kvs link set NAME --keep office"
)
_RANDOM_DIGITS = 8


def unsigned(text: bytes) -> list[str]:
    """Return the signatures of a head office without an auth file."""
    return [""]


class SetupIds(NamedTuple):
    """The ids of one head office."""

    rng: Random
    signatures: Callable[[bytes], list[str]] = unsigned
    """Signs a text with each secret, first with the one for new tokens.  Without any
    secret, the only signature is empty."""

    def new(self, shop: Shop) -> str:
        """Return an id for the rules that a shop is to run."""
        random = f"{self.rng.getrandbits(4 * _RANDOM_DIGITS):0{_RANDOM_DIGITS}x}"
        return random + self._sign(random, shop, shop.wanted())[0]

    def proves(self, shop: Shop, report: Report) -> bool:
        """Whether head office has given a shop the rules that it reports."""
        random, rules = report.setup_id[:_RANDOM_DIGITS], [r.rule for r in report.rules]
        return report.setup_id.endswith(tuple(self._sign(random, shop, rules)))

    def _sign(self, random: str, shop: Shop, rules: Iterable[Rule]) -> list[str]:
        ids = sorted(one.id for one in rules)
        return self.signatures(
            msgspec.json.encode([random, shop.name, shop.issued, ids])
        )
