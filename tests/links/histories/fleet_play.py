"""
The operations by which head office changes a running shop.

The four rules of ``Play`` stay, and keep their promises.  Beside them, the rules of
``lanes.py`` come and go.  These promises hold as well:

- Each element is at exactly one end, once and in order, also if its rule is dropped.
- A dropped rule's keys stay, and nothing moves that was written after the drop.
- Only a choice deletes a key that a client has written at a target.
- Nothing that the shop's file does not allow leaves the shop, not even a name.
- The shop takes only a setup that descends from the one that it has.
- In the end the shop has head office's setup.
"""

from __future__ import annotations

import contextlib
from collections.abc import Coroutine
from random import Random
from typing import Any

import msgspec
from twisted.internet.defer import ensureDeferred

from tests.links.chain import RULES, Cluster
from twisted_kvs.cli.commands.restore import import_
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.messages.link_changes import LinkChange
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.links.calls.reports import Choice
from twisted_kvs.links.ends.store import decoded
from twisted_kvs.links.fleet.follower import Learned
from twisted_kvs.links.fleet.shops import Shop
from twisted_kvs.links.linked_keys import SHOPS, LinkedKeys
from twisted_kvs.links.shop import queues
from twisted_kvs.node import Node
from twisted_kvs.web.link_api import Resume

from .backups import Terminal
from .harsh_play import LOOK_S, HarshPlay
from .lanes import ALLOW, FORBIDDEN, NAMED, PRIVATE, Lane
from .play import Play

NAMES = "plain", "own"
HEARD_S = 1.0
"""After so long, all nodes of a whole head office have heard of a change."""


