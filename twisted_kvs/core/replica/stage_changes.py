"""
What a commit does with a multi-part anti-entropy delta: store one part invisibly, or
make all parts visible.  The stored parts of one delta are a *stage* (R7).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from twisted_kvs.core.gc.fence import Fence, LiveDots
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import WireVector


@dataclass(frozen=True, slots=True)
class StagePart:
    """
    One part of an anti-entropy delta that is too large for one message, for a commit to
    store.  Its versions stay invisible until all parts have arrived.
    """

    stage: int
    """The number under which the store keeps all parts of this anti-entropy delta until
    it is complete; above 0 and below 2**49.  Counts from a random start, so that a
    restarted process does not reuse the number of an old delta."""
    versions: tuple[Version, ...]
    live: LiveDots = field(default_factory=dict)
    """In a full resynchronisation: more ids (dots) of versions that the sender still
    has.  They are stored so that the receiver can remove the unlisted ones, also after
    a restart (R10)."""
    relists: bool = False
    """Whether the sender of a resumed full resynchronisation starts its list of the
    versions to keep anew, so that the list stored so far is deleted."""


@dataclass(frozen=True, slots=True)
class ValidateStage:
    """
    Tells the store to make an anti-entropy delta visible whose parts have all arrived,
    in the transaction that advances the version vector (R7).
    """

    stage: int
    covered: WireVector
    """The node's version vector before it applies this multi-part anti-entropy delta.
    Received versions that it covers are dropped: they were applied or overwritten while
    the delta was in transit."""
    fence: Fence | None = None
    """In a full resynchronisation of a node that has missed compacted deletes: tells
    which local versions the sender has deleted or overwritten.  These become invisible
    now, and are removed while the delta is merged into the store.  The ids of the
    versions to keep were stored with the delta's parts (R10)."""
