"""
Runs one history of links.

In the end it settles: all faults end, and an operator does what the status asks for.
All data must then arrive in a time that follows from its bytes and the line's speed.
After that the links stop, and each end is checked as a cluster without links is.

The checker of that time, and of what else the line carries, is named ``lines``.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from twisted_kvs.core.errors import KVSError
from twisted_kvs.links.shop import queues
from twisted_kvs.simulation.checks.link_mirrors import MirrorFlow
from twisted_kvs.simulation.checks.link_queues import QueueFlow
from twisted_kvs.simulation.checks.link_status import BLIND_S, LAST_SECONDS
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.notation import spell
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.testbed import OPERATIONS, operation
from twisted_kvs.simulation.world.ends import cooperating
from twisted_kvs.simulation.world.redis_client import RefusedCommand

from .clients import LinkClients
from .lines import LineFaults
from .operators import LinkOperators
from .restores import Restores
from .testbed import LOOK_S, LinkedShop, LinkTestbed, SimulatedEnd

SETTLE_S = 90
"""Longer than any backoff in a history, and shorter than the checks of an idle link."""
SLOWNESS = 3
"""How many times as long as its bytes need a transfer may take."""
IDLE_BYTES_PER_S = 600
"""More than the reports and checkpoints of an idle link need."""
QUIET_S = 130
"""Longer than two pauses between the tries of a rule."""
ITEM_BYTES = 10_000
"""What the change of one item may cost."""
ORDER_S, ORDER_BYTES = 15, 60_000
"""An order waits at most so long, or as long as the line needs for so many bytes."""


class LinkSimulation:
    """Executes the operations of a history with links, and checks their promises."""

    def __init__(self, office: Simulation, shops: Sequence[Simulation]) -> None:
        self.testbed = testbed = LinkTestbed(office, shops)
        self.clients, self.lines = LinkClients(testbed), LineFaults(testbed)
        self.operators = LinkOperators(testbed)
        self.restores = Restores(testbed, self.clients, self.operators, self.settle)
        self._parts = {type(one).__name__: one for one in (self, *vars(self).values())}
        self._visited = testbed.shops[0].end

    def run(self, history: Iterable[Op]) -> None:
        """Run a history.  Head office then has the statistics of all ends."""
        testbed, office = self.testbed, self.testbed.office.simulation
        with cooperating(testbed.cluster.clock):
            try:
                for op in history:
                    self._step(op)
                self.settle()
            finally:
                testbed.close()
            for end in testbed.ends:
                end.set_limits(cap_kb=0)
                end.simulation.run((), brief=True)
        for shop in testbed.shops:
            other, traffic = shop.end.simulation, office.cluster.network.traffic
            office.operations += other.operations
            office.events.update(other.events)
            office.monitor.verdicts.counts.update(other.monitor.verdicts.counts)
            traffic.messages += other.cluster.network.traffic.messages
            traffic.trace ^= other.cluster.network.traffic.trace
        events = office.events
        events["links have moved data"] = bool(
            events["keys mirrored"] or events["elements moved"]
        )

    def _step(self, op: Op) -> None:
        method = OPERATIONS[str(op[0])]
        part = self._parts.get(method.__qualname__.partition(".")[0])
        if part is None:
            self._visited.simulation.step(op)
            return
        self._visited.simulation.operations += 1
        if observe := self._visited.simulation.clients.observe:
            observe(f"* {spell(op)}")
        method(part, *op[1:])

    @operation
    def visit(self, shop: int, end: str) -> None:
        """Run the next operations of other modes at the ``office`` or a ``shop``."""
        self._visited = self.testbed.end(shop, end)

    @operation
    def limit_end(self, shop: int, end: str, cap_kb: int, value_kb: int = 0) -> None:
        """Restart an end with a cap, and a limit for a value; 0: none."""
        self.testbed.end(shop, end).set_limits(cap_kb=cap_kb, value_kb=value_kb)

    @operation
    def end_all_faults(self) -> None:
        """End the faults of all ends and lines."""
        self.lines.repair()
        for end in self.testbed.ends:
            end.simulation.repair()
        for end in self.testbed.ends:
            end.recover()

    @operation
    def settle(self) -> None:
        """End all faults, wait for all data, and check it."""
        testbed = self.testbed
        self.end_all_faults()
        self.restores.finish_imports()
        self._make_room()
        self._set_clocks_right()
        self._await_data()
        for flow in testbed.flows():
            flow.conclude()
        for shop in testbed.shops:
            shop.setups.conclude()
        self.restores.on_settled()
        testbed.written_bytes = 0

    def _make_room(self) -> None:
        """Do what an operator must do so that each target takes its source's data."""
        ends = self.testbed.ends
        for flow in self.testbed.flows():
            source, target = flow.source, flow.target
            assert isinstance(source, SimulatedEnd)
            assert isinstance(target, SimulatedEnd)
            if isinstance(flow, MirrorFlow) and source.own_bytes > target.cap_bytes / 2:
                self.clients.delete_junk(flow)
        for end in ends:
            if end.value_bytes < math.inf:
                end.set_limits(value_kb=0)
            if end.cap_bytes < math.inf and self._stored_bytes() > end.cap_bytes / 3:
                end.set_limits(cap_kb=0)

    def _stored_bytes(self) -> int:
        """Return about how many bytes the sources have."""
        size = 0
        for flow in self.testbed.flows():
            if isinstance(flow, QueueFlow):
                size += sum(map(len, flow.pushed))
            else:
                keys = flow.source("KEYS", f"{flow.sources[0]}*")
                size += sum(flow.source("MEMORY", "USAGE", key) or 0 for key in keys)
        return size

    def _set_clocks_right(self) -> None:
        testbed = self.testbed
        if not any(any(end.machines.skew_us.values()) for end in testbed.ends):
            return
        for end in testbed.ends:
            for index in range(len(end.names)):
                end.simulation.injector.skew(index, 0)
        for shop in testbed.shops:
            shop.end.restart()  # A shop checks its mirrors when it starts.
        for flow in testbed.flows():
            flow.upset_at = testbed.now

    def _line_s(self, shop: LinkedShop, size: float) -> float:
        return size / shop.branch.wire.up.bytes_per_s

    def _settle_s(self, shop: LinkedShop) -> float:
        # After a restore, or a forgotten delete, all keys may travel once more.
        testbed = self.testbed
        size = testbed.written_bytes + sum(end.own_bytes for end in testbed.ends)
        slowness = SLOWNESS * (2 if shop in self.lines.flapping else 1)
        # Only its next comparison tells an idle queue of a restore.
        idle_s = queues.IDLE_S * (self.restores.is_unsettled and shop.has_other_rules)
        return SETTLE_S + BLIND_S + idle_s + slowness * self._line_s(shop, size)

    def _lacking(self, shop: LinkedShop) -> str:
        try:
            status = shop.branch.status()
            if status is None or status.state != "live" or shop.branch.late:
                rules = status.rules if status else ()
                return f"not live: {[one for one in rules if one.state != 'live']}"
            wanted = shop.setups.wanted()
            return shop.setups.lacking() or "".join(
                flow.lacking(flow.rule_among(wanted)) for flow in shop.flows.values()
            )
        except (KVSError, RefusedCommand) as error:
            return str(error)

    def _await_data(self) -> None:
        testbed = self.testbed
        limit_s = max(map(self._settle_s, testbed.shops))
        until, lacking = testbed.now + limit_s, "nothing has arrived"
        while lacking and testbed.now < until:
            testbed.wait(1 if testbed.now < until - limit_s + 5 else LOOK_S / 2)
            for index in range(len(testbed.shops)):
                self.operators.clear_the_way(index)
            lacking = "".join(map(self._lacking, testbed.shops))
        problem = lacking and f"no progress in {limit_s:.0f} s: {lacking}"
        testbed.office.demand("lines: progress", problem)

    # Demands at a moment of the history's choice.

    @operation
    def twin_shop(self, shop: int) -> None:
        """Start a second shop with the same file; head office must name that."""
        for rule in "prices", "sales", "orders", "jobs":
            self.end_all_faults()
            self.clients.add_to(shop, rule)
        self.settle()
        self.lines.run_twin(self.testbed.shop(shop))

    @operation
    def demand_prompt_order(self, shop: int) -> None:
        """Demand that a new order waits neither behind a mirror, nor for its room."""
        testbed, own = self.testbed, self.testbed.shop(shop)
        flow, record = own.flows["orders"], own.setups.record()
        assert isinstance(flow, QueueFlow)
        if (
            self.restores.is_unsettled
            or own in self.lines.flapping
            or testbed.office.may_be_full
            or (record and record.is_paused)
            or any(len(one) > 1000 for one in flow.pushed)
        ):
            return
        self.end_all_faults()
        limit_s = max(ORDER_S, self._line_s(own, ORDER_BYTES))
        # When the first one has arrived, the link is back.
        for wait_s in SETTLE_S + limit_s, limit_s:
            self.clients.add_to(shop, "orders")
            until = testbed.now + wait_s
            while (waiting := flow.waiting()) and testbed.now < until:
                testbed.wait(1)
            own.end.demand("lines: orders", f"{waiting[:5]} wait" if waiting else "")

    @operation
    def demand_idle_line(self, shop: int) -> None:
        """Demand that a line becomes idle, whatever the ends refuse."""
        testbed, own = self.testbed, self.testbed.shop(shop)
        self.lines.flapping.clear()
        self.end_all_faults()
        until, carried = testbed.now + self._settle_s(own) + 2 * QUIET_S, math.inf
        while carried >= QUIET_S * IDLE_BYTES_PER_S and testbed.now < until:
            before = own.branch.wire.carried
            testbed.wait(QUIET_S)
            carried = own.branch.wire.carried - before
        is_idle = carried < QUIET_S * IDLE_BYTES_PER_S
        own.end.demand("lines: bytes", "" if is_idle else f"{carried} in {QUIET_S} s")

    @operation
    def demand_cheap_edit(self, shop: int, rule: str, how: str) -> None:
        """Demand that the change of one item costs about its own size."""
        testbed, own = self.testbed, self.testbed.shop(shop)
        self.lines.flapping.clear()
        self.settle()
        testbed.wait(LAST_SECONDS)
        before, began = own.branch.wire.carried, testbed.now
        self.clients.edit_item(shop, rule, how)
        testbed.wait(5)
        self.settle()
        carried = own.branch.wire.carried - before
        is_cheap = carried < ITEM_BYTES + (testbed.now - began) * IDLE_BYTES_PER_S
        own.end.demand("lines: bytes", "" if is_cheap else f"{carried} for one item")
