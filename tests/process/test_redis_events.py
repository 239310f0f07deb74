"""Random commands give the same keyspace events at our nodes as at a real Redis."""

from __future__ import annotations

from .events_case import COMMANDS, EventsCase
from .harness import TWISTD
from .oracle_case import ALL_LONG


class EventTests(EventsCase):
    """Each subscriber hears the events of Redis, in their order."""

    def test_same_events(self) -> None:
        """The commands are sent to each node in turn."""
        self.compare(COMMANDS)

    def test_long_steps(self) -> None:
        """The same if each step is long, and larger ones are staged (R52)."""
        self.compare(COMMANDS // 10, ("-c", ALL_LONG + TWISTD[1], *TWISTD[2:]))

    def test_early_answers(self) -> None:
        """The same if the primary answers before its commit (R55)."""
        self.compare(COMMANDS // 10, KVS_REDIS_COMMIT_MS="50")
