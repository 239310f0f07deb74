"""
Faults that strike while a request is in flight.

A fault at a drawn time seldom meets a window of milliseconds.  So the operation
``ambush`` counts the commits or messages of the next operations, and injects a fault at
the n-th.  The fault ends by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.testbed import Testbed, operation
from twisted_kvs.simulation.world.cluster import Process

from .injector import FaultInjector

_AWAITED_S = 0.3
"""How long ``recover`` waits for an ambush that has not struck yet."""


@dataclass(eq=False, slots=True)
class _Ambush:
    event: str
    countdown: int
    how: str
    milliseconds: int
    offset: int


class Ambushes:
    """
    Strikes at the n-th commit or message; call ``on_time_step`` after every time step.
    """

    def __init__(
        self,
        testbed: Testbed,
        injector: FaultInjector,
        has_recovered: Callable[[], bool],
    ) -> None:
        """
        :param has_recovered: returns whether all nodes agree, and have all writes.
        """
        self._testbed, self._injector = testbed, injector
        self._has_recovered = has_recovered
        self._cluster, self._network = testbed.cluster, testbed.cluster.network
        self._waiting: list[_Ambush] = []
        self._commits: dict[Process, object] = {}
        self._journals: dict[Process, object] = {}
        self._messages = 0
        self._over_at = 0.0

    @operation
    def ambush(
        self, event: str, nth: int, how: str, milliseconds: int, offset: int
    ) -> None:
        """
        A fault will strike when the n-th commit begins, or the n-th message leaves.

        :param event: ``"commit"``, ``"message"``, or ``"journal"``: an append to the
            journal, which stands in for the commit of an early answer.
        :param how: a key of ``small_histories.STRIKES``.
        :param offset: 0: it strikes the node that commits or sends; 1: the next node.
        """
        self._new_events()
        self._waiting.append(_Ambush(event, nth, how, milliseconds, offset))

    @operation
    def recover(self, milliseconds: int) -> None:
        """Let the faults of ``ambush`` end; wait at most this long for recovery."""
        cluster = self._cluster
        if self._waiting:
            cluster.advance(_AWAITED_S, until=lambda: not self._waiting)
        self.call_off()
        cluster.advance(self._over_at - cluster.clock.seconds())
        cluster.advance(milliseconds / 1000, until=self._has_recovered)

    def call_off(self) -> None:
        """Forget the ambushes that have not struck."""
        self._waiting.clear()

    def on_time_step(self) -> None:
        """
        Let the ambushes strike whose commit or message has come in this time step.
        """
        if not self._waiting:
            return
        events = self._new_events()
        striking = [
            (one, events[one.event][one.countdown - 1])
            for one in self._waiting
            if one.countdown <= len(events[one.event])
        ]
        for one in self._waiting:
            one.countdown -= len(events[one.event])
        self._waiting = [one for one in self._waiting if one.countdown > 0]
        # A stop takes time, in which the other ambushes go on.
        for one, name in sorted(striking, key=lambda pair: pair[0].how == "stop"):
            self._strike(one, self._testbed.names.index(name) + one.offset)

    def _new_events(self) -> dict[str, list[Name]]:
        """Return the node of each event since the last call."""
        commits, journals = self._commits, self._journals
        self._commits = {one: one.disk.open_commit for one in self._cluster.processes}
        self._journals = {
            one: one.node.committer.early.logged_vv for one in self._commits
        }
        sent = self._network.traffic.messages - self._messages
        self._messages += sent
        return {
            "commit": [
                process.name
                for process, commit in self._commits.items()
                if commit is not None and commit is not commits.get(process)
            ],
            "journal": [
                process.name
                for process, vv in self._journals.items()
                if vv != journals.get(process, vv)
                and process.node.committer.early.pending
            ],
            "message": [self._network.last_sender] * sent,
        }

    def _strike(self, ambush: _Ambush, node: int) -> None:
        testbed, injector, how = self._testbed, self._injector, ambush.how
        timeline, faults = testbed.timeline, self._network.faults
        # A node that stops is left to finish.
        node += bool(
            timeline.find([Cause.STOP], since=timeline.now, node=testbed.at(node))
        )
        name = testbed.at(node)
        others = [other for other in testbed.names if other != name]
        testbed.events["ambush"] += 1
        if self._network.observe is not None:
            self._network.observe(f"{how} strikes {name}")
        match how:
            case "crash":
                injector.kill(node)
            case "restart":
                injector.restart(node)
            case "stop":
                injector.stop(node)
            case "power-cut":
                self.cut_power(node, self._messages)
            case "lost-disk":
                injector.wipe(node)
            case "pause":
                injector.pause(node, ambush.milliseconds)
            case "full-disk":
                injector.full(node, True)
            case "slow-disk":
                injector.slow(node, 900)
            case "stall":
                injector.stall(node, ambush.milliseconds)
            case "removal":
                injector.view(node + 1, node)
            case "partition":
                injector.partition(1 << testbed.names.index(name))
            case "deaf":
                faults.jams.update((other, name) for other in others)
            case "mute":
                faults.jams.update((name, other) for other in others)
        lasts_s = ambush.milliseconds / 1000
        self._over_at = max(self._over_at, timeline.now + lasts_s)
        self._cluster.clock.callLater(lasts_s, self._end, how, node)

    def _end(self, how: str, node: int) -> None:
        injector = self._injector
        match how:
            case "crash" | "stop" | "power-cut" | "lost-disk":
                injector.start(node)
            case "full-disk":
                injector.full(node, False)
            case "slow-disk":
                injector.slow(node, 2)
            case "removal":
                injector.join(node + 1, node)
            case "partition" | "deaf" | "mute":
                injector.heal()

    @operation
    def deliver_late(self) -> None:
        """The requests that jammed connections have held back arrive."""
        late, self._network.late = self._network.late, []
        for arrive in late:
            self._testbed.timeline.record(Cause.STALL)
            self._testbed.events["delivered late"] += 1
            arrive()

    @operation
    def cut_power(self, node: int, draw: int) -> None:
        """A process is killed, and its log loses some of what is not synced."""
        name, rng, monitor = self._testbed.at(node), Random(draw), self._testbed.monitor
        monitor.record_writes()
        monitor.promises.on_time_step()  # Check before the log is torn.
        if (disk := self._cluster.disks.get(name)) is None:
            return
        if rng.random() < 0.5:
            disk.interrupt_commit()
        self._injector.end(node)
        self._testbed.events["power cut"] += 1
        monitor.early_answers.lose(name, disk.cut_power(rng))
