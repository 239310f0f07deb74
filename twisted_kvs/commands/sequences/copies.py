"""
Converts a list or stream to and from one value that holds all its elements, as RENAME,
COPY and MOVE pass it to another key.
"""

from __future__ import annotations

from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import Content, Items, ValueKind
from twisted_kvs.core.crdt.positions import INLINE, LAST_ID

from .sequence import SequenceDraft, SequenceView

_COPY_US = 1.5


def copy_out(sequence: SequenceView) -> Items:
    """
    Return all elements of a list or stream as the items of one self-contained value, to
    copy them to another key.
    """
    sequence.charge(_COPY_US * len(sequence))
    items = {INLINE + one.position: one.content for one in sequence.walk()}
    if LAST_ID in sequence.items:
        items[LAST_ID] = sequence.items[LAST_ID]
    return items


def copy_in(sequence: SequenceDraft, content: Content) -> None:
    """
    Fill an empty list or stream with the elements of a self-contained copy, as
    ``copy_out`` makes one for RENAME, COPY and MOVE.  An import also appends the
    further pages of a long list or stream this way.
    """
    items = content.items
    names = sorted([name for name in items if name[:1] == INLINE])
    if content.kind is ValueKind.LIST:
        sequence.push([items[name] for name in names], left=False)
    else:
        sequence.draft.put({LAST_ID: items[LAST_ID]})
        sequence.extend([(name[1:-TAG_BYTES], items[name]) for name in names])
