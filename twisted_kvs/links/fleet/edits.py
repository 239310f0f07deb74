"""
Keeps what ``kvs link set`` has changed, for the link files that connect later.

A shop's file has its first rules, and an operator makes each file with the same
command::

    kvs link set --all --send returns --drop 'push sale:'
    kvs link add shop38 --push sale: --send orders --allow returns

If a file were the whole setup, the returns of ``shop38`` would wait unsent, and its
sales would leave.  One list of rules for all shops would not do, since their files may
differ.  So head office stores the changes, each as an ``Edit``, and applies them to the
file.  ``CommonSetup`` has the last edit of each rule and setting that was made for all:

>>> sales = Rule("push", "sale:")
>>> common = CommonSetup().after([Edit(add=sales), Edit(quota=100)], now_us=10)
>>> common = common.after([Edit(drop=sales)], now_us=20)
>>> [(one.at, str(one)) for one in common.edits]
[(10, 'set the quota to 100 bytes'), (20, 'drop push sale:')]

The record of a shop says up to which time it has these edits.  So an edit also reaches
a shop that was revoked meanwhile, or that has first connected across a partition.

``fleet/changes.py`` applies the edits.  The case is ``test_shop_that_opens_later`` in
``links/test_common_setup.py``.  See ``docs/reference/links.md#changes``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from twisted_kvs.core.errors import BadConfiguration
from twisted_kvs.core.keys.link_rules import SHOP, LinkRules, Rule

ALL = "*"
"""The name under which the ``CommonSetup`` is stored; no shop can have it."""
EDITS_MAX = 256
"""Only drops can add up to so many edits; the oldest drops are then forgotten."""


class Edit(Struct, frozen=True, omit_defaults=True):
    """The change of one rule or one setting."""

    at: int = 0
    """When it was made, in microseconds since the epoch."""
    add: Rule | None = None
    drop: Rule | None = None
    quota: int | None = None
    paused: bool | None = None
    office: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    """With ``office``: see ``Shop.ignored``."""
    ca_id: str = ""

    @property
    def subject(self) -> object:
        """Equal for two edits if the later one replaces the earlier one."""
        if rule := self.add or self.drop:
            return rule.in_shop
        return self.quota is None, self.paused is None, not self.office

    def __str__(self) -> str:
        if rule := self.add or self.drop:
            return f"{'add' if self.add else 'drop'} {rule}"
        if self.quota is not None:
            quota = f"set the quota to {self.quota} bytes"
            return quota if self.quota else "remove the quota"
        if self.paused is not None:
            return "pause" if self.paused else "end the pause"
        if self.office:
            return f"dial {', '.join(self.office)}"
        return "trust another CA"


class CommonSetup(Struct, frozen=True):
    """
    What was set for all shops.

    It is stored like the record of a removed shop.  So eviction and ``FLUSHDB`` leave
    it alone, and an import keeps the newer of two.
    """

    edits: tuple[Edit, ...] = ()
    """The oldest first."""
    changed_at: int = 0
    """The time of the last change, in microseconds; it only grows."""
    name: str = ALL
    state: str = "removed"

    def after(self, edits: Sequence[Edit], *, now_us: int) -> CommonSetup:
        if not edits:
            return self
        at = max(now_us, self.changed_at + 1)
        new = {one.subject: replace(one, at=at) for one in edits}
        kept = [*(one for one in self.edits if one.subject not in new), *new.values()]
        forgotten = [one for one in kept if one.drop][: max(len(kept) - EDITS_MAX, 0)]
        return CommonSetup(tuple(one for one in kept if one not in forgotten), at)

    def since(self, at: int) -> list[Edit]:
        return [one for one in self.edits if one.at > at]

    def names(self, rule: Rule, shop: str) -> bool:
        """Whether an edit is about this rule of a shop."""
        named = filter(None, [one.add or one.drop for one in self.edits])
        return any(is_meant(rule, one, shop) for one in named)

    def lines(self) -> list[str]:
        """Describe the edits that can change a new shop."""
        return [str(e) for e in self.edits if e.quota != 0 and e.paused is not False]


def is_meant(rule: Rule, given: Rule, shop: str) -> bool:
    """Whether ``--drop`` names a rule; the name in the shop is enough."""
    names = given.name, given.name.replace(SHOP, shop)
    return (rule.kind, rule.db) == (given.kind, given.db) and rule.name in names


def edited_rules(
    shop: str, rules: Sequence[Rule], edits: Iterable[Edit]
) -> tuple[list[Rule], dict[Rule, str]]:
    """
    Return the valid rules of a shop after some edits, and why some edits are left out.

    No operator waits for the result, so an edit that does not fit cannot fail as a
    command does.
    """
    wanted = [*rules]
    for edit in edits:
        if edit.drop:
            wanted = [one for one in wanted if not is_meant(one, edit.drop, shop)]
        elif edit.add and (added := edit.add.for_shop(shop)) not in wanted:
            wanted = [*(one for one in wanted if one.in_shop != added.in_shop), added]
    if not fault_of(shop, wanted):
        return wanted, {}
    valid, unmet = [one for one in wanted if one in rules], {}
    for rule in [one for one in wanted if one not in rules]:
        if fault := fault_of(shop, [*valid, rule]):
            unmet[rule] = f"'{rule}' of kvs link set does not fit the shop: {fault}"
        else:
            valid.append(rule)
    if valid:
        return valid, unmet
    why = "was dropped by kvs link set, but a link keeps at least one rule"
    return [*rules], unmet | {one: f"'{one}' {why}" for one in rules}


def fault_of(shop: str, rules: Iterable[Rule]) -> str:
    """Return why no link can have these rules; empty if one can."""
    try:
        LinkRules.of(shop, rules).check()
    except BadConfiguration as error:
        return str(error)
    return ""
