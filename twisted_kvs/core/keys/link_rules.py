"""
The rules of a link between two clusters, a shop and its head office.

A rule names a prefix that is mirrored, or a list whose elements are moved.  Its kind
gives the direction, as the shop sees it.  For the shop ``shop7``::

    pull price:     head office's keys price:...  are mirrored to  the shop's price:...
    push sale:      the shop's keys sale:...      are mirrored to  shop7:sale:...
    send orders     the shop's list orders        is moved to      head office's orders
    receive jobs    head office's shop7:jobs      is moved to      the shop's jobs

Each key has one owner.  At head office, a shop's own keys have its name and a colon in
front, unless the rule has a name of its own there.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from itertools import combinations
from typing import Literal, TypeAlias, get_args

import msgspec
from msgspec.structs import replace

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
"""The prefix, below ``RECORDS``, of the large values that are being copied."""
RULES_MAX, NAME_CHARACTERS_MAX = 32, 100
"""The limits for the rules of a link, and for each prefix or list."""
MESSAGE_BYTES_MAX = 32 * 2**20
"""Limit for a message of a link, also when it is decompressed.  The largest value fits
in base64, together with the changes before it in the message."""
SHOP = "{shop}"
"""In a rule's name at head office, this stands for the name of the shop."""
_SEPARATOR = "\N{NO-BREAK SPACE}as\N{NO-BREAK SPACE}"
"""Separates the two names of a rule in files and keys.  A name may have an ordinary
space, but not this one."""
_OTHER_KEYS = f"other keys than those of the links, {RECORDS}"
_DATABASE = re.compile(r"([0-9]{1,2})/(.*)", re.DOTALL)


class Rule(msgspec.Struct, frozen=True):
    """One option of ``kvs link add``, such as ``--pull price:``."""

    kind: RuleKind
    name: str
    """The prefix or the list, as the shop names it."""
    db: int = 0
    at_office: str = ""
    """Its name at head office, such as ``{shop}:price:``; empty for the default."""

    @classmethod
    def parse(cls, kind: RuleKind, text: str) -> Rule:
        """Return the rule that has this ``text``."""
        text, _, at_office = text.partition(_SEPARATOR)
        match = _DATABASE.fullmatch(text)
        name, db = (match[2], int(match[1])) if match else (text, 0)
        return cls(kind, name, db, at_office)

    @property
    def text(self) -> str:
        """``NAME`` or ``DATABASE/NAME``, and then the name at head office, if any."""
        database = f"{self.db}/" if self.db or _DATABASE.match(self.name) else ""
        return database + self.name + (self.at_office and _SEPARATOR + self.at_office)

    @property
    def id(self) -> str:
        """The name of the rule in the keys that hold its state."""
        return f"{self.kind} {self.text}"

    def __str__(self) -> str:
        return self.id.replace(_SEPARATOR, " as ", 1)

    @property
    def is_mirror(self) -> bool:
        return self.kind in ("pull", "push")

    @property
    def starts_at_shop(self) -> bool:
        return self.kind in ("push", "send")

    @property
    def is_shared(self) -> bool:
        """Whether other shops may pull the same keys, or send to the same list."""
        return self.kind in ("pull", "send") and SHOP not in self.at_office

    @property
    def in_shop(self) -> Rule:
        """The rule without its name at head office."""
        return replace(self, at_office="")

    def name_at(self, shop: str) -> bytes:
        """
        Return the name of the prefix or list at the head office of ``shop``.  If
        ``shop`` is empty, return its name in the shop.
        """
        if shop and self.at_office:
            return self.at_office.replace(SHOP, shop).encode()
        is_renamed = shop and self.kind in ("push", "receive")
        return (f"{shop}:{self.name}" if is_renamed else self.name).encode()

    def for_shop(self, shop: str) -> Rule:
        """
        Return a rule of the command line as one shop stores it.

        With a name at head office, the name in the shop may have ``SHOP``, too.
        Without, it is taken as it is.
        """
        if not self.at_office:
            return self
        rule = replace(self, name=self.name.replace(SHOP, shop))
        plain = rule.in_shop
        has_default_name = rule.name_at(shop) == plain.name_at(shop)
        return plain if has_default_name and rule.is_shared == plain.is_shared else rule

    def check(self) -> None:
        """Raise ``BadConfiguration`` unless a link can have this rule."""
        if not 0 <= self.db < DATABASES:
            expected = f"a database below {DATABASES}, or 0/ before the name"
        else:
            expected = _fault(self.name) or (self.at_office and _fault(self.at_office))
        if expected:
            got = f"{self!s:.220}"
            raise BadConfiguration(f"got {got!r}, expected {expected}")


