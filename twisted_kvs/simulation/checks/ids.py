"""
Checks that no increment of a key in ``KVS_ID_KEYS`` returns a number twice (R48).

No fault of a strict history is an excuse.

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

from collections.abc import Container

from twisted_kvs.simulation.model.jobs import QueueCall
from twisted_kvs.simulation.violation import Violation

from .facts import Facts


class IdChecks:
    """Remembers the ids that clients have got."""

    def __init__(self, facts: Facts, evicted: Container[str]) -> None:
        """:param evicted: the keys that any node has evicted so far."""
        self._verdicts, self._evicted = facts.verdicts, evicted
        self._returned: dict[tuple[str, int], QueueCall] = {}

    def returned(self, call: QueueCall, number: int) -> None:
        """Check the reply to an increment."""
        if call.key in self._evicted:
            return
        first = self._returned.setdefault((call.key, number), call)
        if self._verdicts.judges("ids") and first is not call:
            raise Violation("ids", f"{number} was returned twice:\n  {first}\n  {call}")
