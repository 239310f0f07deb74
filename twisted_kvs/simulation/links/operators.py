"""What an operator does with ``kvs link``: changed setups, new files, and choices."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.link_changes import LinkChange
from twisted_kvs.links.calls.reports import Choice
from twisted_kvs.links.status import LinkStatus
from twisted_kvs.simulation.checks.link_flows import Flow
from twisted_kvs.simulation.checks.link_queues import QueueFlow
from twisted_kvs.simulation.checks.link_setups import FORBIDDEN, PRIVATE, PRIVATE_KEYS
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.web.link_api import Resume

from .testbed import LOOK_S, RULES, LinkedShop, LinkTestbed, SimulatedEnd, file_of

_FILE_HOST = "office.test"


class LinkOperators:
    """The operations of operators.  A fault may refuse each of them."""

    def __init__(self, testbed: LinkTestbed) -> None:
        self._testbed, self._office = testbed, testbed.office
        self._hosts = testbed.shops[0].branch.wire.hosts
        self.keeps = ""
        """Whose setup the operator keeps; empty while they have no cause to differ."""
        self.copy: End | None = None
        """Another cluster, which has a backup of head office."""

    def _set(self, shops: list[LinkedShop], **fields: Any) -> bool:
        office, is_done = self._office, False
        if node := office.serving():
            # A change that only one node has can lose against a concurrent one.
            self.keeps = self.keeps or "office" * (len(office.names) > 1)
            if shops is self._testbed.shops:
                change = LinkChange(all=True, **fields)
            else:
                change = LinkChange([shops[0].name], **fields)
            is_done = office.request(node, office.links(node).change(change))
            self._testbed.events["setup changed"] += is_done
            self._testbed.changed_at = self._testbed.now
        return is_done

    def _chosen(self, shop: int, for_all: bool = False) -> list[LinkedShop]:
        return self._testbed.shops if for_all else [self._testbed.shop(shop)]

    def expect_return(self, flows: Iterable[Flow], *, may_hold: bool = False) -> None:
        """Check dropped or paused rules for the last time, since they may run again."""
        for flow in flows:
            assert isinstance(flow.target, SimulatedEnd)
            if (
                isinstance(flow, QueueFlow)
                and flow.embargoed
                and flow.target.is_whole()
            ):
                flow.check_embargo()
            flow.embargoed.clear()
            if may_hold and flow.rules[0].is_mirror and not flow.is_fixed:
                flow.choice = flow.choice or "continue"

    @operation
    def add_rule(
        self, shop: int, rule: str, renamed: bool = False, for_all: bool = False
    ) -> None:
        """Add a rule under its first or its second name, and drop the other."""
        shops, own = self._chosen(shop, for_all), self._testbed.shop(shop)
        new, other = RULES[rule][:: -1 if renamed else 1]
        replaces = other.for_shop(own.name) in own.setups.wanted()
        flows = [one.flows[rule] for one in shops]
        self.expect_return(flows, may_hold=replaces or for_all)
        is_done = self._set(shops, add=[new], drop=[other] * replaces)
        for one in shops:
            one.setups.on_change(RULES[rule], new if is_done else None)

    @operation
    def drop_rule(self, shop: int, rule: str) -> None:
        own = self._testbed.shop(shop)
        flow = own.flows[rule]
        if flow.rules[0].is_mirror:
            flow.choice = flow.choice or "continue"
        own.setups.on_change(RULES[rule], None)
        if found := flow.rule_among(own.setups.wanted()):
            self._set([own], drop=[found])

    @operation
    def pry(self, shop: int, kind: str) -> None:
        """Add a rule that the shop's file does not allow, for keys that it has."""
        own = self._testbed.shop(shop)
        if not own.setups.has_private_keys:
            if not (own.end.is_whole() and (node := own.end.serving())):
                return
            *texts, elements = PRIVATE_KEYS
            writes = [("SET", key, PRIVATE) for key in texts]
            own.setups.has_private_keys = (
                own.end.transact(node, *writes, ("LPUSH", elements, PRIVATE))
                is not None
                and own.end.is_whole()
            )
        if own.setups.has_private_keys:
            self._set([own], add=[FORBIDDEN[kind]])

    @operation
    def pause_link(self, shop: int, paused: bool = True) -> None:
        own = self._testbed.shop(shop)
        self.expect_return(() if paused else own.flows.values())
        self._set([own], paused=paused)

    @operation
    def set_quota(self, shop: int, kb: int) -> None:
        """Limit what the shop may keep at head office; 0 removes the quota."""
        self._set(self._chosen(shop), quota=kb * 1000)

    @operation
    def new_file(self, shop: int, rules: str = "") -> None:
        """Restart a shop with a newer file that has more rules, as ``offers+tasks``."""
        own = self._testbed.shop(shop)
        self.expect_return(own.flows.values(), may_hold=True)
        self._hosts[_FILE_HOST], branch = self._office, own.branch
        own.end.recover()
        more = [name for name in RULES if name in rules.split("+")]
        branch.rules = file_of(self._testbed.shops.index(own), more)
        branch.token = LinkToken.issue(branch.rules, days=90, now=branch.token.iat + 1)
        own.end.restart(link=branch.rules, link_file_id=str(branch.token.iat))

    @operation
    def set_addresses(self, hosts: str) -> None:
        """Name some of ``office``, ``new``, ``dead`` and ``copy``, as ``new+dead``."""
        names = hosts.split("+")
        for name in {*names} & {"office", "new"}:
            self._hosts[f"{name}.test"] = self._office
        self._hosts["copy.test"] = self.copy
        urls = [f"http://{name}.test:8080" for name in names]
        self._set(self._testbed.shops, office=urls)

    @operation
    def retire_addresses(self) -> None:
        """Give the addresses that all shops have left to the copy of head office."""
        found = [self._status(shop, self._office) for shop in self._testbed.shops]
        if self._office.is_whole() and all(
            one and one.office and one.setup == "latest" for one in found
        ):
            for name in _FILE_HOST, "new.test":
                if not any(
                    one and f"http://{name}:8080" in one.office for one in found
                ):
                    self._hosts[name] = self.copy

    def _status(self, shop: LinkedShop, end: SimulatedEnd) -> LinkStatus | None:
        with suppress(KVSError):
            return shop.branch.status(end) if end.is_whole() else None
        return None

    @operation
    def keep_setup(self, shop: int, whose: str) -> None:
        """Keep the setup of the ``shop`` or the ``office``, if they differ."""
        own = self._testbed.shop(shop)
        status = self._status(own, self._office) if self.keeps else None
        if status and status.setup == "differs":
            self.expect_return(own.flows.values(), may_hold=True)
            self.keeps = whose
            if whose == "shop":
                own.setups.added.clear()
            self._set([own], keep=whose)

    @operation
    def choose(self, shop: int, end: str) -> None:
        """At one end, choose for those holds of a shop that have a cause."""
        own, at = self._testbed.shop(shop), self._testbed.end(shop, end)
        status, ids = self._status(own, at), dict[Choice, list[str]]()
        for one in status.rules if status else ():
            flows = [flow for flow in own.flows.values() if one.rule in flow.rules]
            if one.hold and flows and (choice := flows[0].choice):
                if choice == "take-back" and not one.hold.can_take_back:
                    choice = "continue"
                elif choice == "take-back" and at is not flows[0].source:
                    continue  # Only the owner of the keys may take them back.
                # Only a pushed mirror is filled; a pulled one then just continues.
                keeps = choice == "fill" and one.rule.starts_at_shop
                deletes = 0 if keeps or choice == "take-back" else one.hold.deletes
                flows[0].on_choice(replace(one.hold, deletes=deletes))
                ids.setdefault(choice, []).append(one.hold.id)
            elif one.hold and one.rule in FORBIDDEN.values() and at is self._office:
                ids.setdefault("continue", []).append(one.hold.id)
        for choice, holds in ids.items():
            if node := at.serving():
                resuming = at.links(node).resume(Resume({own.name: holds}, choice))
                self._testbed.events["hold resumed"] += at.request(node, resuming)

    def clear_the_way(self, shop: int) -> None:
        """Do what else an operator must do, so that a link can become live."""
        testbed, own = self._testbed, self._testbed.shop(shop)
        record = own.setups.record()
        if record and record.is_paused:
            self.pause_link(shop, False)
        if record and record.quota:
            self.set_quota(shop, 0)
        if record and record.unmet:  # A newer file has a rule under its other name.
            own.setups.added.clear()
            self._set([own], drop=[rule for rule, _ in record.unmet])
        if pried := [one for one in own.setups.wanted() if one in FORBIDDEN.values()]:
            testbed.wait(8)
            self.choose(shop, "office")
            testbed.wait(8)
            self._set([own], drop=pried)
        urls = record.office if record else ()
        if any(self._hosts.get(u.split("/")[2][:-5]) is not self._office for u in urls):
            testbed.wait(LOOK_S)
            self.set_addresses("new")
        self.keep_setup(shop, self.keeps)
        if any(flow.choice for flow in own.flows.values()):
            self.choose(shop, "shop")
        if own.flows["prices"].choice == "take-back":
            self.choose(shop, "office")
