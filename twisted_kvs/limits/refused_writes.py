"""
Counts and logs the writes that a node refuses, on both ports.

Cache libraries hide such errors, and their application goes on reading the old value.
"""

from __future__ import annotations

from collections.abc import Iterator

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twisted_kvs.metrics import Kind, Metric, counter

CAUSES = {403: "forbidden", 413: "too_large", 503: "unavailable", 507: "full"}
"""The cause of a refusal, by its HTTP status.  A failed condition or an invalid command
is an ordinary answer, and is not counted."""
LOG_INTERVAL_S = 60.0
_WRITES = frozenset({Kind.PUT, Kind.DELETE, Kind.BATCH, Kind.BULK})


class RefusedWrites:
    """Counts refused writes by cause, and logs each cause once a minute."""

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self._now = clock.seconds
        self.counts = dict.fromkeys(CAUSES.values(), 0)
        self._silent_until: dict[str, float] = {}

    def record(self, kind: Kind, status: int, reason: object, *, client: str) -> None:
        """Record an error that a client gets, if that is the refusal of a write."""
        cause, now = CAUSES.get(status), self._now()
        if cause is None or kind not in _WRITES:
            return
        self.counts[cause] += 1
        if self._silent_until.get(cause, now) <= now:
            self._silent_until[cause] = now + LOG_INTERVAL_S
            self._log.warn(
                "refused a write of {client}: {reason} ({cause}, {count} since the "
                "start); the key keeps its old value",
                client=client,
                # Hide the text of a 403: it may name a secret key, such as a session
                # id.
                reason="access denied" if cause == "forbidden" else str(reason),
                cause=cause,
                count=self.counts[cause],
            )

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_writes_refused",
            "Writes of this node's clients that were refused, on both ports.",
            self.counts,
            "cause",
        )
