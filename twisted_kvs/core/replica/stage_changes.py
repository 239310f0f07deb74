"""
What a commit does with a multi-part anti-entropy delta: store one part invisibly, or
make all parts visible.  The stored parts of one delta are a stage; see ``staging.py``.

A full join is a delta that also lists the dots (ids) of all versions that are live at
the sender, so that the receiver can remove the others.

Rules: R7, a pull is one atomic delta; R10, floor and full join.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.gc.fence import Fence, LiveDots
from twisted_kvs.core.versions import Version


@dataclass(frozen=True, slots=True)
class StagePart:
    """One part of a stage, to be stored; invisible until all parts have arrived."""

    stage: int
    """The number of the stage, above 0 and below 2**49.  Counts from a random start, so
    that a restarted process does not reuse the number of an old stage."""
    versions: tuple[Version, ...]
    live: LiveDots = field(default_factory=dict)
    """In a full join: more dots that are live at the sender.  They are stored so that
    the receiver can remove the others, also after a restart."""
    relists: bool = False
    """Whether the stored live dots are deleted: a resumed full join lists them anew."""


@dataclass(frozen=True, slots=True)
class RevealStage:
    """Makes a complete stage visible, in the transaction that advances VV."""

    stage: int
    covered: WireVector
    """VV before this delta.  Staged versions that it covers are dropped: they were
    applied or overwritten while the delta was in transit."""
    fence: Fence | None = None
    """For a full join: decides which local versions to remove.  They become invisible
    now, and are removed while the stage is merged into the ordinary versions.
    The live dots were stored with the parts."""
