"""
Checks that no increment of a key in ``KVS_ID_KEYS`` returns a number twice (R48).

No fault of a strict history is an excuse.
"""

from __future__ import annotations

from collections.abc import Container

from twisted_kvs.core.protocol import PROTOCOL_VERSION
from twisted_kvs.requests.write.batch import OpenBatch
from twisted_kvs.simulation.model.jobs import ID_KEYS, QueueCall
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.world.cluster import Process

from .executions import commands_of
from .facts import Facts


class IdChecks:
    """Remembers the ids that clients have got."""

    def __init__(self, facts: Facts, evicted: Container[str]) -> None:
        """:param evicted: the keys that any node has evicted so far."""
        self._verdicts, self._evicted = facts.verdicts, evicted
        self._returned: dict[tuple[str, int], QueueCall] = {}
        self._plain: set[tuple[str, object]] = set()
        """The numbers of nodes of the last release, which lack the setting."""

    def minted(self, process: Process, batch: OpenBatch) -> None:
        if process.node.runtime.speaks < PROTOCOL_VERSION:
            self._plain.update(
                (key, reply)
                for one in batch.accepted
                for key, _, _ in one.values
                if key in ID_KEYS
                for _, reply in commands_of(one, key)
            )

    def returned(self, call: QueueCall, number: int) -> None:
        """Check the reply to an increment."""
        if call.key in self._evicted or (call.key, number) in self._plain:
            return
        first = self._returned.setdefault((call.key, number), call)
        if self._verdicts.judges("ids") and first is not call:
            raise Violation("ids", f"{number} was returned twice:\n  {first}\n  {call}")
