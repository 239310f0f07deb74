"""
Remembers what a client has read of a list, so that its ``LTRIM`` loses no job even
after a failover.

In a partition, a consumer at node 2 reads ``A B C`` from the list ``jobs``.  The heal
merges the pushes of the other side into the list, which becomes ``a A b B c C``.  The
consumer's ``LTRIM jobs 3 -1`` would then remove ``a`` and ``b``, which it never saw.
So each read leaves a record, a ``ListRead``, and the trim spares these late elements.
``late_elements.py`` makes and uses the records; this module keeps them in memory.

To replicate the records would turn each read into a write.  To keep them only at the
primary, which runs the read, is not enough::

    LRANGE jobs 0 -1    node 2 forwards it to its primary, node 1:  A B C
    the partition heals; nodes 0 and 1 die, and node 2 becomes the primary
    LTRIM jobs 3 -1     without the record: B c C       with it: a b B c C

So the record also travels with the result to the client's node (``ListReads.learn``),
which sends it along with later commands (``ListReads.of``).  The primary's own copy
serves a client that reads at one node and trims at another.

A trim uses up its record.  If the trim then fails, say on a full disk, the client's
second try would spare nothing.  So each request changes the records through its own
``RequestReads``, and ``requests/accepted.py`` calls ``undo`` if the request fails.
``run_steps`` calls ``begin_step`` and ``end_step`` around each command or transaction.

The cases are ``test_a_failover``, ``test_another_node`` and ``test_full_disks`` in
``resp/test_late_elements.py``.  All cases: ``docs/internals/protocol/queues.md``.

Rule: R49, late elements.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias
from weakref import WeakValueDictionary

from msgspec import Struct
from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, Name
from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.core.memory_limits import PLENTY, MemoryLimits
from twisted_kvs.core.messages.requests import ListRead

Ranges: TypeAlias = dict[bytes, tuple[int, int]]
"""A set of elements.  Elements in rows are given as a range of numbers for each lane
(one writer's log).  Elements in the head (the value under the list's key) are given as
a range of timestamps for each writer."""
BYTES_MAX = 32 * 2**20
"""Limit for the records of a node; enough for at least 10,000 lists."""
UNDONE_BYTES_MAX = 8 * 2**20
_Undone: TypeAlias = dict[str, tuple[ListRead, ListRead]]
"""The record of each list before and after an undo."""


def _size(key: str, read: ListRead) -> int:
    entries = len(read.earliest) + len(read.latest) + len(read.late_until or ())
    return 400 + len(key) + 100 * (entries + len(read.dots or ()))


def _undone_size(_: str, undone: _Undone) -> int:
    return sum(_size(key, one) for key, pair in undone.items() for one in pair)


class _Change(Struct, weakref=True):
    """What one request has done to the record of one list."""

    before: ListRead | None
    after: ListRead
    count: int
    """How many elements were read between the previous trim and this request."""
    next: _Change | None = None
    """The change of the next request that writes.  Reads, which cannot fail, may lie in
    between."""

    def undo(self, current: ListRead, trim: ListRead | None) -> ListRead:
        """
        Return the current record without this change.  Remove the change from the later
        changes, too, so that requests can fail in any order.

        :param trim: the record of the request's first trim.  Later reads have started
            to count anew after that trim; they now continue the count from before it.
        """
        before = self.before or replace(self.after, count=0)
        # Look records up by identity: an equal record may belong to a read that has
        # succeeded.
        restored = {id(self.after): before}

        def restore(record: ListRead) -> ListRead:
            if trim and id(record) not in restored:
                late = union_of([late_ranges(trim), late_ranges(record)])
                restored[id(record)] = replace(
                    with_late(record, late),
                    reach=max(trim.reach, record.reach),
                    count=max(before.count, self.count + record.count),
                    is_trimmed=before.is_trimmed and record.is_trimmed,
                )
            return restored.get(id(record), record)

        later = self.next
        while later:
            later.before = later.before and restore(later.before)
            later.after = restore(later.after)
            later = later.next
        return restore(current)


class ListReads:
    """
    The latest record of each list that was read at this node or by its clients.

    This is the record of the module's example, with shortened timestamps.  Writer
    ``w0`` has pushed ``a b c`` at 1000 to 59532, and ``w1`` has pushed ``C`` at 71679::

                      after LRANGE      after the heal and LTRIM jobs 1 -1
        latest        {w1: 71680}       {w1: 71680}
        reach         71679             71679
        earliest      {w1: 71680}       {w1: 71680, w0: 1000}
        late_until    {}                {w0: 59533}
        count         3                 2
        is_trimmed    False             True

    ``latest`` has the horizons: the read has seen the elements of ``w1`` before 71680,
    and none of ``w0``.  ``reach`` is the position of the outermost element, ``C``.  A
    push that follows the read lies beyond it, and is not late.  The trim has found
    ``a b c`` to be late: they are the elements of ``w0`` from ``earliest`` to before
    ``late_until``.  ``count`` is how many elements were read and not yet trimmed.  At 0
    the record ends.
    """

    def __init__(self, me: Name, memory: MemoryLimits = PLENTY) -> None:
        self.me = me
        self._records: LruCache[str, ListRead] = LruCache(
            memory.cache(BYTES_MAX), size=_size
        )
        self.get = self._records.get
        self.is_used = False
        self.uncommitted: WeakValueDictionary[str, _Change] = WeakValueDictionary()
        """The last change of each record by a write, as long as a request may still
        undo one of the record's changes."""
        self.undone: LruCache[str, _Undone] = LruCache(
            UNDONE_BYTES_MAX, size=_undone_size
        )
        """The undone changes of requests that timed out but may still commit, by id."""

    def keep(self, records: Mapping[str, ListRead]) -> None:
        self.is_used = True
        for key, record in records.items():
            self._records.put(key, record)

    def learn(self, records: Mapping[str, ListRead]) -> None:
        """Keep the records in a result, unless this node has made them itself."""
        self.keep({key: one for key, one in records.items() if one.replica != self.me})

    def of(self, keys: Iterable[str]) -> dict[str, ListRead]:
        """Return the records to send along with a step."""
        return {key: one for key in keys if (one := self.get(key)) and one.count}

    def redo(self, request_id: str) -> None:
        """Take back the undo of a request, except where a record has changed since."""
        for key, (applied, restored) in (self.undone.get(request_id) or {}).items():
            if self.get(key) is restored:
                self.keep({key: applied})
        self.undone.pop(request_id)


