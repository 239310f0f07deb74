"""
Checks what head office's changes of a setup do to the shop.

* The shop takes only a setup that descends from the one that it has.
* In the end it has head office's setup.
* That still has each rule that was added for the shop, also after a new file, and each
  that was added for all, also before the shop's first contact.
* Nothing that its file does not allow leaves the shop, not even a name, and head office
  deletes none of it.
* Only head office gets the shop's token.

The name of this checker is ``setups``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

import msgspec

from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.versions import visible
from twisted_kvs.links.ends.store import decoded
from twisted_kvs.links.fleet.follower import Learned
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.linked_keys import SHOPS, LinkedKeys
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.promises import SETTLED_S, TWO_WINNERS
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.values import durable_values
from twisted_kvs.simulation.world.wired_line import Branch

from .link_flows import MonitoredEnd

_T = TypeVar("_T")
FORBIDDEN = {
    "pull": Rule("pull", "card:"),
    "push": Rule("push", "session:"),
    "send": Rule("send", "logins"),
}
"""These reach keys of the shop that its file does not allow."""
PRIVATE = "confidential"
"""The names, values and elements under ``FORBIDDEN`` have this word."""
PRIVATE_KEYS = f"card:{PRIVATE}", f"session:{PRIVATE}", "logins"


def _stored(node: Node, key: str, kind: type[_T]) -> _T | None:
    version = visible(durable_values(node)(key))
    return decoded(version.value if version else None, kind)


class SetupChecks:
    """Follows the setup of one shop at both ends."""

    def __init__(
        self, branch: Branch, shop: MonitoredEnd, office: MonitoredEnd
    ) -> None:
        self._branch, self._shop, self._office = branch, shop, office
        self.has_private_keys = False
        self.added: dict[Rule, float] = {}
        """The rules that an operator has added and not dropped, and when."""
        self._learned: dict[Node, Learned] = {}
        self._ancestors: dict[str, tuple[str, ...]] = {}

    def record(self) -> Shop | None:
        """Return what head office has stored for the shop."""
        nodes = [n for n in self._branch.office.nodes() if n.members.is_replica]
        return self._record_at(nodes[0]) if nodes else None

    def wanted(self) -> list[Rule]:
        """Return the rules that head office wants the shop to run."""
        return record.wanted() if (record := self.record()) else []

    def _record_at(self, node: Node) -> Shop | None:
        return _stored(node, SHOPS + self._branch.rules.name, Shop)

    def on_change(self, names: Iterable[Rule], added: Rule | None) -> None:
        """Note a command for a rule with these names; None if it has added none."""
        for rule in names:
            self.added.pop(rule, None)
        if added:
            self.added[added] = self._office.machines.clock.seconds()

    def on_restore(self, end: End) -> None:
        self.has_private_keys &= end is not self._shop
        if end is self._office:
            self.added.clear()

    def on_commit(self, end: End, node: Node) -> None:
        """Look at a node of either end that has stored a write."""
        if end is self._branch.office and (record := self._record_at(node)):
            self._ancestors.setdefault(record.setup_id, record.changes)
        if end is self._shop and (new := _stored(node, SHOPS, Learned)):
            old, self._learned[node] = self._learned.get(node, new), new
            if old.file_id == new.file_id and old.setup_id not in ("", new.setup_id):
                is_later = old.setup_id in self._ancestors.get(new.setup_id, ())
                problem = "" if is_later else f"the shop goes back: {old} to {new}"
                self._shop.demand("setups: order", problem)

    def lacking(self) -> str:
        """Return how the shop's setup differs from head office's."""
        status = self._branch.status(self._branch.office)
        if not (status and status.setup == "latest"):
            return f"head office says {status and (status.setup, status.setup_reason)}"
        for node in (one for one in self._shop.nodes() if one.members.is_replica):
            record = visible(durable_values(node)(SHOPS))
            linked = LinkedKeys.of(node.settings, [record.value] if record else [])
            own, owned = linked.own, node.runtime.key_rules.owned
            for one in linked.reservations:
                if stored_key(one.db, one.name) not in owned:
                    return f"{node.me} does not protect {one}"
            if not (own and {*own.rules()} == {*self.wanted()}):
                return f"the shop has {own}, and head office {self.record()}"
        return ""

    def conclude(self) -> None:
        branch, demand = self._branch, self._shop.demand
        told = {one.cluster for one in branch.wire.requests if one.has_token}
        problem = "the shop has sent its token to another cluster"
        demand("setups: token", problem if told - {branch.office} else "")
        for rule, at in self.added.items():
            # Of the commands on two sides of a partition, the later wins as a whole.
            excuse = self._office.fault(TWO_WINNERS, since=at - SETTLED_S)
            is_kept = rule.for_shop(branch.rules.name) in self.wanted()
            problem = "" if is_kept else f"{rule} is gone: {self.record()}"
            demand(
                "setups: changes", problem, excuse if self._office.names[1:] else None
            )
        if self.has_private_keys:
            calls = [
                call for line in branch.wired_lines.values() for call in line.calls
            ]
            texts = (repr(call) + msgspec.json.encode(call).decode() for call in calls)
            told_texts = (f"the shop has told {t:.300}" for t in texts if PRIVATE in t)
            demand("setups: privacy", next(told_texts, ""))
            is_kept = self._shop("EXISTS", *PRIVATE_KEYS) == len(PRIVATE_KEYS)
            problem = "head office has removed a key that the file does not allow"
            demand("setups: privacy", "" if is_kept else problem)
