"""
Predicts where steps (Redis commands or transactions) will run, so that a node can
decide which of them share a request.

Rules: R30, one order for Redis clients; R59, shared requests.
"""

from __future__ import annotations

from attrs import define

from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.messages.requests import DECISION
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.door import Door

from .sending import Routing


@define(eq=False, repr=False, slots=False)
class StepRoutes:
    """Answers questions about a ``Routing``, from the present state of the cluster."""

    _primary_order: PrimaryOrder
    _door: Door
    _rules: KeyRules

    def goes_elsewhere(self, routing: Routing) -> bool:
        """Return whether steps with this routing will probably go to another node."""
        if routing.majority:
            return True
        if routing.ordered or routing.needs is DECISION:
            order = self._primary_order.of(routing.site)
            return not (order.is_primary and self._door.serves)
        return not self._door.serves

    def may_mix(self) -> bool:
        """
        Return whether conditional steps may share a request with others: a primary
        answers, so the request will probably not be refused.
        """
        return self._primary_order.of(self._rules.home).has_primary
