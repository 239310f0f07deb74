"""
Faults and commands that come at a *moment*: an event in a node, not a time.

A moment lasts for milliseconds, so a fault at a drawn time seldom meets it.  A race of
long and short steps provokes the moments.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.workloads.overlapping_steps import OverlappingSteps
from twisted_kvs.simulation.world.cluster import Process

from .injector import FaultInjector
from .quiet_periods import QuietPeriods

_AWAITED_S = 0.8
"""The longest wait for a moment: the length of a race."""
_BYTES_PER_S = 2000
"""With this bandwidth, each value of a large step takes over half a second."""
_HARMLESS = "not", "stop"
"""The faults that excuse no wrong order."""


class AimedFaults:
    """Waits for a moment at some node, and strikes there."""

    def __init__(
        self,
        testbed: Testbed,
        injector: FaultInjector,
        steps: OverlappingSteps,
        quiet_periods: QuietPeriods,
    ) -> None:
        self._testbed, self._injector, self._steps = testbed, injector, steps
        self._cluster, self._monitor = testbed.cluster, testbed.monitor
        self._quiet_periods = quiet_periods

    @operation
    def aim(self, moment: str, how: str, milliseconds: int, draw: int) -> None:
        """
        At a moment, another client sends a command, and a fault begins.

        :param moment: one of ``fault_kinds.MOMENTS``.
        :param how: see ``strike``.
        """
        rng, cluster, steps = Random(draw), self._cluster, self._steps
        if moment == "vote" and not cluster.settings.majority_keys:
            moment = "commit"
        if how in _HARMLESS:
            self._quiet_periods.suspend_faults()
        steps.begin(draw, majority={"vote": True, "push": False}.get(moment))
        cluster.advance(rng.choice((0, rng.uniform(0, 0.3))))
        node = primary = self._testbed.primary()
        if moment == "transfer":
            cluster.network.faults.bytes_per_s = _BYTES_PER_S
            steps.send_large(primary)
        if moment == "push":
            steps.write_at_commits(primary)

        def hit() -> None:
            steps.send_short(near=node)
            steps.send_long(rng.choice((0, 0.005, 0.1)), 0)
            # Nodes are stopped one at a time.
            if moment != "handover" or (how != "stop" and node != primary):
                self.strike(how, node, milliseconds, draw)

        if moment == "handover":
            node = self._successor(primary)
            steps.write_at_commits(primary)
            self._injector.stop_during(primary, hit, drains=rng.random() < 0.3)
            self._testbed.events["aimed at: handover"] += 1
        else:
            node = rng.choice(self._await(moment, primary) or [primary])
            hit()
        steps.send_decision()
        steps.send_long(0, 0)
        cluster.advance(milliseconds / 1000)
        self.recover(how, node)
        self._injector.start(primary)
        if how in _HARMLESS and moment != "transfer":
            steps.conclude()
        else:
            steps.wait()
        cluster.network.faults.bytes_per_s = 0

    def _await(self, moment: str, primary: int) -> list[int]:
        """Let time pass until a moment; return the nodes that have reached it."""
        network, names = self._cluster.network, self._testbed.names
        network.last_sent.clear()
        tests: dict[str, Callable[[Process], object]] = {
            "commit": lambda p: p.disk.waiting,
            "long step": lambda p: p.node.long_steps.running,
            # At the voter, and at the primary that is about to count the vote.
            "vote": lambda p: any(
                kind == "Vote" and p.name in link
                for link, kind in network.last_sent.items()
            ),
            # Its writes have left, and it may still lose them.
            "push": lambda p: (
                p.disk.waiting and (made := p.node.pushes._speculation) and made.sent
            ),
            "transfer": lambda p: network.transfers and p.name == names[primary],
        }

        def reached() -> list[int]:
            found = filter(tests[moment], self._cluster.processes)
            return [names.index(process.name) for process in found]

        has_come = self._cluster.advance(_AWAITED_S, until=lambda: bool(reached()))
        self._testbed.events[f"aimed at: {moment}"] += has_come
        return reached()

    def _successor(self, primary: int) -> int:
        """Return the other replica that is first in the failover order, if any."""
        names = self._testbed.names
        places = [
            (node.primary_order.place, names.index(name))
            for name, node in self._cluster.nodes.items()
            if node.primary_order.place and name != self._testbed.at(primary)
        ]
        return min(places)[1] if places else primary

    def strike(self, how: str, node: int, milliseconds: int, draw: int) -> None:
        """:param how: the kind of fault that begins at the node, or ``"not"``."""
        injector = self._injector
        match how:
            case "crash":
                injector.kill(node)
            case "power-cut":
                self.cut_power(node, draw)
            case "full-disk":
                injector.full(node, True)
            case "slow-disk":
                injector.slow(node, 400)
            case "partition":
                injector.partition(1 << node)
            case "pause":
                injector.pause(node, milliseconds)
            case "stop":
                injector.stop(node)
            case "views":
                injector.view(draw, node)

    def recover(self, how: str, node: int) -> None:
        """End the fault of ``strike``; a removed node stays removed."""
        if how == "partition":
            self._injector.heal()
        if how == "slow-disk":
            self._injector.slow(node, 2)
        self._injector.full(node, False)
        self._injector.start(node)

    @operation
    def cut_power(self, node: int, draw: int) -> None:
        """A process is killed, and its journal is shortened or torn."""
        name, rng = self._testbed.at(node), Random(draw)
        self._monitor.note()
        self._monitor.promises.look()  # While the journal is whole.
        self._injector.end(node)
        if (disk := self._cluster.disks.get(name)) and disk.journal.size:
            kept_bytes = rng.randrange(disk.journal.size)
            disk.damage_journal(kept_bytes, tears=rng.random() < 0.5)
            self._monitor.journal.lose(name, kept_bytes)
            self._testbed.events["journal damaged"] += 1
