"""
Collects the keyspace events of one step (a command, transaction or script).

A command names its event after it has changed a key.  As in Redis, ``new`` comes before
that event if the command has created the key, and ``del`` after it if the command has
removed the key's last item::

    RPUSH q a    new, rpush
    LPOP q       lpop, del

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from twisted_kvs.commands.node_state.step_context import Edit
from twisted_kvs.core.messages.key_events import (
    CLASSES,
    DERIVED,
    EVENT_BYTES,
    REMOVALS,
    SILENT,
    TTL_EVENTS,
    NamedEvents,
)
from twisted_kvs.core.replica.records.event_records import RECORDS_BYTES_MAX

_OF_NODES = frozenset({DERIVED, "hexpired"})
"""The replicas add ``new`` and ``del`` to these."""
_EVENTS_MAX = RECORDS_BYTES_MAX // EVENT_BYTES + 1
"""So many events fit into no record, so further ones need no memory."""


class Notices:
    """The events of a step; they count only if its writes do."""

    def __init__(self) -> None:
        self.events: NamedEvents = []
        self._existed: dict[str, bool] = {}
        """For each key that the step may write: whether it has existed after its last
        event."""

    def before_write(self, key: str, exists: Callable[[str], bool]) -> None:
        """Note whether a key exists, before its first change."""
        if key not in self._existed:
            self._existed[key] = exists(key)

    def flushed(self, exists: Callable[[str], bool]) -> None:
        """Note the keys that a flush has deleted; as in Redis, it has no event."""
        self._existed = {key: was and exists(key) for key, was in self._existed.items()}

    def add(self, key: str, name: str, *, exists: bool) -> None:
        """Add the event of a command; ``del`` counts only if the key has existed."""
        assert name in CLASSES or name == DERIVED, name
        existed, self._existed[key] = self._existed.get(key, exists), exists
        if len(self.events) >= _EVENTS_MAX or (name == "del" and not existed):
            return
        if exists and not existed and name != "new" and name not in _OF_NODES:
            self.events.append((key, "new"))
        self.events.append((key, name))
        if existed and not exists and name not in _OF_NODES | REMOVALS:
            self.events.append((key, "del"))

    def finish(self, edits: Mapping[str, Edit]) -> NamedEvents:
        """Return the events, and ``SILENT`` for each other value that is written."""
        named = {key for key, name in self.events if name not in TTL_EVENTS}
        return self.events + [
            (key, SILENT)
            for key in self._existed
            if (edit := edits.get(key)) and edit.held and edit.renewed_ts is None
            if key not in named
        ]