class RequestReads(Struct, gc=False):
    """The records as the steps of one request see them."""

    _node_reads: ListReads
    has_received: Callable[[list[Dot] | None], bool]
    """Whether this node has received some writes; None stands for the writes that the
    request's causal payload covers."""
    made: dict[str, ListRead] = {}
    """
    The records that the finished steps have made; the result carries them to the
    client's node.
    """
    _sent: Mapping[str, ListRead] = {}
    _running: dict[str, ListRead] = {}
    _counts: dict[str, int] = {}
    _changes: dict[str, _Change] = {}
    _trims: dict[str, ListRead] = {}

    @property
    def me(self) -> Name:
        return self._node_reads.me

    def begin_step(self, sent: Mapping[str, ListRead] | None) -> None:
        """
        Begin a step (a command or transaction) with the records that the client's node
        has sent.  Drop the records of a step that has not finished.
        """
        self._sent = sent or {}
        if self._running:
            self._running, self._counts = {}, {}

    def end_step(self) -> None:
        if self._running:
            for key, record in self._running.items():
                if change := self._changes.get(key):
                    change.after = record
                else:
                    before = self._node_reads.get(key) or self._sent.get(key)
                    count = before.count if before and not before.is_trimmed else 0
                    self._changes[key] = _Change(before, record, count)
            self._node_reads.keep(self._running)
            self.made |= self._running

    def await_commit(self) -> None:
        """
        Link the changes of this request to the changes of earlier requests that may
        still fail, so that each request can undo its part.
        """
        for key, change in self._changes.items():
            if earlier := self._node_reads.uncommitted.get(key):
                earlier.next = change
            self._node_reads.uncommitted[key] = change

    def undo(self, request_id: str = "") -> None:
        """
        Restore the records that a failed request has used: it may run again.

        :param request_id: given if a retry may instead get the replies of this run.
        """
        changes, self._changes, undone = self._changes, {}, _Undone()
        for key, change in changes.items():
            if current := self._node_reads.get(key):
                restored = change.undo(current, self._trims.get(key))
                self._node_reads.keep({key: restored})
                undone[key] = current, restored
        if request_id and undone:
            self._node_reads.undone.put(request_id, undone)

    def find(self, key: str) -> list[ListRead]:
        """
        Return the records of a list that are still in force.  The record from the
        client's node comes last.
        """
        local = self._running.get(key) or self.made.get(key)
        sent = None if local else self._sent.get(key)
        local = local or self._node_reads.get(key)
        if local and sent and local.replica == sent.replica == self.me:
            sent = None
        return [one for one in (local, sent) if one and one.count]

    def put(self, key: str, record: ListRead, *, read: int = 0) -> None:
        """
        Set the record of a list; other requests see it after ``end_step``.

        :param read: how many elements the command has read.
        """
        self._running[key] = record
        if record.is_trimmed:
            self._trims.setdefault(key, record)
        self._counts[key] = self.elements_read_in_step(key) + read

    def elements_read_in_step(self, key: str) -> int:
        """Return how many elements of a list the running step has read."""
        return self._counts.get(key, 0)


def made_by(reads: RequestReads | None) -> dict[str, ListRead] | None:
    """Return the records for the result of a request, if it has made any."""
    return (reads and reads.made) or None


def late_ranges(record: ListRead) -> Ranges:
    """Return the elements that earlier commands have found to be late."""
    stops = record.latest if record.late_until is None else record.late_until
    return {
        name: (start, stop)
        for name, stop in stops.items()
        if (start := record.earliest.get(name, 0)) < stop
    }


def with_late(record: ListRead, late: Ranges) -> ListRead:
    """Return a copy of a record in which exactly these elements are late."""
    starts = {name: start for name, (start, _) in late.items()}
    stops = {name: stop for name, (_, stop) in late.items()}
    return replace(record, earliest=record.latest | starts, late_until=stops)


def union_of(all_ranges: Iterable[Ranges]) -> Ranges:
    """Return the smallest ranges that include all the given ones."""
    union: Ranges = {}
    for ranges in all_ranges:
        for name, (start, stop) in ranges.items():
            low, high = union.get(name, (start, stop))
            union[name] = min(low, start), max(high, stop)
    return union
