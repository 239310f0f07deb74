"""What the parts of a simulation of links share: the ends, and each shop's checkers."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Coroutine, Iterator, Sequence
from dataclasses import replace
from itertools import count
from typing import Any

from twisted.internet.defer import ensureDeferred
from twisted.python.failure import Failure

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.core.settings import Settings
from twisted_kvs.node import Node
from twisted_kvs.simulation.checks.link_flows import Flow, MonitoredEnd
from twisted_kvs.simulation.checks.link_mirrors import MirrorFlow
from twisted_kvs.simulation.checks.link_queues import QueueFlow
from twisted_kvs.simulation.checks.link_setups import SetupChecks
from twisted_kvs.simulation.checks.link_status import LinkStatusChecks
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.excuses.promises import STALE
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.testbed import operation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process, SimulatedCluster
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.redis_client import RefusedCommand
from twisted_kvs.simulation.world.wired_line import Branch

RULES = {
    "prices": [Rule("pull", "price:")],
    "sales": [Rule("push", "sale:")],
    "orders": [Rule("send", "orders")],
    "jobs": [Rule("receive", "jobs")],
    "offers": [Rule("pull", "offer:"), Rule("pull", "offer:", 0, "{shop}:offer:")],
    "stock": [Rule("push", "stock:"), Rule("push", "stock:", 0, "stock:{shop}:")],
    "returns": [Rule("send", "returns"), Rule("send", "returns", 0, "{shop}:returns")],
    "tasks": [
        Rule("receive", "tasks"),
        Rule("receive", "{shop}:tasks", 0, "{shop}:tasks"),
    ],
}
"""Each file has the first four.  Head office adds, renames and drops the others."""
FIXED = tuple(name for name, rules in RULES.items() if len(rules) == 1)
ALLOW = "stock:", "returns"
LOOK_S = 5.0
"""How often the status is checked."""
CALM_S = 30.0
"""The time in which an end without faults starts, and its replicas converge."""
REPLY_S = 70.0
"""A client or an operator gives up after so long."""


def file_of(index: int, more: Sequence[str] = ()) -> LinkRules:
    """Return the rules in the file of a shop, with further ones from ``RULES``."""
    return LinkRules.of(f"shop{7 + index}", [RULES[one][0] for one in (*FIXED, *more)])


class SimulatedEnd(MonitoredEnd):
    """A head office or a shop, with the clients and faults of the other modes."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__(simulation.monitor, simulation.names)
        self.simulation = simulation
        self.own_bytes = 0
        """About what the end has got from its clients and queues."""
        self.cap_bytes = self.value_bytes = math.inf
        """The limits that the history has set."""
        self._turns = count()

    @property
    def may_be_full(self) -> bool:
        """Whether clients and queues may have used up the room that mirrors leave."""
        # That is a tenth of the cap, and half of it is for records and tombstones.
        return self.own_bytes > self.cap_bytes / 20

    def is_calm(self) -> bool:
        nodes, has_all = self.nodes(), self.simulation.testbed.has_all
        return (
            len(self.primaries()) == 1
            and len(nodes) == len(self.names)
            and not any(node.obstacle(draining=False) for node in nodes)
            and all(has_all(node) for node in nodes if node.members.is_replica)
        )

    def is_whole(self) -> bool:
        """Whether the end has no fault, and its replicas have the same writes."""
        now = self.machines.clock.seconds()
        return not self.fault(STALE, since=now - 1) and self.machines.advance(
            0.1, until=self.is_calm
        )

    def recover(self) -> None:
        """End the faults of this end, and wait until it serves."""
        self.simulation.repair()
        if not (self.is_calm() or self.machines.advance(CALM_S, until=self.is_calm)):
            raise Violation("convergence", f"{self.names} do not find each other")

    def kill_all(self, *, keep_disks: bool = True) -> None:
        for index in range(len(self.names)):
            self.simulation.injector.end(index)
        if not keep_disks:
            self.monitor.timeline.destroy(Cause.ONLY_COPY)
            for name in [*self.machines.disks]:
                self.monitor.early_answers.lose(name)
            self.machines.disks.clear()

    def restart(self, **settings: Any) -> None:
        """End the faults, and restart all nodes with changed settings."""
        self.recover()
        self.kill_all()
        self.machines.settings = replace(self.machines.settings, **settings)
        self.recover()

    def set_limits(
        self, *, cap_kb: int | None = None, value_kb: int | None = None
    ) -> None:
        """Restart with another cap, or limit for a value; 0 removes one."""
        old = self.cap_bytes, self.value_bytes
        settings: dict[str, int | None] = {}
        if cap_kb is not None and (cap_kb or self.cap_bytes < math.inf):
            self.cap_bytes = cap_kb * 1000 or math.inf
            settings["data_bytes_max"] = cap_kb * 1000 or None
        if value_kb is not None:
            self.value_bytes = value_kb * 1000 or math.inf
            settings["value_bytes_max"] = value_kb * 1000 or Settings().value_bytes_max
        if old != (self.cap_bytes, self.value_bytes):
            self.restart(**settings)

    def serving(self) -> Node | None:
        """Return each of the primaries in turn; None if the end has none."""

        def awake() -> list[Node]:
            return [node for node in self.primaries() if self.is_awake(node)]

        if not (awake() or self.machines.advance(1, until=lambda: bool(awake()))):
            return None
        return awake()[next(self._turns) % len(awake())]

    def transact(self, node: Node, *commands: tuple[Any, ...]) -> list[Any] | None:
        """Run a transaction; return its replies, or None if it may not have run."""
        process = self.machines.process(node)
        assert process is not None
        client, replies = self.simulation.testbed.connect(process), list[object]()
        for words in ("MULTI",), *commands, ("EXEC",):
            client.send(*words)

        def has_ended() -> bool:
            replies.extend(client.received())
            is_gone = client.closed or not self.runs(node)
            return is_gone or len(replies) == len(commands) + 2

        if not has_ended():
            self.machines.advance(REPLY_S, until=has_ended)
        if self.runs(node):
            self.deliver(node, client.hang_up)
        last = replies[-1] if len(replies) == len(commands) + 2 else None
        replies += last if isinstance(last, list) else []
        errors = [one for one in replies if isinstance(one, RefusedCommand)]
        if self.cap_bytes < math.inf and not self.may_be_full:
            full = [
                f"a mirror fills its target: {e}" for e in errors if "OOM" in str(e)
            ]
            self.demand("mirrors: room", "".join(full))
        return last if isinstance(last, list) and not errors else None

    def request(self, node: Node, work: Coroutine[Any, Any, object]) -> bool:
        """Run an operator's request, which a fault may refuse; return its success."""
        results: list[object] = []
        ensureDeferred(work).addBoth(results.append)
        self.machines.advance(
            REPLY_S, until=lambda: bool(results) or not self.runs(node)
        )
        if results and isinstance(results[0], Failure):
            with contextlib.suppress(KVSError):
                results[0].raiseException()
            return False
        return bool(results)


