"""
Finds the elements that a merge has put into the part of a list which was read before,
so that commands with an index from that read do not destroy them (R49).

Such elements are *late* for the read.  Without concurrent writes there are none.
"""

from __future__ import annotations

from msgspec.structs import replace

from twisted_kvs.commands.list_reads import RequestReads
from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES, make_tag
from twisted_kvs.core.crdt.lanes import ENDLESS
from twisted_kvs.core.crdt.positions import outermost
from twisted_kvs.core.messages.requests import Horizons, ListRead

from .sequence import Late, SequenceDraft, SequenceView
from .tracks import Element


def note_read(reads: RequestReads | None, sequence: SequenceView, count: int) -> None:
    """Record that a client has read ``count`` elements, or learned an index."""
    if reads is None or not count:
        return
    horizons = sequence.horizons()
    record = ListRead(reads.me, horizons, horizons, outermost(sequence.edges()), count)
    for known in reads.find(sequence.key):
        # The first read after a trim begins the consumer's next round.
        if not known.is_trimmed:
            is_late = known.earliest != horizons and _late(reads, sequence, known)
            record = _joined(reads, known, record) if is_late else record
            total = min(known.count + record.count, len(sequence))
            record = replace(record, count=total, reach=max(known.reach, record.reach))
    reads.put(sequence.key, record, read=count)


def late_for_trim(
    reads: RequestReads | None, sequence: SequenceDraft, count: int
) -> Late:
    """Return what a trim of ``count`` elements must spare, and record the trim."""
    if reads is None or not (found := reads.find(sequence.key)):
        return {}
    *others, record = found
    for known in others:
        if not known.is_trimmed and _late(reads, sequence, known):
            record = _joined(reads, known, record)
    # The indexes of the read mean other elements here, so the trim spares them all.
    is_behind = _is_behind(reads, sequence, record)
    if not is_behind:
        record = replace(record, replica=reads.me, has_moved=_has_moved(reads, record))
    # A script or transaction may have just read all that it trims.
    is_read = reads.read_in_step(sequence.key) >= count
    left = 0 if is_read else max(record.count - count, 0)
    reads.put(sequence.key, replace(record, count=left, is_trimmed=True))
    if is_behind and not is_read:
        return sequence.unseen({}, ENDLESS, but_of=b"")
    return {} if is_read else _late(reads, sequence, record)


def element_as_read(
    reads: RequestReads | None, sequence: SequenceDraft, index: int
) -> Element | None:
    """Return the element at an index; those late for the last read do not count."""
    if reads is not None and (found := reads.find(sequence.key)):
        last = replace(found[-1], earliest=found[-1].latest)
        if not last.is_trimmed and (late := _late(reads, sequence, last)):
            return sequence.without(late).at(index) or sequence.at(index)
    return sequence.at(index)


def _is_behind(reads: RequestReads, sequence: SequenceDraft, record: ListRead) -> bool:
    """Return whether this replica lacks pushes that an unreachable one has read."""
    # A list that was deleted since the read has forgotten them, too.  While the two
    # replicas reach each other, it must be trimmed as in Redis.
    if record.replica == reads.me or record.replica in reads.alive():
        return False
    history = sequence.draft.state.history
    return not all(
        history.has_seen(make_tag(first - 1, name))
        if len(name) == TAG_BYTES - STAMP_BYTES
        else first <= history.unseen(name)
        for name, first in record.latest.items()
    )


def _has_moved(reads: RequestReads, record: ListRead) -> bool:
    return record.has_moved or record.replica != reads.me


def _late(reads: RequestReads, sequence: SequenceView, record: ListRead) -> Late:
    # What this process has added since its own read is in order, as with Redis.
    own = b"" if _has_moved(reads, record) else sequence.writer
    return sequence.unseen(record.earliest, record.reach, but_of=own)


def _joined(reads: RequestReads, earlier: ListRead, later: ListRead) -> ListRead:
    """Return a record for which all is late that is for one of two."""
    horizons: Horizons = {
        name: min(first, later.earliest[name])
        for name, first in earlier.earliest.items()
        if name in later.earliest
    }
    return replace(
        later,
        earliest=horizons,
        reach=max(earlier.reach, later.reach),
        has_moved=_has_moved(reads, earlier) or _has_moved(reads, later),
    )
