"""
Keeps the events of recent Redis commands, so that they travel with their writes.

``HSET h a 1`` and ``HDEL h b`` in one pipeline make one version of ``h``.  A replica
that gets only this version cannot tell its subscribers "hset" and "hdel".  The primary
could publish the events, but its message and the write would race to the replica, which
could not know whether to wait for the message or to report the write by itself.

So the events go with the writes, in the same push or delta.  A write then arrives with
its events or without them, and is reported once either way
(``requests/feed/events.py``).  The records are only in memory, and exist only while a
client listens somewhere (``cluster/listeners.py``).

Invariant: the node has the writes of each record, or versions that replaced them.

The example is ``test_one_event_for_each_command`` in
``resp/test_notifications.py``.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from twisted_kvs.core.causality import Actor, VersionVector, covers
from twisted_kvs.core.messages.key_events import EventRecord
from twisted_kvs.core.versions import Version

RECORDS_BYTES_MAX = 4 * 2**20
"""The limit for all records at a node, and so for those of one request or message.  The
newest are kept."""


class _Kept(NamedTuple):
    number: int
    """Grows with each record, so that those of several actors keep their order."""
    size_bytes: int
    record: EventRecord


class EventRecords:
    """The event records that one node has, in the order in which it got them."""

    def __init__(self) -> None:
        self._by_actor: dict[Actor, deque[_Kept]] = {}
        self._count = self._size_bytes = 0

    def add_known(self, records: Iterable[EventRecord], vv: VersionVector) -> None:
        """Keep the records that are new, if ``vv`` covers their writes."""
        for record in records:
            kept, size = self._by_actor.get(record.actor), record.size_bytes
            is_new = not kept or kept[-1].record.last < record.first
            if is_new and size <= RECORDS_BYTES_MAX and covers(vv, record.dot):
                self._count, self._size_bytes = self._count + 1, self._size_bytes + size
                kept = self._by_actor.setdefault(record.actor, deque())
                kept.append(_Kept(self._count, size, record))
        while self._size_bytes > RECORDS_BYTES_MAX:
            kept = min(self._by_actor.values(), key=lambda kept: kept[0].number)
            self._dropped(kept.popleft())

    def _dropped(self, one: _Kept) -> None:
        self._size_bytes -= one.size_bytes
        if not self._by_actor[one.record.actor]:
            del self._by_actor[one.record.actor]

    def keep(self, vv: VersionVector) -> None:
        """Forget the records whose writes ``vv`` lacks, as after a rollback."""
        for kept in list(self._by_actor.values()):
            while kept and not covers(vv, kept[-1].record.dot):
                self._dropped(kept.pop())

    def between(self, base: VersionVector, upto: VersionVector) -> list[EventRecord]:
        """Return the records whose writes ``upto`` covers and ``base`` does not."""
        found: list[_Kept] = []
        for actor, kept in self._by_actor.items():
            known, last = base.get(actor, 0), upto.get(actor, 0)
            for one in reversed(kept) if last > known else ():
                if one.record.last <= known:
                    break
                if one.record.last <= last:
                    found.append(one)
        return [one.record for one in sorted(found)]

    def of(self, versions: Sequence[Version]) -> list[EventRecord]:
        """Return the records to send with the versions of a push."""
        if not self._by_actor:
            return []
        base = {one.actor: one.counter - 1 for one in reversed(versions)}
        return self.between(base, {one.actor: one.counter for one in versions})
