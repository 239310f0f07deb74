"""
Keeps one element if two nodes have run the same push.

A node forwards ``RPUSH q job``.  The primary commits it, and is killed before it has
answered or told any replica.  The node repeats the request at the next primary::

    old primary    q = [job]    on its disk only
    new primary    q = [job]    the client gets 1
    the old primary returns, and the lists are merged: q = [job, job]

The new primary cannot refuse the push: if the first try never ran, the job is lost.
Nor can both write the same element.  A list records what it has seen by each writer's
last stamp, and the new primary may lack earlier pushes of the old one.

So the head of a list or stream has a ``PushRecord`` for each forwarded request that
may still be repeated, or that was.  It gives each push a mark, made of the number of
its step and a checksum of its elements, and says where the elements lie.  If a merge
finds one mark of one request twice, it keeps only the elements of the later try, whose
reply the client has got.  It drops these, too, if a client has removed the earlier
copy.  The checksum is needed because a script may push other elements in its second
run, and both must then stay.

Invariant: a merge that drops a copy also drops its entry in the record.  So if a
sibling has an entry and lacks its elements, a client has removed them.

A forwarder says with each request which of its earlier ones have ended, and the next
push drops their records.  The others go with the sweep of ``CrdtEditor``, once they are
old and every member has them.

``SequenceDraft`` calls ``RequestPushes.record``.  ``join_values`` calls ``find_copies``
and ``drop_copies``.  The cases are in ``protocol/test_pushes.py``.

Rules: R22, repeated requests; R42, sequences and rows.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES
from twisted_kvs.core.crdt.state import History, PushRecord, State
from twisted_kvs.core.errors import MAYBE_EXECUTED, Unanswered

from .lanes import LANE, LANE_MARK, Lane, pack_lane, unpack_lane, without
from .positions import INLINE

IN_HEAD = bytes(2)
"""In place of the end of a lane's name: the elements are items of the head."""
OF_PUTS = b"\xff\xff"
"""In the same place: the entry names the stamps of fields or members that were written;
see ``core/crdt/repeated_puts.py``."""
ENTRY = struct.Struct(">II2sQI")
"""An entry of a record: the step, the checksum, and a ``Place``."""

Place: TypeAlias = tuple[bytes, int, int]
"""Consecutive elements of one writer: the last two bytes of their lane's name, their
first number, and their count.  With ``IN_HEAD`` the number is a stamp."""
_Mark: TypeAlias = tuple[int, int]


class RequestPushes(Struct, kw_only=True):
    """Records the pushes of one try of a forwarded request, and its other additions."""

    process: int
    """The boot id of the forwarding node."""
    number: int
    """The number of the request at that node."""
    earlier_tries: int
    first_step: int
    """The number of this try's first step among those of the whole request."""
    unfinished: Sequence[int]
    """As in ``Attempt``."""
    first_us: int | None = None
    """For a second try: when the first was sent; see ``Repeat``."""
    stamp: int = 0
    """Set by the first push; see ``PushRecord.tag``."""

    def record(
        self,
        history: History,
        tag: bytes,
        step: int,
        pushed: tuple[Iterable[bytes], list[Place]],
    ) -> None:
        """
        Record a push in its list, and drop the records of ended requests.

        :param tag: that of any of its elements.
        :param pushed: the contents of the elements, and their places.
        :raises Unanswered: if the list has another try of this push, whose reply this
            node does not know.
        """
        checksum = 0
        for content in pushed[0]:
            checksum = zlib.crc32(content, checksum ^ len(content))
        mark = self.first_step + step, checksum
        tag, entries, kept = self._divide(history, tag)
        for one in kept:
            is_twin = (one.process, one.number) == (self.process, self.number)
            if is_twin and mark in _places(one):
                raise Unanswered(MAYBE_EXECUTED)
        for place in pushed[1]:
            entries += ENTRY.pack(*mark, *place)
        own = PushRecord(self.process, self.number, self.earlier_tries, tag, entries)
        history.pushes = (*kept, own)

    def record_put(
        self, step: int, state: State, names: Iterable[bytes], *, is_copy: bool
    ) -> None:
        """
        Record the items that a step has just written to a collection or a page.

        :param is_copy: False if the record must match that of no other try.
        """
        tag = state.cell(next(iter(names))).entries[0][:TAG_BYTES]
        first = stamp = int.from_bytes(tag[:STAMP_BYTES])
        step, checksum = self.first_step + step, 0
        tag, entries, kept = self._divide(state.history, tag)
        if entries and (last := ENTRY.unpack(entries[-ENTRY.size :]))[2] == OF_PUTS:
            entries, checksum, first = entries[: -ENTRY.size], last[1], last[3]
        checksum = zlib.crc32(b"\0".join(names), checksum)
        if not is_copy:
            checksum = zlib.crc32(tag, checksum)
        count = min(stamp - first + 1, 2**32 - 1)
        entries += ENTRY.pack(step, checksum, OF_PUTS, first, count)
        own = PushRecord(self.process, self.number, self.earlier_tries, tag, entries)
        state.history.pushes = (*kept, own)

    def has_made(self, record: PushRecord) -> bool:
        """Whether a record is of this try."""
        is_twin = record.number == self.number and record.process == self.process
        return is_twin and record.earlier_tries == self.earlier_tries

    def _divide(
        self, history: History, tag: bytes
    ) -> tuple[bytes, bytes, list[PushRecord]]:
        """
        Return the tag of this try, its entries so far, and the other records that are
        still needed.

        :param tag: that of a change which the try has just made.
        """
        self.stamp = self.stamp or int.from_bytes(tag[:STAMP_BYTES])
        tag = self.stamp.to_bytes(STAMP_BYTES) + tag[STAMP_BYTES:]
        kept, entries = [], b""
        for one in history.pushes:
            if one.tag == tag:
                entries = one.entries
            elif one.process != self.process or not self._has_ended(one):
                kept.append(one)
        return tag, entries, kept

    def _has_ended(self, record: PushRecord) -> bool:
        """Whether a record is of a first try that the forwarder will not repeat."""
        number, unfinished = record.number, self.unfinished
        is_over = number < unfinished[-1] and number not in unfinished
        return is_over and not record.earlier_tries


