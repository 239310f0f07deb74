"""
Keeps ``LTRIM`` and ``LSET`` from destroying list elements that their client never saw.

Many consumers read a list with ``LRANGE``, do the jobs, and then cut off that many
elements with ``LTRIM``.  In Redis that is safe, because new jobs arrive only at the
end.  Here a list is sorted by the time of each push, so the pushes from the other side
of a partition are merged into its middle::

    one side pushes            a   b   c
    the other side pushes        A   B   C     its consumer reads A B C
    the partition heals        a A b B c C
    LTRIM jobs 3 -1                  B c C     a and b are lost, and never ran

We call ``a``, ``b`` and ``c`` late for that read.  The trim must spare them::

    LTRIM jobs 3 -1            a   b B c C     only A goes; B and C run twice

A job that runs twice is allowed after a partition, and a lost job is not.  The trim
could skip the late elements when it counts, and remove exactly ``A B C``.  But if a
client has computed its index from ``LLEN``, that would remove elements that must stay.

``LRANGE`` and the other reads by index call ``note_read``, which records what the read
has seen in a ``ListRead``; ``node_state/list_reads.py`` shows one.  ``LTRIM`` then
calls ``late_for_trim``, and ``LSET`` calls ``element_as_read``.  Both look for elements
that the read has not seen, and whose writer lacked a change that the read has seen.
Without concurrent writes there are none, so both commands then work as in Redis.

The example is ``test_on_either_side`` in ``resp/test_late_elements.py``.
All cases: ``docs/internals/protocol/queues.md``.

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

# Horizons have two kinds of keys, which differ in length.  A key of this length is a
# writer's id, and its horizon is a timestamp: a short list keeps its elements inside
# its value, by time.  Any other key is a lane, the numbered elements that one writer
# has pushed to a long list, and its horizon is such a number.
_WRITER_BYTES = TAG_BYTES - STAMP_BYTES


def note_read(keyspace: Keyspace, sequence: SequenceReader, count: int) -> None:
    """
    Record that a client has read ``count`` elements, or learned an index.

    The new record replaces the last one, but elements that were late stay late.  In the
    example, a dashboard may read ``a A b B c C`` after the heal.  We cannot tell its
    read from that of the consumer, which still has not seen ``a`` and ``b``.

    A record does not list elements, because there may be millions.  It has

    * the horizons: for each writer, its first element that the read has not seen;
    * the reach: how far out the ends of the list were.  Lists grow outwards, so a push
      that came after the read lies beyond the reach, and is not late.
    """
    reads, key = keyspace.list_reads, sequence.key
    if reads is None or not count:
        return
    history, dots = keyspace.history(key)
    horizons = _horizons(sequence, history)
    reach, total = outermost(sequence.edges()), count
    # A replica may know of elements whose contents have not arrived yet.  The read has
    # left them out, so they are late, too.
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
    """
    Return the elements that a trim of ``count`` elements must keep; record the trim.

    The record lasts until as many elements were trimmed as read.  After that nothing is
    spared, or a list that is trimmed but never read again would keep them for ever.

    :param reads: None on a node without peers, where nothing is ever merged.
    """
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
    """
    Return the element that had this index when the client read the list.

    In the example, ``LSET jobs 1 x`` after the heal changes ``B``, and not ``A``.
    """
    if reads is not None and (records := reads.find(sequence.key)):
        last, history = records[-1], sequence.draft.state.history
        if not last.is_trimmed and (late := _late(reads, sequence, history, last)):
            return sequence.without(late).at(index) or sequence.at(index)
    return sequence.at(index)


def _horizons(sequence: SequenceReader, history: History) -> Horizons:
    """Return the horizons of a read of this list; they cover popped elements, too."""
    seen = {w: stamp + 1 for w, stamp in history.seen.items() if is_process(w)}
    # To stay small, a history forgets old writers; ``history.horizon`` is then above 0.
    # Their elements still name them, so take their horizons from there.
    return (sequence.horizons() if history.horizon else {}) | history.lanes | seen


def _late(
    reads: RequestReads, sequence: SequenceReader, history: History, record: ListRead
) -> Ranges:
    """Return the elements that have arrived late for the last read of ``record``."""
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
    """
    Return whether this replica lacks changes that a read has seen.

    That can happen if the read ran at the old primary, and the trim runs at the new
    one.
    """
    is_own = record.dots is None and record.replica == reads.me
    # Check the dots (the ids of the writes that the read has seen) first, because a
    # list that was deleted and compacted has lost its history.
    if is_own or reads.has_received(record.dots):
        return False
    return not all(
        history.has_seen(make_tag(first - 1, name))
        if len(name) == _WRITER_BYTES
        else first <= history.unseen(name)
        for name, first in record.latest.items()
    )