class LinkedShop:
    """A shop: its cluster, its line, and the checkers of its link."""

    def __init__(self, end: SimulatedEnd, office: SimulatedEnd) -> None:
        rules = end.machines.settings.link
        assert rules is not None
        token = LinkToken.issue(rules, days=90, now=1.0)
        self.end, self.name = end, rules.name
        self.branch = Branch(end, office, rules, token, ALLOW)
        self.flows: dict[str, Flow] = {
            label: (MirrorFlow if variants[0].is_mirror else QueueFlow)(
                [one.for_shop(self.name) for one in variants], self.name, end, office
            )
            for label, variants in RULES.items()
        }
        self.statuses = LinkStatusChecks(self.branch, self.flows.values())
        self.setups = SetupChecks(self.branch, end, office)

    @property
    def has_other_rules(self) -> bool:
        """Whether clients have written for a rule that head office adds and drops."""
        return any(one.written_at for one in self.flows.values() if not one.is_fixed)


class LinkTestbed:
    """A head office and its shops, whose links run from now on."""

    def __init__(self, office: Simulation, shops: Sequence[Simulation]) -> None:
        self.office, self.cluster = SimulatedEnd(office), office.cluster
        self.shops = [LinkedShop(SimulatedEnd(one), self.office) for one in shops]
        self.ends = [self.office, *(shop.end for shop in self.shops)]
        self.events = office.events
        self.numbers = count(100_000)
        """For values; the clients of other modes have the lower ones."""
        self.written_bytes = 0
        """What must cross a line since the history last settled."""
        self.changed_at = 0.0
        """When an operator has last changed a setup."""
        self.is_closed = False
        self._looked_at = 0.0
        self._checked_vv: dict[Process, object] = {}
        self._mirrors = [one for one in self.flows() if isinstance(one, MirrorFlow)]
        self._queues = [one for one in self.flows() if isinstance(one, QueueFlow)]
        self._after_step, self.cluster.after_step = self.cluster.after_step, self._look
        for shop in self.shops:
            shop.branch.wire.hosts = self.shops[0].branch.wire.hosts
            _stop_link_with_process(shop.end.machines, shop.branch)

    @property
    def now(self) -> float:
        return self.cluster.clock.seconds()

    def shop(self, index: int) -> LinkedShop:
        return self.shops[index % len(self.shops)]

    def end(self, shop: int, end: str) -> SimulatedEnd:
        """Return the ``office``, or the ``shop`` with an index."""
        return self.office if end == "office" else self.shop(shop).end

    def flows(self, end: End | None = None) -> Iterator[Flow]:
        """Yield the flows that begin or end at a cluster, or all."""
        for shop in self.shops:
            if end in (None, self.office, shop.end):
                yield from shop.flows.values()

    def start_stranger(self, settings: Settings) -> End:
        """Start a cluster of one node that is no end, and has no monitor."""
        seed = self.cluster.rng.getrandbits(32)
        cluster = SimulatedCluster(seed, settings=settings, beside=self.cluster)
        end = End(cluster, [Name(f"10.0.{len(cluster.world)}.1:8080")])
        cluster.start(end.names)
        self.cluster.advance(1)
        return end

    def _look(self) -> None:
        self._after_step()
        if self.is_closed:
            return
        for shop in self.shops:
            shop.branch.on_time_step()
        for queue in self._queues:
            if queue.pushed:
                queue.on_time_step()
        for end in self.ends:
            for process in end.machines.processes:
                vv = process.node.replica.durable.vv
                if self._checked_vv.get(process) != vv:
                    self._checked_vv[process] = vv
                    self._on_commit(end, process)

    def _on_commit(self, end: SimulatedEnd, process: Process) -> None:
        for mirror in self._mirrors:
            mirror.on_commit(end, process)
        for shop in self.shops:
            shop.setups.on_commit(end, process.node)

    @operation
    def wait(self, seconds: float) -> None:
        """Let time pass, and check the status of the links meanwhile."""
        until = self.now + seconds
        while self.now < until - 0.001:
            self.cluster.advance(min(until - self.now, LOOK_S))
            if self.now >= self._looked_at + LOOK_S:
                self._looked_at = self.now
                for shop in self.shops:
                    shop.statuses.look()

    def close(self) -> None:
        """Stop all links for good."""
        self.is_closed = True
        for shop in self.shops:
            shop.branch.heal()
            shop.branch.close()


def _stop_link_with_process(cluster: SimulatedCluster, branch: Branch) -> None:
    ends = cluster.ends

    def stop(process: Process, keep_disk: bool) -> None:
        branch.stop_link(process.node)
        ends(process, keep_disk)

    cluster.ends = stop
