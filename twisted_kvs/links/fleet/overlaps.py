"""
Keeps one shop's rule from reaching the keys of another shop at head office.

``shop7`` pulls ``outlet:``, for the opening hours in ``outlet:hours``.  Another shop
has the name ``outlet``, and pushes ``sale:``.  At head office its sales are
``outlet:sale:*``, so ``shop7`` would get them.  Each link is valid by itself; only head
office has all the rules to compare.

Two shops may only pull the same keys, or send to the same list.  They may not do even
that if a rule has the name of its shop in it, as ``{shop}:price:`` has.

``fleet/changes.py`` calls ``overlaps`` at a shop's first contact and for ``kvs link
set``, and refuses the newer rule.  The case is ``test_first_contact`` in
``links/test_registry.py``.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from twisted_kvs.core.keys.link_rules import LinkRules, Rule


class Claim(NamedTuple):
    """A rule of a shop."""

    shop: str
    rule: Rule


def claims_of(shops: Iterable[LinkRules]) -> list[Claim]:
    """Return the rules in force of some shops."""
    return [Claim(shop.name, rule) for shop in shops for rule in shop.rules()]


class ClaimIndex:
    """The rules in force, sorted, so that a new shop is compared with few others."""

    def __init__(self, shops: Iterable[LinkRules]) -> None:
        self._sorted: dict[tuple[int, str, bool], list[tuple[bytes, str]]] = {}
        """For each database and role: the names at head office, each with its shop."""
        for claim in claims_of(shops):
            self._like(claim).append(_entry(claim))
        for entries in self._sorted.values():
            entries.sort()

    def _like(self, claim: Claim) -> list[tuple[bytes, str]]:
        return self._sorted.setdefault((claim.rule.db, *_role(claim)), [])

    def replace(self, old: LinkRules | None, new: LinkRules) -> None:
        for claim in claims_of([old] if old else []):
            entries = self._like(claim)
            del entries[bisect_left(entries, _entry(claim))]
        for claim in claims_of([new]):
            insort(self._like(claim), _entry(claim))

    def near(self, claim: Claim) -> Iterator[str]:
        """Yield a few other shops; if a rule overlaps, it does so with one of these."""
        name = claim.rule.name_at(claim.shop)
        for (db, kind, is_shared), entries in self._sorted.items():
            if db != claim.rule.db or (is_shared and (kind, True) == _role(claim)):
                continue
            shortest = 1 if kind in ("pull", "push") else len(name)
            for prefix in (name[:end] for end in range(shortest, len(name) + 1)):
                at = bisect_left(entries, (prefix, ""))
                while at < len(entries) and entries[at][1] == claim.shop:
                    at += 1
                for found, shop in entries[at : at + 1]:
                    if found == prefix or found.startswith(name):
                        yield shop


def _entry(claim: Claim) -> tuple[bytes, str]:
    return claim.rule.name_at(claim.shop), claim.shop


def overlaps(claims: Iterable[Claim]) -> dict[Claim, str]:
    """Return the rules that overlap with one of another shop, each with the reason."""
    found: dict[Claim, str] = {}
    # For each group, named by its first claim: the claims without a reason so far.  If
    # all shops pull a prefix above the keys of all shops, their group is in thousands
    # of pairs, and must not be searched whole for each.
    left: dict[Claim, list[Claim]] = {}
    for some, others in _nested(claims):
        if some[0].rule.is_shared and _role(some[0]) == _role(others[0]):
            continue
        for ours, theirs in (some, others), (others, some):
            unchecked, left[ours[0]] = left.get(ours[0], ours), []
            for claim in unchecked:
                if other := next((o for o in theirs if o.shop != claim.shop), None):
                    found[claim] = _reason(claim, other)
                else:
                    left[ours[0]].append(claim)
    return found


def _role(claim: Claim) -> tuple[str, bool]:
    return claim.rule.kind, claim.rule.is_shared


def _nested(claims: Iterable[Claim]) -> Iterator[tuple[list[Claim], list[Claim]]]:
    """
    Yield the pairs of groups that have keys in common, and each group of several rules
    with itself.

    A group has the equal rules of many shops, so a thousand shops do not make a million
    pairs.  In the order of their names, the groups under a prefix follow that prefix.
    """
    groups: dict[tuple[int, bytes, tuple[str, bool]], list[Claim]] = {}
    for claim in claims:
        place = claim.rule.db, claim.rule.name_at(claim.shop), _role(claim)
        groups.setdefault(place, []).append(claim)
    around: list[tuple[int, bytes, list[Claim]]] = []
    for db, name, role in sorted(groups):
        around = [one for one in around if one[0] == db and name.startswith(one[1])]
        group = groups[db, name, role]
        for _, outer_name, outer in around:
            if outer[0].rule.is_mirror or outer_name == name:
                yield outer, group
        if len(group) > 1:
            yield group, group
        around.append((db, name, group))


def _reason(claim: Claim, other: Claim) -> str:
    name = max(claim.rule.name_at(claim.shop), other.rule.name_at(other.shop))
    return (
        f"'{claim.rule}' of {claim.shop} and '{other.rule}' of {other.shop} both reach "
        f"{name.decode()} at head office"
    )
