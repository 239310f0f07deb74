"""Counts the keys in which the target of a held mirror differs from its source."""

from __future__ import annotations

from dataclasses import dataclass, field

from twisted_kvs.core.messages.requests import NOW
from twisted_kvs.links.calls.checks import CompareRanges, KeyDigest, ListRanges
from twisted_kvs.links.calls.mirrors import ReadKeys
from twisted_kvs.links.shop.transfer import Transfer

from .checks import Check

EXAMPLES_MAX, NAMES_MAX = 5, 200_000


@dataclass
class NameSet:
    """Counts names, and keeps the first ``NAMES_MAX``; any name may be a later one."""

    count: int = 0
    kept: dict[str, None] = field(default_factory=dict)

    def add(self, name: str) -> None:
        self.count += name not in self.kept
        if len(self.kept) < NAMES_MAX:
            self.kept[name] = None

    def may_have(self, name: str) -> bool:
        return name in self.kept or self.count > len(self.kept)


@dataclass
class Differences:
    """The keys of a target whose values its source lacks."""

    only_at_target: int = 0
    examples: list[str] = field(default_factory=list)
    """The names of the first keys that only the target has."""
    other_values: NameSet = field(default_factory=NameSet)
    """The keys that both ends have, with different values or TTLs."""


async def differences_of(transfer: Transfer) -> Differences:
    """Compare the two ends; an equal key costs the line less than a byte."""
    found, large = Differences(), dict[str, None]()

    def note(name: str, at_source: KeyDigest | None, copy: KeyDigest | None) -> None:
        large.pop(name, None)
        if at_source and copy:
            found.other_values.add(name)
        elif copy:
            found.only_at_target += 1
            found.examples += [name] * (len(found.examples) < EXAMPLES_MAX)

    check = Check(transfer, note, large.setdefault)
    while not check.has_ended:
        await check.step()
    for name in large:
        if await _has_other_items(transfer, name):
            found.other_values.add(name)
    return found


async def _has_other_items(transfer: Transfer, name: str) -> bool:
    rule, after = transfer.rule, ""
    [value] = (await transfer.source.ask(ReadKeys(rule, NOW, [name]))).changes
    while value.is_large:
        ranges = (await transfer.source.ask(ListRanges(rule, after, value))).ranges
        if await transfer.target.ask(CompareRanges(rule, after, ranges, value)):
            break
        if not (after := ranges[-1].last):
            return False
    return True
