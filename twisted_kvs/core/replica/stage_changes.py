"""
What a commit does with a delta in parts: store a part, or make all visible (R7).
"""

from __future__ import annotations

from dataclasses import dataclass, field

from twisted_kvs.core.gc.fence import Fence, LiveDots
from twisted_kvs.core.versions import Version
from twisted_kvs.core.wire import WireVector


@dataclass(frozen=True, slots=True)
class StagePart:
    """
    Versions of a delta in parts.  Stored, but invisible until their stage is valid.
    """

    stage: int
    """Number of the stage, above 0 and below 2**49.  Counts from a random start, so
    that a restarted process does not reuse the number of an old stage."""
    versions: tuple[Version, ...]
    live: LiveDots = field(default_factory=dict)
    """Of a full join: more dots of its list, stored with the stage (R10)."""
    relists: bool = False
    """Whether the list begins anew: what was stored of it is removed."""


@dataclass(frozen=True, slots=True)
class ValidateStage:
    """Makes a whole stage visible, in the transaction that moves VV (R7)."""

    stage: int
    covered: WireVector
    """VV before that.  Staged versions that it covers are dropped: they were applied or
    overwritten while the delta was on its way."""
    fence: Fence | None = None
    """Of a full join: the versions that it dooms become invisible now, and are removed
    as the stage is folded (R10).  Its dots were stored with the parts of the stage."""
