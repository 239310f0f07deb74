"""
Finds the elements that a merge has put into a part of a list that a client has already
read.  Commands with an index from that read must not destroy these elements.

Such an element has arrived late for that read: the read has not seen it, and the
element's writer lacked a change of the list that the read has seen.  So without
concurrent writes no element is late.

Rules: R34, garbage collection in CRDTs; R49, late elements.
"""

from __future__ import annotations

from msgspec.structs import replace

from twisted_kvs.core.crdt.cells import STAMP_BYTES, TAG_BYTES, is_process, make_tag
from twisted_kvs.core.crdt.sequences.lanes import ENDLESS
from twisted_kvs.core.crdt.sequences.positions import context_of, outermost, tag_of
from twisted_kvs.core.crdt.state import History
from twisted_kvs.core.messages.requests import Horizons, ListRead

from .keyspace.keyspace import Keyspace
from .node_state.list_reads import (
    Ranges,
    RequestReads,
    late_ranges,
    union_of,
    with_late,
)
from .sequences.sequence import SequenceDraft, SequenceReader
from .sequences.tracks import Element

_WRITER_BYTES = TAG_BYTES - STAMP_BYTES


def note_read(keyspace: Keyspace, sequence: SequenceReader, count: int) -> None:
    """Record that a client has read ``count`` elements, or learned an index."""
    reads, key = keyspace.list_reads, sequence.key
    if reads is None or not count:
        return
    history, dots = keyspace.history(key)
    horizons = _horizons(sequence, history)
    reach, total = outermost(sequence.edges()), count
    # Count elements whose rows are missing as late: the read has left them out.
    late = [{name: (start, stop)} for name, start, stop in sequence.missing]
    for known in reads.find(key):
        # The first read after a trim begins the consumer's next round.
        if not known.is_trimmed:
            late.append(late_ranges(known))
            if known.latest != horizons:
                late.append(_late(reads, sequence, history, known))
            total = min(known.count + total, len(sequence))
            reach = max(known.reach, reach)
    record = ListRead(
        reads.me, horizons, horizons, reach, total, late_until={}, dots=dots
    )
    if any(late):
        record = with_late(record, union_of(late))
    reads.put(key, record, read=count)


def late_for_trim(
    reads: RequestReads | None, sequence: SequenceDraft, count: int
) -> Ranges:
    """Return what a trim of ``count`` elements must spare, and record the trim."""
    if reads is None or not (records := reads.find(sequence.key)):
        return {}
    record, history = records[-1], sequence.draft.state.history
    # Spare nothing if this script or transaction has just read all that it trims.
    if reads.elements_read_in_step(sequence.key) >= count:
        reads.put(sequence.key, replace(record, count=0, is_trimmed=True))
        return {}
    late = union_of(
        ranges
        for known in records
        if known is record or not known.is_trimmed
        for ranges in (late_ranges(known), _late(reads, sequence, history, known))
    )
    is_behind = _is_behind(reads, history, record)
    record = replace(
        with_late(record, late),
        replica=record.replica if is_behind else reads.me,
        count=max(record.count - count, 0),
        is_trimmed=True,
    )
    reads.put(sequence.key, record)
    # If this replica is behind, spare all elements: the read's indexes would mean other
    # elements here.
    return dict.fromkeys(sequence.horizons(), (0, ENDLESS)) if is_behind else late


def element_as_read(
    reads: RequestReads | None, sequence: SequenceDraft, index: int
) -> Element | None:
    """Return the element at an index, skipping elements late for the last read."""
    if reads is not None and (records := reads.find(sequence.key)):
        last, history = records[-1], sequence.draft.state.history
        if not last.is_trimmed and (late := _late(reads, sequence, history, last)):
            return sequence.without(late).at(index) or sequence.at(index)
    return sequence.at(index)


def _horizons(sequence: SequenceReader, history: History) -> Horizons:
    """Return which changes a list has seen, even if their elements are gone."""
    seen = {w: stamp + 1 for w, stamp in history.seen.items() if is_process(w)}
    # If the history has pruned writers, take them from the elements, which still name
    # them.
    return (sequence.horizons() if history.horizon else {}) | history.lanes | seen


def _late(
    reads: RequestReads, sequence: SequenceReader, history: History, record: ListRead
) -> Ranges:
    """Return the elements that are late for the last read in a ``ListRead``."""
    horizons, reach = record.latest, record.reach
    late, inline = sequence.unseen(horizons, reach)
    # On a replica that is behind, all these elements are late: it has made or received
    # them without the changes that the read has seen.
    if (late or inline) and not _is_behind(reads, history, record):
        seen = sequence.without(
            {name: (horizons.get(name, 0), ENDLESS) for name in sequence.horizons()}
        )
        ends = [one.position for one in (seen.at(0), seen.at(-1)) if one]
        if not ends:
            return {}
        # A push puts its element beyond all elements that its writer has.  So if an
        # element that was read lies at least as far out, the two were concurrent.
        reach = outermost(ends)
        late, _ = sequence.unseen(horizons, reach)
        inline = [one for one in inline if _was_concurrent(one, horizons, reach)]
    return union_of([late, *[{w: (at, at + 1)} for at, w in map(tag_of, inline)]])


def _was_concurrent(position: bytes, horizons: Horizons, reach: int) -> bool:
    """Return whether the writer of an element lacked a change that a read has seen."""
    if (context := context_of(position)) is None:
        return outermost([position]) <= reach
    return not all(
        context.has_seen(make_tag(first - 1, name))
        for name, first in horizons.items()
        if len(name) == _WRITER_BYTES
    )


def _is_behind(reads: RequestReads, history: History, record: ListRead) -> bool:
    """Return whether this replica lacks changes that a read has seen."""
    is_own = record.dots is None and record.replica == reads.me
    # Check the dots first, because a list that was deleted and compacted has lost its
    # history.
    if is_own or reads.has_received(record.dots):
        return False
    return not all(
        history.has_seen(make_tag(first - 1, name))
        if len(name) == _WRITER_BYTES
        else first <= history.unseen(name)
        for name, first in record.latest.items()
    )
