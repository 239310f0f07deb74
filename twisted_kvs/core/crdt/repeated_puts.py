"""
Lets a removal remove both copies of a field or member that two nodes have written.

A node forwards ``SADD online ann``.  The primary runs it, and is cut off before it has
answered.  The node repeats the request at the next primary::

    old primary    SADD online ann    the first try
    old primary    SREM online ann    by a client that has seen the member
    new primary    SADD online ann    the second try
    the partition heals: Ann is online again

The removal has not seen the second addition, so by the rule of ``state.py`` that
addition stays.  An early timestamp does not help: a removal leaves no tombstone to
compare it with.  Nor may the merge simply drop the second try: the first may never have
run.

So a value or page has a ``PushRecord`` for each forwarded request that may still be
repeated, as a list has.  It names the stamps of the request's writes, and has a
checksum of their names.  If two tries of a request have the same checksum, they have
written the same items.  A sibling that has removed or replaced an item of one try then
counts as having removed that of the other.

A record has one entry, however many items its request writes.  So a bulk load adds
about 60 bytes to a page.  The price is that tries do not match if their nodes have
split the pages differently.

Nor do they match if the second try has replaced a write that is later than the first.
No removal of the first try has seen that write, so its item must stay.  And a try
that removes an item of its own drops its record: a script may keep that item in its
other run, and tell its client so.

``RequestPushes.record_put`` writes the records, and ``join_states`` calls
``drop_repeated``.  The cases are in ``protocol/test_repeated_puts.py``.

Rules: R22, repeated requests; R32, join.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse, permutations
from typing import NamedTuple

from .cells import STAMP_BYTES, TAG_BYTES, make_tag
from .sequences.pushes import ENTRY, OF_PUTS, RequestPushes
from .state import PushRecord, State


class _Try(NamedTuple):
    """The items that one try of a request has written to a value or page."""

    writer: bytes
    stamps: range

    def has_written(self, entry: bytes) -> bool:
        is_own = entry[STAMP_BYTES:TAG_BYTES] == self.writer
        return is_own and int.from_bytes(entry[:STAMP_BYTES]) in self.stamps

    def is_known_to(self, state: State) -> bool:
        return state.history.has_seen(make_tag(self.stamps[0], self.writer))


def has_later_write(state: State, names: Iterable[bytes], own: RequestPushes) -> bool:
    """Whether another request has written one of these items since the first try."""
    if (first_us := own.first_us) is None or not state.kind.is_collection:
        return False
    own_puts = _own_puts(state, own)
    for cell in [state.cell(name) for name in names if name in state.items]:
        stamps = [share.last for share in cell.shares.values()]
        for entry in cell.entries:
            if not any(one.has_written(entry) for one in own_puts):
                stamps.append(int.from_bytes(entry[:STAMP_BYTES]))
        if max(stamps, default=0) >= first_us:
            return True
    return False


def drop_undone(state: State, names: Iterable[bytes], own: RequestPushes) -> None:
    """Drop the record of a try that is about to remove an item which it has written."""
    if state.kind.is_collection and (own_puts := _own_puts(state, own)):
        entries = (entry for name in names for entry in state.cell(name).entries)
        if any(one.has_written(entry) for entry in entries for one in own_puts):
            history = state.history
            history.pushes = tuple(filterfalse(own.has_made, history.pushes))


def _own_puts(state: State, own: RequestPushes) -> list[_Try]:
    records = filter(own.has_made, state.history.pushes)
    return [one for record in records for _, one in _puts(record)]


def drop_repeated(joined: State, siblings: Sequence[State]) -> None:
    """Drop each write of a merged value whose other try a sibling has removed."""
    for one, other in _twins(joined):
        # A sibling that has seen both tries has decided about each of them.
        judges = [
            state
            for state in siblings
            if one.is_known_to(state) and not other.is_known_to(state)
        ]
        for name in list(joined.items) if judges else ():
            cell = joined.cell(name)
            kept = [entry for entry in cell.entries if not other.has_written(entry)]
            if kept != cell.entries and not all(
                any(map(one.has_written, state.cell(name).entries)) for state in judges
            ):
                cell.entries = kept
                joined.store(name, cell)


def _twins(state: State) -> Iterator[tuple[_Try, _Try]]:
    """Yield each pair of tries that have written the same items, in both orders."""
    tries: dict[tuple[int, ...], list[_Try]] = {}
    for record in state.history.pushes:
        for (step, checksum), one in _puts(record):
            mark = record.process, record.number, step, checksum
            tries.setdefault(mark, []).append(one)
    for same in tries.values():
        yield from permutations(same, 2)


def _puts(record: PushRecord) -> Iterator[tuple[tuple[int, int], _Try]]:
    """Yield the writes of items in a record, with their last step and checksum."""
    writer = record.tag[STAMP_BYTES:]
    for step, checksum, ending, first, count in ENTRY.iter_unpack(record.entries):
        if ending == OF_PUTS:
            yield (step, checksum), _Try(writer, range(first, first + count))
