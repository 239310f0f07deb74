"""
Checks that no increment of a key in ``KVS_ID_KEYS`` returns a number twice.

Only a fault that may destroy data excuses a repeated number.

Rule: R48, ordered keys and ids.
"""

from __future__ import annotations

from collections.abc import Mapping

from twisted_kvs.simulation.excuses.promises import CONVERGE_S, STALE
from twisted_kvs.simulation.model.jobs import QueueCall
from twisted_kvs.simulation.violation import Violation

from .facts import Facts


class IdChecks:
    """Remembers the ids that clients have got."""

    def __init__(self, facts: Facts, evicted: Mapping[str, float]) -> None:
        """:param evicted: when any node has last evicted or flushed each key."""
        self._verdicts, self._evicted = facts.verdicts, evicted
        self._timeline = facts.timeline
        self._first_calls: dict[object, QueueCall] = {}

    def returned(self, call: QueueCall, number: int) -> None:
        """Check that no earlier increment of the key has returned ``number``."""
        # Skip a recently evicted counter: it begins again wherever the eviction
        # arrives.
        since = call.sent - CONVERGE_S
        if call.key in self._evicted and (
            self._evicted[call.key] >= since or self._timeline.find(STALE, since=since)
        ):
            return
        key = call.key, number, self._evicted.get(call.key)
        first = self._first_calls.setdefault(key, call)
        if self._verdicts.judges("ids") and first is not call:
            raise Violation("ids", f"{number} was returned twice:\n  {first}\n  {call}")
