"""
Checks that a queue of a link moves each element once, and in order.

* An element is lost only with a restore of its source, or with an early answer.
  Otherwise it arrives, or stays in the list of a dropped rule.
* A choice loses and repeats no more elements than its hold has shown.
* Nothing moves that was pushed after the rule was dropped or paused.

The name of this checker is ``link queues``.
"""

from __future__ import annotations

from collections import Counter

from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.shop import queues
from twisted_kvs.node import Node
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import NO_ORDER, SETTLED_S
from twisted_kvs.simulation.world.ends import End

from .link_flows import Flow, shortened

_AWAY = Cause.DOWN, Cause.BLOCKED, Cause.PAUSE, Cause.LOST_MESSAGE, Cause.SLOW_DISK
"""The faults that can keep the only copy of a batch from the other members."""


class QueueFlow(Flow):
    """Each element begins with the shop's name, since shops can share a list."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.pushed: list[bytes] = []
        self.may_be_lost: list[bytes] = []
        """The elements that were not acknowledged, or that a restored source lacks."""
        self.losable: set[bytes] | None = None
        """The only elements that a hold may count as lost; None: any."""
        self._unacknowledged: set[bytes] = set()
        self._may_repeat: set[bytes] = set()
        self._origins: dict[bytes, object] = {}
        """The disk of the node that has taken each element, unless it is not unique."""
        self._unordered: Cause | None = None
        self._pushed_at = self._whole_at = self.now

    def on_push(self, elements: list[bytes], node: Node, *, is_stored: bool) -> None:
        """Note the reply to a push."""
        if self.pushed and len(self.source.names) > 1:
            # Concurrent pushes have no order in the source itself.
            since = self._pushed_at - SETTLED_S
            self._unordered = self._unordered or self.source.fault(
                NO_ORDER, since=since
            )
        self._pushed_at = self.now
        self.pushed += elements
        self.written_at |= dict.fromkeys(elements, self.now)
        if not is_stored:
            self.may_be_lost += elements
            self._unacknowledged |= {*elements}
        elif b"same" not in elements[0]:
            self._origins |= dict.fromkeys(elements, node.storage)

    def on_time_step(self) -> None:
        """Excuse the elements under way if a member of the target stays away."""
        now, timeline = self.now, self.target.monitor.timeline
        if len(self.target.names) == 1 or not any(
            timeline.last_at(cause, name) > now - 1
            for cause in _AWAY
            for name in self.target.names
        ):
            self._whole_at = now
        elif now - self._whole_at > queues.AWAY_S:
            self._may_repeat.update(self.pushed)

    def on_restore(self, end: End) -> None:
        super().on_restore(end)
        if end is self.source and self._whole_at < self.now - 0.1:
            # A side of the target that lacks a batch cannot know that it has arrived.
            self._may_repeat.update(self.pushed)
        if not self.is_fixed:  # No hold counts the elements of a dropped queue.
            self.may_be_lost += self.pushed

    def waiting(self) -> list[bytes]:
        return self.source.queue(self.sources[0])

    def _lists(self) -> list[list[bytes]]:
        lists = map(self.target.queue, dict.fromkeys(self.targets))
        return [[e for e in one if e.startswith(self.name.encode())] for one in lists]

    def arrived(self) -> list[bytes]:
        """Return the elements at the target, under all names."""
        return [element for one in self._lists() for element in one]

    def check_embargo(self) -> None:
        if self.embargoed:
            late = shortened(sorted(self.embargoed.intersection(self.arrived())))
            self._demand("drops", late and f"{late} have moved after a drop")

    def _demand(
        self, part: str, problem: object, excuse: Cause | Event | None = None
    ) -> None:
        text = f"{self.name}, {self.rules[0]}: {problem}" if problem else ""
        self.target.demand(f"link queues: {part}", text, excuse)

    def lacking(self, rule: Rule | None) -> str:
        waiting = self.waiting()
        if rule is None:  # A batch that has arrived must still leave its source.
            arrived = () if self.upset_at or not waiting else self.arrived()
            waiting = [
                one for one in waiting if one in arrived and one in self._origins
            ]
        return f"{self.sources[0]} has {shortened(waiting)}" if waiting else ""

    def overdue(self, before: float) -> list[bytes]:
        old = [one for one in self.waiting() if self.written_at[one] < before]
        # An element leaves its source only after it has arrived.
        arrived = set(self.arrived()) if old else set()
        return [one for one in old if one not in arrived]

    def _lost_early(self, element: bytes) -> bool:
        """Whether a power cut has taken the early answer to the push."""
        monitor, label = self.source.monitor, element.partition(b" ")[0] + b" "
        writes = (monitor.oracle.writes[dot] for dot in monitor.early_answers.lost)
        return any(label in (write.value or b"") for write in writes)

    def conclude(self) -> None:
        self.check_embargo()
        lists, waiting = self._lists(), self.waiting()
        arrived = [element for one in lists for element in one]
        details = f"{shortened(arrived)} of {shortened(self.pushed)}; {self._chosen}"
        self._check_losses(Counter(arrived + waiting), details)
        self._check_repeats(Counter(arrived), details)
        for found in filter(None, lists):
            self._check_order(found, details)
        self.target.monitor.events["elements moved"] += len(arrived) - len(
            [one for one in arrived if one not in self.written_at]
        )
        self.pushed, self.may_be_lost, self.losable = arrived + waiting, [], None
        self.written_at = dict.fromkeys(waiting, 0.0)
        self._may_repeat, self._unordered = set(), None
        super().conclude()

    def _check_losses(self, found: Counter[bytes], details: str) -> None:
        excused = Counter(self.may_be_lost)
        excused.update(filter(self._lost_early, self.pushed))
        lost = Counter(self.pushed) - excused - found
        is_shown = lost.total() <= self.previewed("lost")
        if self.losable is not None:
            is_shown &= lost.keys() <= self.losable
        for one in self.pushed:
            excuse = Event.LOST_WRITE if one in excused else None
            if one not in self._unacknowledged and (excuse or one not in lost):
                self._demand("losses", "", excuse)
        if lost:
            self._demand(
                "losses", not is_shown and f"{shortened(lost)} lost: {details}"
            )

    def _check_repeats(self, found: Counter[bytes], details: str) -> None:
        repeats = found - Counter(self.pushed)
        unexcused = sum(n for one, n in repeats.items() if one not in self._may_repeat)
        is_shown = unexcused <= self.previewed("repeats")
        for one in found:
            problem = one in repeats and not is_shown and f"repeats: {details}"
            excuse = Event.PARTITION if one in self._may_repeat else None
            self._demand("repeats", problem, excuse)

    def _check_order(self, found: list[bytes], details: str) -> None:
        """Check all elements, or after a fault of the source those of each node."""
        if self._may_repeat or self.previewed("repeats") or self._unordered:
            found = [one for one in dict.fromkeys(found) if one in self._origins]
        # A push without a reply may still run after the next one.
        found = [one for one in found if one not in self._unacknowledged]
        orders: dict[object, list[bytes]] = {}
        for one in found:
            orders.setdefault(self._unordered and self._origins[one], []).append(one)
        for order in orders.values():
            remaining = iter(self.pushed)
            is_ordered = all(one in remaining for one in order)
            self._demand("order", not is_ordered and f"out of order: {details}")
        self._demand("order of nodes", "", self._unordered)
