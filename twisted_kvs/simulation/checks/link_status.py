"""
Checks what the two ends say about their link against what they have.

* A rule is not live while its target lacks a change that is ``LAST_SECONDS`` old.
* The source then counts something as waiting.
* A rule that is not live soon has a reason.

The name of this checker is ``link status``.
"""

from __future__ import annotations

from collections.abc import Iterable

from twisted_kvs.links.calls.reports import RuleStatus
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import NO_REPLICA
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.wired_line import Branch

from .link_flows import Flow, shortened

LAST_SECONDS = 20.0
"""The age up to which a change may be missing behind the state "live".  It covers the
delay of "behind", and the reports that head office misses before it says "cut"."""
BLIND_S = 60.0
"""How long the shop may need to notice a cut that resets no connection."""
UNEXPLAINED_S = 30.0
"""How long a rule may be in a state other than "live" without a reason."""
REPORTED_S = 8.0
"""How long after a fault an end has a primary again, and that has a new report."""
_NO_REPORT = *NO_REPLICA, Cause.STOP, Cause.BUSY, Cause.SLOW_DISK, Cause.REMOVED
"""The faults of an end after which it may not have stored the last report."""


class LinkStatusChecks:
    """Compares the status of each rule of a shop's file with the data of that rule."""

    def __init__(self, branch: Branch, flows: Iterable[Flow]) -> None:
        self._branch = branch
        self._flows = [one for one in flows if one.is_fixed]
        self.blind_until = 0.0
        """Until when a status may be out of date, as no end can know better."""
        self._explained_at: dict[tuple[End, Flow], float] = {}

    def look(self) -> None:
        first = self._flows[0]
        ends, before = (first.shop, first.office), first.now - LAST_SECONDS
        faults = [end.fault(_NO_REPORT, since=first.now - REPORTED_S) for end in ends]
        is_blind = first.now < self.blind_until or not all(e.primaries() for e in ends)
        if excuse := faults[0] or faults[1] or (Event.PARTITION if is_blind else None):
            first.shop.demand("link status", "", excuse)
            self._explained_at.clear()
            return
        # What is missing after the status was read was also missing before.
        statuses = {end: self._branch.status(end) for end in ends}
        for flow in self._flows:
            missing = flow.overdue(before) if flow.upset_at < before else []
            for end, status in statuses.items():
                for rule in status.rules if status else ():
                    if rule.rule in flow.rules:
                        end.demand("link status", self._fault(flow, end, rule, missing))

    def _fault(
        self, flow: Flow, end: End, rule: RuleStatus, missing: list[bytes]
    ) -> str:
        who = "the shop" if end is flow.shop else "head office"
        details = f"{shortened(missing[:5])} are missing, and {who} says {rule}"
        if missing and rule.state == "live":
            return f"live, but unequal: {details}"
        # A held target may have lost its checkpoint.
        is_unknown = rule.more_may_wait and rule.state == "held"
        # Only a source knows of changes that have not left it.
        if (
            end is flow.source
            and not (rule.waiting or is_unknown)
            and flow.must_be_counted(missing, is_exact=not rule.more_may_wait)
        ):
            return f"nothing waits: {details}"
        if rule.state == "live" or rule.reason:
            self._explained_at[end, flow] = flow.now
        since = self._explained_at.setdefault((end, flow), flow.now)
        return f"no reason: {details}" if flow.now - since >= UNEXPLAINED_S else ""
