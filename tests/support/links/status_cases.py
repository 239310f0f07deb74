"""What the tests of a link's status share."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from tests.support.links.chain import ChainCase, Cluster
from tests.support.links.shops import NOW, status_report
from twisted_kvs.core.errors import NotServing
from twisted_kvs.links.calls.base import Call, RuleCall
from twisted_kvs.links.calls.reports import Report, RuleStatus
from twisted_kvs.links.ends.local import LocalEnd
from twisted_kvs.links.status import LinkStatus


def new_report(check: str = "", **pull: Any) -> Report:
    """Return the report of a shop that can check; ``pull`` changes its first rule."""
    first, *others = status_report().rules
    rules = [replace(first, **pull), *others]
    return Report(
        "0.10.0", 30, 0, rules, at=NOW, run="r", can_check=True, ca_id="", check=check
    )


class StatusCase(ChainCase):
    """Tests that look at the status of each rule."""

    def link(self, end: Cluster) -> LinkStatus:
        found = self.chain.status(end)
        assert found is not None
        return found

    def rules(self, end: Cluster) -> dict[str, RuleStatus]:
        return {one.rule.kind: one for one in self.link(end).rules}

    def waiting(self, end: Cluster, kind: str) -> tuple[int, bool]:
        """Return what waits for a rule, and whether more may."""
        rule = self.rules(end)[kind]
        return rule.waiting, rule.more_may_wait

    def wall_s(self, end: Cluster) -> float:
        return end.nodes()[0].runtime.wall_us() / 1e6

    def set_clock(self, end: Cluster, ahead_s: float) -> None:
        for name in end.names:
            self.chain.machines.set_skew(name, int(ahead_s * 1e6))

    def refuse(self, kind: str, why: str = "no room") -> None:
        """Let head office refuse the calls of a rule, with a number that changes."""
        answer, self.refused = LocalEnd._answer, list[Call[Any]]()

        async def refusing(end: LocalEnd, call: Call[Any]) -> object:
            if end.shop and isinstance(call, RuleCall) and call.rule.kind == kind:
                self.refused.append(call)
                raise NotServing(f"{why} for try {len(self.refused)}")
            return await answer(end, call)

        self.refusal = self.patch(LocalEnd, "_answer", refusing)

    def reports(self) -> list[Report]:
        [line] = self.chain.lines.values()
        return [call for call in line.calls if isinstance(call, Report)]