def _places(record: PushRecord) -> dict[_Mark, list[Place]]:
    places: dict[_Mark, list[Place]] = {}
    for step, checksum, lane, start, count in ENTRY.iter_unpack(record.entries):
        places.setdefault((step, checksum), []).append((lane, start, count))
    return places


class Copies(NamedTuple):
    """What the merge of some siblings does about repeated pushes."""

    records: tuple[PushRecord, ...]
    """The records of the merged value."""
    dropped: list[tuple[bytes, Place]]
    """The elements to drop, with their writer."""


def join_records(states: Sequence[State]) -> tuple[PushRecord, ...]:
    """Return the records of all siblings, the earlier tries first."""
    records: dict[bytes, PushRecord] = {}
    for state in states:
        for one in state.history.pushes:
            known = records.setdefault(one.tag, one)
            records[one.tag] = min(
                known, one, key=lambda r: (len(r.entries), r.entries)
            )
    ordered = sorted(records.values(), key=lambda r: (r.earlier_tries, r.tag))
    # A merge ends the sweep that was planned for a record.
    return tuple([replace(one, is_leaving=False) for one in ordered])


def find_copies(states: Sequence[State]) -> Copies:
    """Compare the records of siblings, before a merge changes them."""
    requests: dict[tuple[int, int], list[PushRecord]] = {}
    for one in join_records(states):
        requests.setdefault((one.process, one.number), []).append(one)
    kept: list[PushRecord] = []
    dropped: list[tuple[bytes, Place]] = []
    for tries in requests.values():
        kept += _keep_last(tries, states, dropped) if len(tries) > 1 else tries
    return Copies(tuple(kept), dropped)


def _keep_last(
    tries: list[PushRecord], states: Sequence[State], dropped: list[tuple[bytes, Place]]
) -> Iterator[PushRecord]:
    """
    Add the needless copies among the tries of one request to ``dropped``, and yield the
    records without them.
    """
    last: dict[_Mark, tuple[bytes, list[Place]]] = {}
    for record in reversed(tries):
        writer, entries = record.tag[STAMP_BYTES:], []
        holders = [
            (_Elements(state, writer), _places(one))
            for state in states
            for one in state.history.pushes
            if one.tag == record.tag
        ]
        for mark, places in _places(record).items():
            if mark not in last:
                last[mark] = writer, places
                entries += [ENTRY.pack(*mark, *place) for place in places]
                continue
            dropped += [(writer, place) for place in places]
            last_writer, last_places = last[mark]
            for elements, marks in holders:
                for indexes in elements.lacking(marks.get(mark, [])):
                    dropped += [(last_writer, p) for p in _part(last_places, indexes)]
        if entries:
            yield replace(record, entries=b"".join(entries))


def _part(places: list[Place], indexes: range) -> Iterator[Place]:
    """Yield the places of some elements of a push, given their indexes in it."""
    offset = 0
    for lane, start, count in places:
        low, high = max(indexes.start - offset, 0), min(indexes.stop - offset, count)
        if low < high:
            yield lane, start + low, high - low
        offset += count


class _Elements:
    """The elements that one writer has in a list or stream."""

    def __init__(self, state: State, writer: bytes) -> None:
        self._state, self._writer = state, writer
        self._items = state.items if state.kind.is_sequence else {}
        self._in_head = {
            int.from_bytes(name[-TAG_BYTES:][:STAMP_BYTES]): name
            for name in self._items
            if name[:1] == INLINE and name.endswith(writer)
        }

    def _lane(self, ending: bytes) -> Lane:
        packed = self._items.get(LANE + self._writer + ending)
        return unpack_lane(packed) if packed else Lane(b"", [])

    def lacking(self, places: list[Place]) -> Iterator[range]:
        """Yield the indexes of the elements of a push that are not here."""
        offset = 0
        for ending, start, count in places:
            gaps = [start, start + count]
            if ending == IN_HEAD:
                runs = [n for stamp in self._in_head for n in (stamp, stamp + 1)]
            else:
                runs = self._lane(ending).runs
            for low, high in zip(runs[::2], runs[1::2], strict=True):
                gaps = without(gaps, low, high)
            for low, high in zip(gaps[::2], gaps[1::2], strict=True):
                yield range(offset + low - start, offset + high - start)
            offset += count

    def drop(self, place: Place) -> None:
        ending, start, count = place
        if ending == IN_HEAD:
            for stamp in self._in_head.keys() & range(start, start + count):
                self._state.drop(self._in_head[stamp])
            return
        lane, name = self._lane(ending), LANE + self._writer + ending
        lane.runs = without(lane.runs, start, start + count)
        if lane.runs:
            self._state.show(name, pack_lane(lane), LANE_MARK)
        else:
            self._state.drop(name)


def drop_copies(joined: State, copies: Copies) -> None:
    """Apply the result of ``find_copies`` to the merged value."""
    if joined.kind.is_sequence:
        joined.history.pushes = copies.records
        writers = {writer for writer, _ in copies.dropped}
        elements = {writer: _Elements(joined, writer) for writer in writers}
        for writer, place in copies.dropped:
            elements[writer].drop(place)
