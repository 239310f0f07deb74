"""
What the checkers of mirrors and of queues share.

A flow is one rule of one shop, under each of the names that head office may give it.
Its checker knows what clients have written at the source, and so what the target may
show.  An operator chooses only for a hold whose cause the history has given, so any
other lasting hold is a violation.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.reports import Choice, Hold
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.ends import End

from .monitor import Monitor


class MonitoredEnd(End):
    """An end whose nodes a monitor watches."""

    def __init__(self, monitor: Monitor, names: list[Name]) -> None:
        super().__init__(monitor.cluster, names)
        self.monitor = monitor

    def fault(self, causes: Iterable[Cause], *, since: float) -> Cause | None:
        return self.monitor.timeline.find(causes, since=since)

    def demand(
        self, checker: str, problem: str, excuse: Cause | Event | None = None
    ) -> None:
        """Count a case; raise a violation if it has a problem, and no excuse."""
        self.monitor.verdicts.count(checker, excuse)
        if problem and excuse is None:
            raise Violation(checker.partition(":")[0], problem)


@dataclass(eq=False)
class Flow:
    """One rule of a shop, and the choices that an operator has made for it."""

    rules: list[Rule]
    """A rule of the shop's file, or one that comes and goes, under each name."""
    name: str
    """The name of the shop."""
    shop: MonitoredEnd
    office: MonitoredEnd

    def __post_init__(self) -> None:
        ends = [(self.shop, ""), (self.office, self.name)]
        source, target = ends if self.rules[0].starts_at_shop else ends[::-1]
        self.source, self.target = source[0], target[0]
        self.sources = [one.name_at(source[1]).decode() for one in self.rules]
        self.targets = [one.name_at(target[1]).decode() for one in self.rules]
        self.is_fixed = len(self.rules) == 1
        self.choice: Choice | None = None
        """What the operator chooses; None while the rule has no cause to hold."""
        self.embargoed: set[bytes] = set()
        """The keys or elements written after head office dropped or paused the rule."""
        self.written_at: dict[bytes, float] = {}
        """When a client has last written each key or element."""
        self.upset_at = 0.0
        """When an end was last restored, or has run without the link."""
        self.is_source_restored = False
        self._chosen: list[Hold] = []

    @property
    def now(self) -> float:
        return self.office.machines.clock.seconds()

    def rule_among(self, rules: Iterable[Rule]) -> Rule | None:
        return next((one for one in rules if one in self.rules), None)

    def on_choice(self, hold: Hold) -> None:
        """Note the preview for which an operator chooses."""
        self._chosen.append(hold)

    def previewed(self, count: str) -> int:
        """Return the sum of a field of the chosen holds; each id counts once."""
        most: dict[str, int] = {}
        for hold in self._chosen:
            most[hold.id] = max(most.get(hold.id, 0), getattr(hold, count))
        return sum(most.values())

    def on_restore(self, end: End) -> None:
        """Note that an end may have gone back to an earlier state."""
        self.upset_at = self.now
        self.is_source_restored |= end is self.source

    def lacking(self, rule: Rule | None) -> str:
        """Return what the flow has yet to do; ``rule`` is None if it is dropped."""
        raise NotImplementedError  # MirrorFlow and QueueFlow implement it.

    def overdue(self, before: float) -> list[bytes]:
        """Return the keys or elements that the target lacks since ``before``."""
        raise NotImplementedError  # MirrorFlow and QueueFlow implement it.

    def must_be_counted(self, overdue: list[bytes], *, is_exact: bool) -> bool:
        """Whether the source must show that some of these wait."""
        is_known = is_exact or not self.is_source_restored
        return is_known and any(
            self.written_at.get(n, 0) > self.upset_at for n in overdue
        )

    def conclude(self) -> None:
        """Check a flow that lacks nothing, and go on from its present state."""
        self._chosen, self.is_source_restored = [], False
        # A dropped rule holds only when it returns.
        self.choice = None if self.is_fixed else self.choice


def shortened(names: Iterable[bytes]) -> list[str]:
    """Return keys or elements for a message."""
    return [one.partition(b" ")[0].decode() for one in names][:60]
