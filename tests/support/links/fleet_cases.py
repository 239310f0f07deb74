"""A chain whose rules change, and some rules for it."""

from __future__ import annotations

from typing import Any

from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls.queues import Accept
from twisted_kvs.links.status import LinkStatus

from .chain import ChainCase

OFFERS, PRICES = Rule("pull", "offer:"), Rule("pull", "price:")
ORDERS, SALES = Rule("send", "orders"), Rule("push", "sale:")


def delay_of_batch(late_s: float, call: object) -> float | None:
    """Lose the answer to each batch, which arrives after this time."""
    return late_s if isinstance(call, Accept) else None


class FleetCase(ChainCase):
    """A chain whose rules change."""

    def at_office(self) -> LinkStatus:
        found = self.chain.status(self.office)
        assert found is not None
        return found

    def follow(self, state: str = "live", **fields: Any) -> LinkStatus:
        """Make a change, and return the link at head office once it has a state."""
        self.chain.set(**fields)
        self.advance(12)
        return self.chain.reach(state, end=self.office)
