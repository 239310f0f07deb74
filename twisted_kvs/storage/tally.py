"""
The checksum of a store, the number of its versions and the progress of its stages.

Both stores count with it; see ``api.py`` for stages, folding and fences.

Invariant: after every commit ``live_hash`` is the XOR of ``version_hash`` over all
visible versions (R17), and the counts match the stored versions.  A version is visible
if it is in no stage (stage 0) or in a valid one.  Versions that a fence dooms count
until they are removed, although reads no longer show them.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from twisted_kvs.core.causality import Dot, covers
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.replica.state import CommitResult


@dataclass(frozen=True, slots=True)
class Filling:
    """A stage that still receives parts."""

    rows: int = 0
    hash: int = 0
    """XOR over its versions; goes into ``live_hash`` when the stage becomes valid."""
    incomplete: bool = False
    """Whether another stage took versions of it; then it must not become valid."""


@dataclass(frozen=True, slots=True)
class ActiveFence:
    """The fence of a valid stage, while there may be versions that it dooms."""

    fence: Fence
    searched: int = -1
    """Doomed versions up to this position in the store's order of dots are removed."""


@dataclass(slots=True)
class Tally:
    """
    The counts of one store.

    The store changes a copy during a commit, so that a failed commit has no effect.
    """

    serial: int = 0
    """Number of commits since the store was made."""
    live_hash: int = 0
    visible: int = 0
    valid: dict[int, int] = field(default_factory=dict)
    """By valid stage: versions still to be folded.  The oldest stage comes first."""
    active_fences: dict[int, ActiveFence] = field(default_factory=dict)
    """By stage; it stays in ``valid``, too, even if no version is left to fold."""
    filling: dict[int, Filling] = field(default_factory=dict)

    @property
    def result(self) -> CommitResult:
        unfolded = sum(self.valid.values()) + len(self.active_fences)
        return CommitResult(self.live_hash, unfolded)

    @property
    def rows(self) -> int:
        """The number of all versions, also in stages that are not valid."""
        return self.visible + sum(filling.rows for filling in self.filling.values())

    def copy(self) -> Tally:
        return Tally(
            serial=self.serial,
            live_hash=self.live_hash,
            visible=self.visible,
            valid=dict(self.valid),
            active_fences=dict(self.active_fences),
            filling=dict(self.filling),
        )

    def shows(self, stage: int) -> bool:
        """Whether the versions of a stage are visible, unless a fence dooms them."""
        return not stage or stage in self.valid

    def dooms(self, dot: Dot) -> bool:
        return any(s.fence.dooms(dot) for s in self.active_fences.values())

    def claims(self, dot: Dot) -> bool:
        """Whether a version is below the claim of an active fence, doomed or not."""
        return any(covers(s.fence.claim, dot) for s in self.active_fences.values())

    def count_added(self, stage: int, *, rows: int, joined_hash: int) -> None:
        """
        Count versions that were added to stage 0 or to a stage that is being filled.

        :param rows: how many.
        :param joined_hash: the XOR of their hashes, 64 bits.
        """
        if not stage:
            self.visible += rows
            self.live_hash ^= joined_hash
        else:
            assert stage not in self.valid, "a valid stage takes no more parts"
            self._fill(stage, rows, joined_hash)

    def count_removed(self, stage: int, version_hash: int) -> None:
        """Count a version that was removed; ignore it if its stage was dropped."""
        if self.shows(stage):
            self.visible -= 1
            self.live_hash ^= version_hash
            if stage:
                self.count_folded(stage, 1)
        elif stage in self.filling:
            self._fill(stage, -1, version_hash)

    def mark_incomplete(self, stage: int) -> None:
        """Note that another stage took versions of this one."""
        if stage in self.filling:
            self.filling[stage] = replace(self.filling[stage], incomplete=True)

    def count_folded(self, stage: int, rows: int) -> None:
        """Count versions of a valid stage that became ordinary ones or were removed."""
        self.valid[stage] -= rows
        assert self.valid[stage] >= 0
        self._end(stage)

    def count_searched(self, stage: int, upto: int | None) -> None:
        """
        Note how far the versions that a stage's fence dooms are removed.

        :param upto: a position in the store's order of dots; None: all are removed.
        """
        if upto is None:
            del self.active_fences[stage]
            self._end(stage)
        else:
            self.active_fences[stage] = replace(
                self.active_fences[stage], searched=upto
            )

    def validate(self, stage: int, fence: Fence | None = None) -> None:
        """
        Make a stage valid.  Remove versions that the replica has already before.

        :param fence: of a full join; active until all that it dooms is removed.
        :raises RuntimeError: if another stage took versions of this one.
        """
        now = self.filling.pop(stage, Filling())
        if now.incomplete:
            raise RuntimeError(f"stage {stage} lost versions to a later one")
        self.visible += now.rows
        self.live_hash ^= now.hash
        if now.rows or fence is not None:
            self.valid[stage] = now.rows
        if fence is not None:
            self.active_fences[stage] = ActiveFence(fence)

    def drop(self, stage: int) -> None:
        """Forget a stage that is being filled."""
        assert stage not in self.valid, "a valid stage is folded, not dropped"
        self.filling.pop(stage, None)

    def _end(self, stage: int) -> None:
        if not self.valid[stage] and stage not in self.active_fences:
            del self.valid[stage]

    def _fill(self, stage: int, rows: int, joined_hash: int) -> None:
        now = self.filling.get(stage, Filling())
        self.filling[stage] = replace(
            now, rows=now.rows + rows, hash=now.hash ^ joined_hash
        )

    def forget_all(self) -> None:
        self.live_hash = self.visible = 0
        self.valid.clear()
        self.active_fences.clear()
        self.filling.clear()
