"""A chain whose head office knows several shops."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import ensureDeferred

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.messages.link_changes import ChangedLinks, LinkChange, LinkRemoval
from twisted_kvs.links.ends.store import LinkStore
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.office.fleet_commands import FleetCommands
from twisted_kvs.links.office.registry import Registry
from twisted_kvs.links.status import LinkStatus

from .chain import RULES, Chain, ChainCase

OUTLET = LinkRules("outlet", push=("sale:",))
"""At head office, its sales are under a prefix that other shops may want to pull."""
PULL_OUTLET = Rule("pull", "outlet:")


class ShopsCase(ChainCase):
    """A chain whose head office knows more shops, which never call again."""

    def wait(self, work: Any) -> Any:
        return self.chain.machines.wait(ensureDeferred(work), limit_s=30)

    def registry(self) -> Registry:
        return Registry(LinkStore(self.office.nodes()[0]))

    def introduce(self, rules: LinkRules, issued: float = 1.0) -> Shop:
        token = LinkToken.issue(rules, days=90, now=issued)
        shop: Shop = self.wait(self.registry().shop_of(token))
        return shop

    def change(self, *names: str, **fields: Any) -> ChangedLinks:
        request = LinkChange([*names], **fields)
        answer: ChangedLinks = self.wait(self.office.links().change(request))
        return answer

    def remove(self, name: str, **fields: Any) -> ChangedLinks:
        request = LinkRemoval([name], **fields)
        answer: ChangedLinks = self.wait(self.office.links().remove(request))
        return answer

    def revoke(self, name: str) -> None:
        unused: Any = None
        self.wait(FleetCommands(self.registry(), unused).forget([name]))

    def links(self) -> dict[str, LinkStatus]:
        found = self.wait(self.office.links().status(shows_keys=True))
        return {one.name: one for one in found}

    def start_after_outlet(self, **more: Any) -> None:
        """Start a shop that pulls ``outlet:``, when the outlet is known already."""
        rules = LinkRules.of(RULES.name, [*RULES.rules(), PULL_OUTLET])
        self.chain = chain = Chain(rules, **more)
        self.shop, self.office, self.advance = chain.shop, chain.office, chain.advance
        self.addCleanup(chain.close)
        chain.cut_line()
        self.advance(3)
        self.introduce(OUTLET)
        self.office("SET", "outlet:hours", "9 to 5")
        chain.heal()
        self.advance(15)
