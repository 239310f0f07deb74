"""
Drives the background work of a node, so that one fault stops only its own task.

Suppose that a bug makes compaction raise at each round.  If the round ended there, the
node would also never redeliver a job or expire a field, and only compaction would be in
the log.  So each worker's failure is logged with its name, and the others go on.

``Node`` has the list of workers.  ``test_node.py`` plays the case.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from twisted.logger import Logger


class Stops(enum.Enum):
    """When a worker stops, while its node does."""

    FIRST = enum.auto()
    """At once: it would begin new writes."""
    AFTER_REQUESTS = enum.auto()
    """When the running requests have ended, since they may wait for it."""
    LAST = enum.auto()
    """After the last commit."""


@dataclass(slots=True)
class Worker:
    """One background task; steps that are safe only together are one worker."""

    beat: Callable[[], object] | None = None
    """Does the work of a round, without waiting; None if it has its own timer."""
    stop: Callable[[], object] | None = None
    stops: Stops = Stops.AFTER_REQUESTS


@dataclass(frozen=True, slots=True)
class Workers:
    """Runs workers in their order, and stops them in reverse."""

    _log = Logger()

    by_name: Mapping[str, Worker]

    def beat(self) -> None:
        """Let each worker do the work of a round; never raises."""
        for name, worker in self.by_name.items():
            if worker.beat is not None:
                try:
                    worker.beat()
                except Exception:
                    self._log.failure(
                        "internal error in {name}; retrying in the next round",
                        name=name,
                    )

    def stop(self, stops: Stops) -> None:
        """Stop the workers that stop at this time; never raises."""
        for name, worker in reversed([*self.by_name.items()]):
            if worker.stop is not None and worker.stops is stops:
                try:
                    worker.stop()
                except Exception:
                    self._log.failure("internal error while {name} stops", name=name)
