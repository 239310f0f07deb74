"""
The rules of a link between two clusters, a shop and its head office.

A rule names a prefix that is mirrored, or a list whose elements are moved.  Each key
has one owner.  At head office, a shop's own keys have its name and a colon in front.
"""

from __future__ import annotations

import re
from itertools import combinations
from typing import Literal, TypeAlias, get_args

import msgspec

from twisted_kvs.core.errors import BadConfiguration

from .databases import DATABASES

RuleKind: TypeAlias = Literal["pull", "push", "send", "receive"]
KINDS: tuple[RuleKind, ...] = get_args(RuleKind)
RECORDS = "~link:"
"""The prefix of the keys in which links keep their state."""
QUEUES, MIRRORS = f"{RECORDS}queue:", f"{RECORDS}mirror:"
"""The prefixes of the records of rules.  The shop's name follows, which is empty in the
shop itself, then a colon and the rule."""
PARTS = f"{RECORDS}part:"
"""Among these keys, the prefix of the large values that are being copied."""
RULES_MAX, NAME_CHARACTERS_MAX = 32, 100
"""The limits for the rules of a link, and for each prefix or list."""
MESSAGE_BYTES_MAX = 32 * 2**20
"""Limit for a message of a link, also when it is decompressed.  The largest value fits
in base64, together with the changes before it in the message."""
_DATABASE = re.compile(r"([0-9]{1,2})/(.*)", re.DOTALL)


class Rule(msgspec.Struct, frozen=True):
    """One option of ``kvs link add``, such as ``--pull price:``."""

    kind: RuleKind
    name: str
    """The prefix or the list, as the shop names it."""
    db: int = 0

    @classmethod
    def parse(cls, kind: RuleKind, text: str) -> Rule:
        """Return the rule for ``NAME``, or for ``DATABASE/NAME``."""
        match = _DATABASE.fullmatch(text)
        return cls(kind, match[2], int(match[1])) if match else cls(kind, text)

    def __str__(self) -> str:
        database = f"{self.db}/" if self.db or _DATABASE.match(self.name) else ""
        return f"{self.kind} {database}{self.name}"

    @property
    def is_mirror(self) -> bool:
        return self.kind in ("pull", "push")

    @property
    def starts_at_shop(self) -> bool:
        return self.kind in ("push", "send")

    def name_at(self, shop: str) -> bytes:
        """
        Return the name of the prefix or list at the head office of ``shop``.  If
        ``shop`` is empty, return its name in the shop.
        """
        is_renamed = shop and self.kind in ("push", "receive")
        return (f"{shop}:{self.name}" if is_renamed else self.name).encode()


class LinkRules(msgspec.Struct, frozen=True, omit_defaults=True):
    """The name of a shop and its rules, each as ``NAME`` or ``DATABASE/NAME``."""

    name: str
    pull: tuple[str, ...] = ()
    push: tuple[str, ...] = ()
    send: tuple[str, ...] = ()
    receive: tuple[str, ...] = ()

    def rules(self) -> list[Rule]:
        return [Rule.parse(kind, one) for kind in KINDS for one in getattr(self, kind)]

    def check(self) -> None:
        """Raise ``BadConfiguration`` unless the rules give each key one owner."""
        rules = self.rules()
        if not 1 <= len(rules) <= RULES_MAX:
            raise BadConfiguration(
                f"got {len(rules)} rules, expected 1 to {RULES_MAX} of --pull, --push, "
                "--send and --receive"
            )
        for rule in rules:
            if expected := _fault(rule):
                got = f"{rule!s:.120}"
                raise BadConfiguration(f"got {got!r}, expected {expected}")
        for first, other in combinations(rules, 2):
            for shop, where in ("", "in the shop"), (self.name, "at head office"):
                if _includes(first, other, shop) or _includes(other, first, shop):
                    raise BadConfiguration(
                        f"'{first}' and '{other}' name the same keys {where}; expected "
                        "one rule for each key"
                    )


def is_record(key: str) -> bool:
    """
    Whether a stored key holds only the state of a link.  Such a key may grow at the
    cap; otherwise a full shop could not send its lists.
    """
    return key.startswith(RECORDS) and not key.startswith(PARTS)


def _fault(rule: Rule) -> str | None:
    """Return what was expected instead of an invalid rule; None if it is valid."""
    name = rule.name
    faults = {
        f"a database below {DATABASES}, or 0/ before the name": rule.db >= DATABASES,
        f"a printable name of 1 to {NAME_CHARACTERS_MAX} characters": not (
            name.isprintable() and 0 < len(name) <= NAME_CHARACTERS_MAX
        ),
        "a prefix or list, not a pattern: leave out the *": name.endswith("*"),
        f"other keys than those of the links, {RECORDS}": name.startswith(RECORDS)
        or RECORDS.startswith(name),
    }
    return next((expected for expected, applies in faults.items() if applies), None)


def _includes(rule: Rule, other: Rule, shop: str) -> bool:
    own, name = rule.name_at(shop), other.name_at(shop)
    return rule.db == other.db and (
        name.startswith(own) if rule.is_mirror else name == own
    )
