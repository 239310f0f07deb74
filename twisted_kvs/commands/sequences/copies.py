"""
Lists and streams as whole values without rows, as RENAME, COPY and MOVE pass them.
"""

from __future__ import annotations

from twisted_kvs.core.crdt.cells import TAG_BYTES
from twisted_kvs.core.crdt.contents import Content, Items, ValueKind
from twisted_kvs.core.crdt.positions import INLINE, LAST_ID

from .sequence import SequenceDraft, SequenceView

_COPY_US = 1.5


def copy_out(sequence: SequenceView) -> Items:
    """Return the items of a value that holds all elements itself."""
    sequence.charge(_COPY_US * len(sequence))
    elements = sequence.collect(sequence.walk())
    items = {INLINE + one.position: one.content for one in elements}
    if LAST_ID in sequence.items:
        items[LAST_ID] = sequence.items[LAST_ID]
    return items


def copy_in(sequence: SequenceDraft, content: Content) -> None:
    """Append what ``copy_out`` has returned, or an excerpt of an import."""
    items = content.items
    names = sorted([name for name in items if name[:1] == INLINE])
    if content.kind is ValueKind.LIST:
        sequence.push([items[name] for name in names], left=False)
    else:
        sequence.draft.put({LAST_ID: items[LAST_ID]})
        sequence.extend([(name[1:-TAG_BYTES], items[name]) for name in names])
