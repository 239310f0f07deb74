"""The operations of every history: small writes, cuts, crashes and restored disks."""

from __future__ import annotations

import contextlib  # Trial would take a global ``suppress`` for a list of warnings.
from collections.abc import Iterable
from itertools import count
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import FailTest

from tests.links.chain import RULES, Chain, Cluster
from twisted_kvs.core.errors import ConditionFailed
from twisted_kvs.core.keys.link_rules import PARTS
from twisted_kvs.core.settings import PageSize, Settings
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.reports import Choice, Report
from twisted_kvs.links.shop import queues
from twisted_kvs.node import Node
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.web.link_api import Resume

from .flows import ITEMS, NAMES, Flow

SETTLE_S = 90
"""Longer than any backoff in a history, and shorter than the checks of an idle link."""


class Play:
    """Runs the operations of a history, and checks the link's promises."""

    def __init__(self, shops: int, offices: int, seed: int, **more: Any) -> None:
        """:param more: further arguments of ``Chain``."""
        forgetful = Settings(graves_min=1)
        self.chain = chain = Chain(
            shop_nodes=shops,
            office_nodes=offices,
            shop=forgetful,
            office=forgetful,
            seed=seed,
            **more,
        )
        shop, office = chain.shop, chain.office
        up = ("sale:", "shop7:sale:"), ("orders", "orders"), ("push", "send")
        down = ("price:", "price:"), ("shop7:jobs", "jobs"), ("pull", "receive")
        self._flows = {
            "shop": Flow(shop, office, *up),
            "office": Flow(office, shop, *down),
        }
        """By their source."""
        self._numbers = count(1)
        self._last_node = shop.names[0]
        """The node of the last transaction."""
        self._checked_vv: dict[Node, object] = {}
        self._whole_at = {shop: 0.0, office: 0.0}
        """When each end last had all of its nodes."""
        self._is_partitioned = False
        self._choice: Choice | None = None
        """What the operator chooses; None unless an end has been restored."""
        chain.reach("live")
        chain.on_step = self._check_targets
        self._disks = {end: end.snapshot() for end in (shop, office)}

    def _check_targets(self) -> None:
        now = self.chain.machines.clock.seconds()
        for flow in self._flows.values():
            end, nodes = flow.target, flow.target.nodes()
            is_partitioned = self._is_partitioned and end is self.chain.shop
            if len(nodes) in (0, len(end.names)) and not is_partitioned:
                self._whole_at[end] = now
            flow.may_repeat |= now - self._whole_at[end] > queues.AWAY_S
            for node in nodes:
                if self._checked_vv.get(node) != (vv := node.replica.durable.vv):
                    self._checked_vv[node] = vv
                    flow.check_node(node)
                    self._check_node(node)

    def _check_node(self, node: Node) -> None:
        """Check more of a node that has stored a write."""

    def _run(self, end: str, *commands: tuple[Any, ...]) -> bool:
        """Run a transaction, at each primary in turn; return whether it succeeded."""
        cluster = self._flows[end].source
        self.chain.advance(1, until=lambda: bool(cluster.primaries()))
        if not (nodes := cluster.primaries()):
            return False
        node = nodes[next(self._numbers) % len(nodes)]
        client, self._last_node = cluster.client(node), node.me
        replies = [client.ask(*words) for words in (("MULTI",), *commands)]
        last = client.ask("EXEC", limit_s=70)
        replies += last if isinstance(last, list) else [last]
        errors = [one for one in replies if isinstance(one, RefusedCommand)]
        self._after_run(end, commands, errors)
        return isinstance(last, list) and not errors

    def _after_run(
        self, end: str, commands: Iterable[tuple[Any, ...]], errors: Iterable[Exception]
    ) -> None:
        flow, now = self._flows[end], self.chain.machines.clock.seconds()
        for word in (word for command in commands for word in command):
            if isinstance(word, str) and word.startswith(flow.prefixes[0]):
                flow.changed_at[word.removeprefix(flow.prefixes[0]).encode()] = now

    # The operations.

    def wait(self, seconds: float) -> None:
        self.chain.advance(seconds)

    def write(self, end: str, key: str, kind: str, how: str = "anew") -> None:
        """Write a key ``anew``, or add ``more`` to it."""
        key, number = self._flows[end].prefixes[0] + key, next(self._numbers)
        items = [f"{number}.{n}" for n in range(ITEMS)]
        pairs = [word for one in items for word in (one, one)]
        commands: dict[str, list[tuple[Any, ...]]] = {
            "text": [("SET", key, number)],
            "counter": [("INCRBY", key, number)],
            "hash": [("HSET", key, *pairs)],
            "set": [("SADD", key, *items)],
            "zset": [("ZADD", key, *pairs)],
            "list": [("RPUSH", key, *items)],
            "stream": [("XADD", key, "*", "n", one) for one in items],
        }
        self._run(end, *[("DEL", key)] * (how == "anew"), *commands[kind])

    def write_all(self, end: str) -> None:
        prefix, number = self._flows[end].prefixes[0], next(self._numbers)
        self._run(end, *[("SET", prefix + name, number) for name in NAMES])

    def delete(self, end: str, key: str) -> None:
        self.expire(end, key, after_ms=0)

    def expire(self, end: str, key: str, after_ms: int) -> None:
        """Give a key a TTL; 0 deletes it."""
        flow = self._flows[end]
        flow.deleted.add(key)
        if after_ms:
            flow.expiring.add(key.encode())
        self._run(end, ("PEXPIRE", flow.prefixes[0] + key, after_ms))

    def await_copy(self, end: str, elements: int) -> None:
        """Wait until the target has so many elements of a list that is being copied."""
        for _ in range(500):
            if self._copied_elements(end) >= elements:
                return
            self.chain.advance(0.01)
        raise AssertionError(f"no copy has reached {elements} elements")

    def assert_copying(self, end: str) -> None:
        """Check that the target has some of the parts of a list, but not the last."""
        assert 0 < self._copied_elements(end) < ITEMS, "no copy is under way"

    def _copied_elements(self, end: str) -> int:
        target = self._flows[end].target
        return sum(target("LLEN", key) for key in target("KEYS", f"{PARTS}*"))

    def push(self, end: str, elements: int, how: str = "new") -> None:
        """Push ``new`` elements, or ones that are all the ``same``."""
        number = next(self._numbers)
        new = [b"%d.%d" % (number, n) for n in range(elements)]
        new = new if how == "new" else [b"same"] * elements
        self._push(end, new)

    def _push(self, end: str, new: list[bytes]) -> None:
        flow = self._flows[end]
        flow.pushed += new
        flow.pushed_at |= dict.fromkeys(new, self.chain.machines.clock.seconds())
        if not self._run(end, ("LPUSH", flow.lists[0], *new)):
            flow.may_be_lost += new
        if b"same" not in new:
            flow.origins |= dict.fromkeys(new, self._last_node)

    def cut_line(self) -> None:
        self.chain.cut_line()

    def heal_line(self) -> None:
        self.chain.heal()

    def delay(self, seconds: float) -> None:
        self.chain.delay_s = seconds

    def lose_answer(self, after_calls: int, late_s: float) -> None:
        """
        Lose the answer of the call after ``after_calls``; its request arrives late.
        """
        numbers = count()

        def loses(call: Call[Any]) -> float | None:
            is_lost = not isinstance(call, Report) and next(numbers) == after_calls
            return late_s if is_lost else None

        self.chain.loses = loses

    def kill(self, end: str, which: str) -> None:
        """Kill the ``primary``, the ``other`` node or ``all``."""
        cluster = self._flows[end].source
        if nodes := cluster.nodes():
            cluster.kill(*{"primary": nodes[:1], "other": nodes[-1:]}.get(which, ()))

    def start(self, end: str, which: str = "all") -> None:
        """Start ``all`` nodes, or only the ``first`` or ``last``."""
        cluster = self._flows[end].source
        names = {"first": cluster.names[:1], "last": cluster.names[-1:]}.get(which)
        is_alone = bool(names) and len(cluster.names) > 1 and not cluster.nodes()
        self._flows[end].has_diverged |= is_alone
        cluster.start(*names or ())

    def crash(self, end: str, which: str) -> None:
        self.kill(end, which)
        self._flows[end].source.start()

    def update(self, end: str, which: str) -> None:
        """Restart the ``first``, the ``last`` or ``all`` nodes with this release."""
        cluster = self._flows[end].source
        names = {"first": cluster.names[:1], "last": cluster.names[-1:]}
        for name in names.get(which, cluster.names):
            self.chain.machines.speaks.pop(name, None)
            if node := self.chain.machines.nodes.get(name):
                cluster.kill(node)
                cluster.start(name)

    def pages(self, end: str, items: int) -> None:
        """Restart an end with pages of so many items."""
        self._restart(end, page_size=PageSize(items, 64 * items))

    def _restart(self, end: str, **settings: Any) -> None:
        cluster = self._flows[end].source
        cluster.kill()
        cluster.configure(**settings)
        self._await(cluster)

    def _await(self, cluster: Cluster) -> None:
        cluster.start()
        assert self.chain.advance(30, until=cluster.is_calm), "an end does not start"

    def partition_shop(self) -> None:
        """Partition the shop's nodes, and wait until both are primaries."""
        if len((shop := self.chain.shop).names) > 1:
            self._is_partitioned = self._flows["shop"].has_diverged = True
            self.chain.machines.network.cut(*shop.names)
            self.chain.advance(5, until=lambda: len(shop.primaries()) > 1)

    def heal_shop(self) -> None:
        self._is_partitioned = False
        self.chain.machines.network.heal()

    def second_link(self) -> None:
        self.chain.everywhere = True

    def dial_office(self, node: int) -> None:
        self.chain.dials = node

    def forget(self, end: str, key: str) -> None:
        """Delete a key in an outage, and so many more that the source forgets it."""
        self.cut_line()
        self.delete(end, key)
        self.forget_deletes(end)
        self.heal_line()

    def forget_deletes(self, end: str) -> None:
        self._run(end, *[("SET", f"other:{n}", 1) for n in range(9)])
        self._run(end, *[("DEL", f"other:{n}") for n in range(9)])
        self.wait(5)

    def snapshot(self, end: str) -> None:
        flow = self._flows[end]
        if self._choice is None:
            self._disks[flow.source] = flow.source.snapshot()
            flow.pushed_before_snapshot = len(flow.pushed)

    def restore(self, end: str, what: str, choice: Choice) -> None:
        """Replace an end by its ``snapshot``, or by an ``empty`` one."""
        if self._choice is not None:
            self.settle()
        flow, is_empty = self._flows[end], what == "empty"
        flow.source.restore(None if is_empty else self._disks[flow.source])
        flow.may_be_lost += flow.pushed[
            0 if is_empty else flow.pushed_before_snapshot :
        ]
        self._flows["office" if end == "shop" else "shop"].shown.clear()
        self._choice = choice

    def resume(self) -> None:
        """After a restore: end all faults, and choose when the link holds."""
        if self._choice is not None:
            self._end_faults()
            for _ in range(8):
                self.wait(1)
                if self._choose():
                    break

    def _end_faults(self) -> None:
        chain = self.chain
        chain.loses, chain.everywhere = lambda _: None, False
        self.delay(0.005)
        self.heal_line()
        self.heal_shop()
        for end in chain.shop, chain.office:
            end.start()
        is_calm = chain.advance(
            30, until=lambda: chain.shop.is_calm() and chain.office.is_calm()
        )
        assert is_calm, "the nodes of an end do not find each other"

    def _choose(self) -> bool:
        status = self.chain.status()
        rules = [r for r in (status.rules if status else ()) if r.rule in RULES.rules()]
        holds = {one.rule.kind: one.hold for one in rules if one.hold}
        if not (holds and self._choice):
            return False
        for flow in self._flows.values():
            flow.chosen |= {h.id: h for kind, h in holds.items() if kind in flow.kinds}
        asked = Resume({"shop7": [one.id for one in holds.values()]}, self._choice)
        with contextlib.suppress(ConditionFailed):  # The hold has ended meanwhile.
            resuming = ensureDeferred(self.chain.shop.links().resume(asked))
            self.chain.machines.wait(resuming, limit_s=5)
        return True

    def _settle_s(self) -> float:
        return SETTLE_S

    def _prepare_settling(self) -> None:
        """Do what else an operator must do, so that the link can become live."""

    def _lacking(self) -> str:
        return "".join(map(Flow.lacking, self._flows.values()))

    def settle(self) -> None:
        """End all faults, choose for a restore's holds, and wait for all data."""
        self._end_faults()
        chain, flows, lacking = self.chain, self._flows.values(), ""
        for _ in range(limit_s := int(self._settle_s())):
            self.wait(1)
            self._prepare_settling()
            self._choose()
            status = chain.status()
            if status is None or status.state != "live" or chain.late:
                rules = status.rules if status else ()
                lacking = f"not live: {[one for one in rules if one.state != 'live']}"
            elif not (lacking := self._lacking()):
                break
        assert not lacking, f"no progress in {limit_s} s: {lacking}"
        for flow in flows:
            flow.check_queue()
        self._choice = None
        self.snapshot("shop")
        self.snapshot("office")

    def run(self, history: str) -> None:
        """Run the operations of a history, and settle."""
        try:
            for name, *words in map(str.split, history.split(";")):
                pairs = (word.split("=") for word in words)
                getattr(self, name)(**{key: _parsed(text) for key, text in pairs})
            self.settle()
        except AssertionError as error:  # For trial, only ``FailTest`` is a failure.
            raise FailTest(error) from error
        finally:
            self.chain.close()


def _parsed(word: str) -> object:
    return word if word[0].isalpha() else float(word) if "." in word else int(word)