class LinkRules(msgspec.Struct, frozen=True, omit_defaults=True):
    """The name of a shop and its rules, each as its ``Rule.text``."""

    name: str
    pull: tuple[str, ...] = ()
    push: tuple[str, ...] = ()
    send: tuple[str, ...] = ()
    receive: tuple[str, ...] = ()

    @staticmethod
    def of(name: str, rules: Iterable[Rule]) -> LinkRules:
        rules = [*rules]
        texts = [tuple(one.text for one in rules if one.kind == kind) for kind in KINDS]
        return LinkRules(name, *texts)

    def rules(self) -> list[Rule]:
        return [*_parsed(self.pull, self.push, self.send, self.receive)]

    def check(self) -> None:
        """Raise ``BadConfiguration`` unless the rules give each key one owner."""
        rules = self.rules()
        if not 1 <= len(rules) <= RULES_MAX:
            raise BadConfiguration(
                f"got {len(rules)} rules, expected 1 to {RULES_MAX} of --pull, --push, "
                "--send and --receive"
            )
        for rule in rules:
            rule.check()
            if _reaches_records(name := rule.name_at(self.name).decode()):
                raise BadConfiguration(
                    f"'{rule}' names {name} at head office; expected {_OTHER_KEYS}"
                )
        for first, other in combinations(rules, 2):
            for shop, where in ("", "in the shop"), (self.name, "at head office"):
                if _includes(first, other, shop) or _includes(other, first, shop):
                    raise BadConfiguration(
                        f"'{first}' and '{other}' name the same keys {where}; expected "
                        "one rule for each key"
                    )


# Head office needs the rules of a shop several times for each call and each survey.
@lru_cache(maxsize=2048)
def _parsed(*texts: tuple[str, ...]) -> tuple[Rule, ...]:
    by_kind = zip(KINDS, texts, strict=True)
    return tuple(Rule.parse(kind, one) for kind, some in by_kind for one in some)


def rule_of_record(key: str) -> Rule | None:
    """Return the rule of a record in a shop, such as ``~link:queue::send orders``."""
    word, _, text = key.partition("::")[2].partition(" ")
    return next((Rule.parse(kind, text) for kind in KINDS if kind == word), None)


def _fault(name: str) -> str:
    """Return what was expected instead of an invalid name; empty if it is valid."""
    faults = {
        f"a printable name of 1 to {NAME_CHARACTERS_MAX} characters": not (
            name.isprintable() and 0 < len(name) <= NAME_CHARACTERS_MAX
        ),
        "a prefix or list, not a pattern: leave out the *": name.endswith("*"),
        _OTHER_KEYS: _reaches_records(name),
    }
    return next((expected for expected, applies in faults.items() if applies), "")


def _reaches_records(name: str) -> bool:
    return name.startswith(RECORDS) or RECORDS.startswith(name)


def _includes(rule: Rule, other: Rule, shop: str) -> bool:
    own, name = rule.name_at(shop), other.name_at(shop)
    return rule.db == other.db and (
        name.startswith(own) if rule.is_mirror else name == own
    )