class FleetPlay(Play):
    """Runs a history in which the rules change."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        self._lanes: dict[str, Lane] = {}
        self._learned: dict[str, Learned] = {}
        """The setup that each node of the shop has stored."""
        self._ancestors: dict[str, tuple[str, ...]] = {}
        self._calls: dict[int, list[Any]] = {}
        super().__init__(*arguments, allow=ALLOW, **more)
        self._new_lanes()
        self._changed_at, self._keep = 0.0, ""
        """What the operator keeps; empty while the setups have no cause to differ."""
        self._is_restored = False
        """Whether head office was restored since the history last settled."""
        shop = self.chain.shop
        shop("MSET", f"card:{PRIVATE}", PRIVATE, f"session:{PRIVATE}", PRIVATE)
        shop("LPUSH", "logins", PRIVATE)
        self.chain.advance(0.1)

    def _new_lanes(self) -> None:
        ends = self.chain.shop, self.chain.office
        self._lanes = {kind: Lane(rules, *ends) for kind, rules in NAMED.items()}

    def _end_of(self, cluster: Cluster) -> str:
        return "shop" if cluster is self.chain.shop else "office"

    def _is_whole(self, cluster: Cluster) -> bool:
        """Whether all nodes of an end run, and have the same writes."""
        return len(cluster.nodes()) == len(cluster.names) and self.chain.advance(
            0.1, until=cluster.is_calm
        )

    def _stored(self, node: Node, key: str, kind: type[Any]) -> Any:
        version = node.replica.read(key, EMPTY_PAYLOAD).version
        return decoded(version.value if version else None, kind)

    def _record(self) -> Shop | None:
        nodes = self.chain.office.nodes()
        return self._stored(nodes[0], SHOPS + RULES.name, Shop) if nodes else None

    def _check_node(self, node: Node) -> None:
        chain = self.chain
        lines: list[Any] = [*chain.lines.values(), *chain.wired_lines.values()]
        self._calls |= {id(one.calls): one.calls for one in lines}
        if shop := self._stored(node, SHOPS + RULES.name, Shop):
            self._ancestors.setdefault(shop.setup_id, shop.changes)
        if new := self._stored(node, SHOPS, Learned):
            old, self._learned[node.me] = self._learned.get(node.me, new), new
            if old.file_id == new.file_id and old.setup_id not in ("", new.setup_id):
                known = self._ancestors.get(new.setup_id, ())
                assert old.setup_id in known, f"the shop goes back: {old} to {new}"

    def _request(self, work: Coroutine[Any, Any, Any]) -> None:
        """Run an operator's request, which a fault or another change may refuse."""
        with contextlib.suppress(KVSError):
            self.chain.machines.wait(ensureDeferred(work), limit_s=70)

    def _set(self, **fields: Any) -> None:
        office = self.chain.office
        if self.chain.advance(1, until=lambda: bool(office.primaries())):
            # A change that only one node has can be lost with that node.
            self._keep = self._keep or "office" * (len(office.names) > 1)
            self._request(office.links().change(LinkChange(all=True, **fields)))
            self._changed_at = self.chain.machines.clock.seconds()

    def _lift_embargo(self, *lanes: Lane) -> None:
        """Check these lanes, or all, before their rules may come back."""
        for lane in lanes or self._lanes.values():
            if self._is_whole(lane.target):
                lane.check_target()
            lane.embargoed.clear()

    def _expect_holds(self, *lanes: Lane) -> None:
        for lane in lanes or self._lanes.values():
            lane.may_hold |= lane.is_mirror

    # The operations.

    def add(self, kind: str, name: str = "plain") -> None:
        """Add the rule of a lane, under its ``plain`` or its ``own`` name."""
        lane, shop = self._lanes[kind], self._record()
        self._lift_embargo(lane)
        rule, old = lane.rules[NAMES.index(name)], lane.rule_among(_wanted(shop))
        if old not in (None, rule):
            self._expect_holds(lane)
        self._set(add=[rule], drop=[old] if old not in (None, rule) else [])

    def drop(self, kind: str) -> None:
        self._expect_holds(lane := self._lanes[kind])
        if rule := lane.rule_among(_wanted(self._record())):
            self._set(drop=[rule])

    def pry(self, kind: str) -> None:
        """Add a rule that the shop's file does not allow."""
        self._set(add=[FORBIDDEN[kind]])

    def pause(self) -> None:
        self._set(paused=True)

    def go_on(self) -> None:
        self._lift_embargo()
        self._set(paused=False)

    def new_file(self, kinds: str) -> None:
        """Restart the shop with a newer file that has these lanes, as ``pull+send``."""
        self._lift_embargo()
        self._expect_holds()
        chain, more = self.chain, [NAMED[k][0] for k in NAMED if k in kinds.split("+")]
        chain.shop.kill()
        chain.rules = LinkRules.of(RULES.name, [*RULES.rules(), *more])
        chain.token = LinkToken.issue(chain.rules, days=90, now=chain.token.iat + 1)
        self.heal_shop()
        self._restart("shop", link=chain.rules, link_file_id=str(chain.token.iat))

    def feed(self, kind: str, count: int = 1, kb: int = 0) -> None:
        """Write new keys or elements at the source of a lane."""
        lane, chain = self._lanes[kind], self.chain
        is_heard = chain.machines.clock.seconds() - self._changed_at >= HEARD_S
        shop = self._record() if is_heard and self._is_whole(chain.office) else None
        names = [b"n%d" % next(self._numbers) for _ in range(count)]
        bulk = b" " + Random(names[0]).randbytes(kb * 1000)
        self._note_bytes(2 * count * len(bulk))
        end, sources = self._end_of(lane.source), dict.fromkeys(lane.sources)
        if lane.is_mirror:
            self._run(end, *[("SET", p + n, bulk) for p in sources for n in names])
        else:
            names = [one + bulk for one in names]
            if not self._run(end, ("LPUSH", lane.sources[0], *names)):
                lane.may_be_lost |= {*names}
            lane.pushed |= dict.fromkeys(names, self._last_node)
        is_of_file = shop and shop.issued == chain.token.iat
        if (
            shop
            and is_of_file
            and (shop.is_paused or not lane.rule_among(shop.rules()))
        ):
            lane.embargoed |= {*names}

    def _note_bytes(self, size: int) -> None:
        """Note that so many more bytes must cross the line."""

    def scribble(self, kind: str) -> None:
        """Try to write a key at the target of a mirror, as a client of that end."""
        lane = self._lanes[kind]
        for prefix in dict.fromkeys(lane.targets):
            key = b"%sclient%d" % (prefix, next(self._numbers))
            end = self._end_of(lane.target)
            if self._is_whole(lane.target) and self._run(end, ("SET", key, 1)):
                lane.kept.add(key)
                lane.may_hold = True

    def choose(self, end: str) -> None:
        """End all faults, and let the held lanes go on."""
        self._end_faults()
        self.wait(3)
        self._choose_for_lanes(self._flows[end].source)

    def keep(self, whose: str) -> None:
        """Keep the setup of the ``shop`` or the ``office``, if they differ."""
        status = self.chain.office.nodes() and self.chain.status(self.chain.office)
        if self._keep and status and status.setup == "differs":
            self._lift_embargo()
            self._expect_holds()
            self._keep = whose
            self._set(keep=whose)

    def restore(self, end: str, what: str, choice: Choice) -> None:
        assert end == "office", "the lanes do not allow for a restored shop"
        if self._choice is not None:
            self.settle()
        self._before_restore()
        super().restore(end, what, choice)

    def _before_restore(self) -> None:
        self._lift_embargo()
        self._keep, self._is_restored = self._keep or "shop", True
        for lane in self._lanes.values():
            lane.may_hold = True
            lane.may_be_lost |= lane.pushed.keys()
        self._lanes["push"].kept.clear()

    # The end.

    def _choose_for_lanes(self, end: Cluster) -> None:
        status, ids = self.chain.status(end), []
        for one in status.rules if status else ():
            lane = self._lanes[one.rule.kind]
            if one.hold and one.rule in lane.rules and lane.may_hold:
                if not lane.is_chosen:
                    lane.check_target()
                lane.is_chosen, lane.kept = True, set()
                lane.repeats[one.hold.id] = max(
                    one.hold.repeats, lane.repeats.get(one.hold.id, 0)
                )
                ids.append(one.hold.id)
            elif one.hold and one.rule in FORBIDDEN.values() and end is not lane.shop:
                ids.append(one.hold.id)
        if ids:
            self._request(end.links().resume(Resume({RULES.name: ids}, "continue")))

    def _choose(self) -> bool:
        self.keep(self._keep)
        self._choose_for_lanes(self.chain.shop)
        return super()._choose()

    def _lacking(self) -> str:
        shop, status = self._record(), self.chain.status(self.chain.office)
        if not (shop and status and status.setup == "latest"):
            return f"head office says {status and (status.setup, status.setup_reason)}"
        for node in self.chain.shop.nodes():
            stored = node.replica.antichains
            record = stored.values.shown(stored.durable(SHOPS))
            linked = LinkedKeys.of(node.settings, [record.value] if record else [])
            own, owned = linked.own, node.runtime.key_rules.owned
            for one in linked.reservations:
                if stored_key(one.db, one.name) not in owned:
                    return f"{node.me} has not taken {one}"
            if not own or {*own.rules()} != {*shop.wanted()}:
                return f"the shop has {own}, and head office {shop}"
        return super()._lacking() + "".join(
            lane.lacking(
                lane.rule_among(shop.rules()), may_be_at_both=self._is_restored
            )
            for lane in self._lanes.values()
        )

    def _prepare_settling(self) -> None:
        shop = self._record()
        if shop and shop.is_paused:
            self.go_on()
        if shop and shop.unmet:  # A newer file has a lane under its other name.
            self._set(drop=[rule for rule, _ in shop.unmet])
        if pried := [one for one in _wanted(shop) if one in FORBIDDEN.values()]:
            self.wait(8)
            self._choose_for_lanes(self.chain.office)
            self.wait(8)
            self._set(drop=pried)

    def _settle_s(self) -> float:
        return super()._settle_s() + queues.IDLE_S

    def settle(self) -> None:
        diverged = {end: flow.has_diverged for end, flow in self._flows.items()}
        super().settle()
        for kind, lane in self._lanes.items():
            lane.check_target()
            if not lane.is_mirror:
                end = self._end_of(lane.source)
                lane.check_queue(
                    may_repeat=self._flows[end].may_repeat, has_diverged=diverged[end]
                )
                lane.source("DEL", lane.sources[0])
                lane.target("DEL", *lane.targets)
            self._lanes[kind] = Lane(
                lane.rules, lane.shop, lane.office, may_hold=lane.may_hold
            )
        self._check_privacy()
        self._is_restored = False
        self.wait(1)
        self.snapshot("office")

    def _check_privacy(self) -> None:
        shop = self.chain.shop
        for call in (call for calls in self._calls.values() for call in calls):
            text = repr(call) + msgspec.json.encode(call).decode()
            assert PRIVATE not in text, f"the shop has told: {text:.300}"
        keys = shop("EXISTS", f"card:{PRIVATE}", f"session:{PRIVATE}", "logins")
        assert keys == 3, "head office has removed a key that the file does not allow"


