"""
Lets only a few shops check their mirrors at once.

A check compares all mirrored keys of a shop with those at head office.  An import at
head office asks 1,000 shops for a check, and all would hear of it within 30 s, in the
answers to their status reports.  Each check makes head office read every price, so it
would answer no other client.

Instead, a shop hears of the request only when it gets a turn.  ``LinkReports.save``
calls ``may_hear`` for each report.  ``test_shops_take_turns`` in
``links/test_reports.py`` plays this with twelve shops.
"""

from __future__ import annotations

from twisted_kvs.links.calls.reports import Report

TURNS_MAX = 4
"""How many shops may check at once, at each node of head office."""
TURN_S = 30.0
"""A check that takes longer goes on without its turn.  Its line is slow or cut, so it
costs head office little."""


class CheckTurns:
    """The shops that this node has asked for a check."""

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}
        """When the turn of each shop ends."""

    def may_hear(self, shop: str, report: Report, check: str, now: float) -> bool:
        """Return whether the answer to a report may ask for the check with this id."""
        mirrors = [one for one in report.rules if one.rule.is_mirror]
        if report.check == check:
            if not any(one.is_checking for one in mirrors):
                self._ends.pop(shop, None)
            return True
        # A link that has just started checks anyway, and a held mirror does not check.
        is_held = all(one.state == "held" for one in mirrors)
        if is_held or not report.check:
            return True
        self._ends = {name: end for name, end in self._ends.items() if now < end}
        if len(self._ends) < TURNS_MAX:
            self._ends.setdefault(shop, now + TURN_S)
        return shop in self._ends
