"""Checks what the two ends say about their link against what they have."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.links.chain import RULES, Chain, Cluster
from twisted_kvs.links.calls.reports import RuleStatus

from .flows import Flow

LAST_SECONDS = 20.0
"""The age up to which a change may be missing behind the state "live".  It covers the
delay of "behind", and the reports that head office misses before it says "cut"."""
BLIND_S = 60.0
"""How long the shop may need to notice a cut that resets no connection."""
UNEXPLAINED_S = 30.0
"""How long a rule may be in a state other than "live" without a reason."""


@dataclass
class StatusCheck:
    """Compares the status of each rule at both ends with the data of that rule."""

    chain: Chain
    flows: Iterable[Flow]
    blind_until: float = 0.0
    """Until when a status may be out of date, as no end can know better."""
    _explained_at: dict[tuple[Cluster, str], float] = field(default_factory=dict)

    def look(self) -> None:
        chain = self.chain
        now = chain.machines.clock.seconds()
        if now < self.blind_until or not all(
            len(end.primaries()) == 1 for end in (chain.shop, chain.office)
        ):
            self._explained_at.clear()
            return
        # What is missing after the status was read was also missing before.
        statuses = {end: chain.status(end) for end in (chain.shop, chain.office)}
        for flow in self.flows:
            before = now - LAST_SECONDS
            overdue = flow.overdue_keys(now, before), flow.overdue_elements(before)
            missing = dict(zip(flow.kinds, overdue, strict=True))
            for end, status in statuses.items():
                for rule in status.rules if status else ():
                    if rule.rule.kind in missing and rule.rule in RULES.rules():
                        self._check(flow, end, rule, missing[rule.rule.kind])

    def _check(
        self, flow: Flow, end: Cluster, rule: RuleStatus, missing: list[bytes]
    ) -> None:
        now, key = self.chain.machines.clock.seconds(), (end, rule.rule.kind)
        who = "the shop" if end is self.chain.shop else "head office"
        some = [one[:20] for one in missing[:5]]
        details = f"at {now:.0f} s, {some} are missing, and {who} says {rule}"
        assert not (missing and rule.state == "live"), f"live, but unequal: {details}"
        # Only a source knows of changes that have not left it.
        has_waited = end is flow.source and any(map(flow.is_from_client, missing))
        # A source cannot count forgotten deletes, nor from an unknown checkpoint.  A
        # held target may have lost its checkpoint.
        may_be_gone = {name.encode() for name in flow.deleted}
        is_unknown = rule.more_may_wait and (
            flow.is_source_restored
            or rule.state == "held"
            or may_be_gone.issuperset(missing)
        )
        assert rule.waiting or is_unknown or not has_waited, f"nothing waits: {details}"
        if rule.state == "live" or rule.reason:
            self._explained_at[key] = now
        since = self._explained_at.setdefault(key, now)
        assert now - since < UNEXPLAINED_S, f"no reason: {details}"