class HarshFleetPlay(FleetPlay, HarshPlay):
    """
    Runs such a history on a line with a speed, with imports, addresses and quotas.

    Only head office gets the shop's token, and no wrong address keeps the shop from it.
    """

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self._copy: Cluster | None = None
        """Another cluster that has a backup of head office."""

    def _note_bytes(self, size: int) -> None:
        self._written_bytes += 2 * size  # A renamed mirror sends its keys again.

    def load(self, end: str, how: str, line_s: float = 0, lines: int = 0) -> None:
        if how == "plain":
            self._before_restore()
        super().load(end, how, line_s, lines)

    def quota(self, kb: int) -> None:
        """Limit what the shop may keep at head office; 0 removes the quota."""
        self._set(quota=kb * 1000)

    def move(self, to: str) -> None:
        """Name some of ``office``, ``new``, ``dead`` and ``copy``, as ``new+dead``."""
        chain = self.chain
        for name in {*to.split("+")} & {"office", "new"}:
            chain.wire.hosts[f"{name}.test"] = chain.office
        if "copy" in to:
            chain.wire.hosts["copy.test"] = self._start_copy()
        self._set(office=[f"http://{name}.test:8080" for name in to.split("+")])

    def _start_copy(self) -> Cluster:
        if self._copy is None:
            chain, path = self.chain, str(self._directory / "copy")
            self._await(chain.office)
            Terminal(chain, chain.office).save_backup(path)
            self._copy = chain.start_test_node()
            self._await(self._copy)
            Terminal(chain, self._copy).run_command(import_, path)
        return self._copy

    def retire(self) -> None:
        """If the shop has moved, give its old address to the copy of head office."""
        chain, copy = self.chain, self._start_copy()
        self._end_faults()
        self.wait(LOOK_S)
        status = chain.status(chain.office)
        if status and status.office and status.setup == "latest":
            for name in "office.test", "new.test":
                if f"http://{name}:8080" not in status.office:
                    chain.wire.hosts[name] = copy

    def new_file(self, kinds: str) -> None:
        self.chain.wire.hosts["office.test"] = self.chain.office
        super().new_file(kinds)

    def _prepare_settling(self) -> None:
        super()._prepare_settling()
        shop, chain = self._record(), self.chain
        if shop and shop.quota:
            self.quota(0)
        hosts = [url.split("/")[2].split(":")[0] for url in shop.office] if shop else []
        if any(chain.wire.hosts.get(one) is not chain.office for one in hosts):
            self.wait(LOOK_S)
            self.move("new")

    def _check_privacy(self) -> None:
        super()._check_privacy()
        chain = self.chain
        told = {one.cluster for one in chain.wire.requests if one.has_token}
        assert told == {chain.office}, "the shop has sent its token to another cluster"


def _wanted(shop: Shop | None) -> list[Rule]:
    return shop.wanted() if shop else []
