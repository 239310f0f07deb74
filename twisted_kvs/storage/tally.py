"""
The checksum of a store, its number of versions, and the progress of incoming deltas.

Both stores keep these counts in a ``Tally``.  An incoming delta is collected in a
*stage*, becomes visible when that is *valid*, and is then *folded* into the ordinary
versions; ``api.py`` explains this, and the *fences* of full joins.

Invariant: after every commit ``live_hash`` is the XOR of ``version_hash`` over all
visible versions (R17), and the counts match the stored versions.  A version is visible
if it is in no stage (stage 0) or in a valid one.  Versions that a fence dooms count
until they are removed, although reads no longer show them.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from twisted_kvs.core.causality import Dot, covers
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.usage import NO_USAGE, Usage
from twisted_kvs.core.replica.state import CommitResult


@dataclass(frozen=True, slots=True)
class Filling:
    """
    The counts of the versions received so far in a large anti-entropy transfer.

    They stay out of the store's own counts and checksum until the transfer is complete.
    """

    rows: int = 0
    usage: Usage = NO_USAGE
    hash: int = 0
    """XOR of the hashes of the versions received so far in a large anti-entropy
    transfer; it goes into the store's checksum when the transfer is complete."""
    incomplete: bool = False
    """Whether another anti-entropy transfer has taken over some of the versions
    received in this one.  This one then has gaps, and must never become visible."""


@dataclass(frozen=True, slots=True)
class ActiveFence:
    """
    The unfinished cleanup after a full join, a resync with all of a peer's versions.

    The store removes, in slices, the local versions that the sender has overwritten or
    deleted.  ``fence`` says which these are; reads skip them meanwhile.
    """

    fence: Fence
    searched: int = -1
    """How far the scan has come that removes, after a full resynchronisation from a
    peer, the local versions that the peer no longer has: a cursor, -1 at the start."""


@dataclass(slots=True)
class Tally:
    """
    A store's checksum and version counts, also for each incoming delta.

    The store changes a copy during a commit, so that a failed commit has no effect.
    """

    serial: int = 0
    """Number of commits since the store was made."""
    live_hash: int = 0
    visible: int = 0
    usage: Usage = NO_USAGE
    """The bytes of data and of tombstones in the store, without partly received
    deltas."""
    valid: dict[int, int] = field(default_factory=dict)
    """For each completely received delta (valid stage), the oldest first: how many of
    its versions are not merged into the ordinary ones yet."""
    active_fences: dict[int, ActiveFence] = field(default_factory=dict)
    """For each full resynchronisation from a peer, by transfer number (stage): the
    unfinished removal of local versions that the peer no longer has.  Until that ends,
    the transfer also stays in ``valid``, even if all its versions are merged."""
    filling: dict[int, Filling] = field(default_factory=dict)

    @property
    def result(self) -> CommitResult:
        unfolded = sum(self.valid.values()) + len(self.active_fences)
        return CommitResult(self.live_hash, unfolded)

    @property
    def rows(self) -> int:
        """The number of all stored versions, also those of partly received deltas."""
        return self.visible + sum(filling.rows for filling in self.filling.values())

    @property
    def staged_bytes(self) -> int:
        """The size of the versions of partly received deltas."""
        return sum([x.usage.data + x.usage.tombstones for x in self.filling.values()])

    def copy(self) -> Tally:
        return Tally(
            serial=self.serial,
            live_hash=self.live_hash,
            visible=self.visible,
            usage=self.usage,
            valid=dict(self.valid),
            active_fences=dict(self.active_fences),
            filling=dict(self.filling),
        )

    def shows(self, stage: int) -> bool:
        """
        Whether reads see the versions stored under the transfer number ``stage``.

        They see ordinary versions (0) and those of complete anti-entropy transfers,
        except for versions that a full resynchronisation found deleted.
        """
        return not stage or stage in self.valid

    def dooms(self, dot: Dot) -> bool:
        return any(s.fence.dooms(dot) for s in self.active_fences.values())

    def claims(self, dot: Dot) -> bool:
        """
        Whether the write ``dot`` falls under the unfinished cleanup after a full
        resynchronisation, because the sender had seen it.

        The stores assert that they insert no such version, which the cleanup could
        remove.
        """
        return any(covers(s.fence.claim, dot) for s in self.active_fences.values())

    def count_added(
        self, stage: int, *, rows: int, joined_hash: int, usage: Usage
    ) -> None:
        """
        Update the store's counts and checksum for added versions: ordinary ones
        (``stage`` 0), or those of an anti-entropy transfer that is still arriving.

        :param rows: how many.
        :param joined_hash: the XOR of their hashes, 64 bits.
        """
        if not stage:
            self.visible += rows
            self.usage += usage
            self.live_hash ^= joined_hash
        else:
            assert stage not in self.valid, "a valid stage takes no more parts"
            self._fill(stage, rows, joined_hash, usage)

    def count_removed(self, stage: int, version_hash: int, usage: Usage) -> None:
        """
        Take a removed version out of the store's checksum and counts, or out of those
        of the anti-entropy transfer (``stage``) that is still arriving with it.  If
        that transfer was abandoned, its counts are gone already.
        """
        if self.shows(stage):
            self.usage += -usage
            self.visible -= 1
            self.live_hash ^= version_hash
            if stage:
                self.count_folded(stage, 1)
        elif stage in self.filling:
            self._fill(stage, -1, version_hash, -usage)

    def mark_incomplete(self, stage: int) -> None:
        """
        Record that another transfer has taken over versions of a partly received delta,
        which therefore must never become visible.
        """
        if stage in self.filling:
            self.filling[stage] = replace(self.filling[stage], incomplete=True)

    def count_folded(self, stage: int, rows: int) -> None:
        """
        Record progress in merging a received delta into the store: ``rows`` of its
        versions have become ordinary ones, or were removed.
        """
        self.valid[stage] -= rows
        assert self.valid[stage] >= 0
        self._end(stage)

    def count_searched(self, stage: int, upto: int | None) -> None:
        """
        Record how far the store has come in removing the versions that a full
        resynchronisation found deleted, so that the next slice continues there.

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
        Count a completely received delta as visible: its stage becomes *valid*.

        The caller first removes the staged versions that the replica already has.

        :param fence: the sender's list of live versions, if the delta is a full join;
            active until the obsolete local versions are removed.
        :raises RuntimeError: if another stage took versions of this one.
        """
        now = self.filling.pop(stage, Filling())
        if now.incomplete:
            raise RuntimeError(f"stage {stage} lost versions to a later one")
        self.visible += now.rows
        self.usage += now.usage
        self.live_hash ^= now.hash
        if now.rows or fence is not None:
            self.valid[stage] = now.rows
        if fence is not None:
            self.active_fences[stage] = ActiveFence(fence)

    def drop(self, stage: int) -> None:
        """Forget the counts of a partly received delta that is abandoned."""
        assert stage not in self.valid, "a valid stage is folded, not dropped"
        self.filling.pop(stage, None)

    def _end(self, stage: int) -> None:
        if not self.valid[stage] and stage not in self.active_fences:
            del self.valid[stage]

    def _fill(self, stage: int, rows: int, joined_hash: int, usage: Usage) -> None:
        now = self.filling.get(stage, Filling())
        self.filling[stage] = replace(
            now,
            rows=now.rows + rows,
            hash=now.hash ^ joined_hash,
            usage=now.usage + usage,
        )

    def forget_all(self) -> None:
        self.live_hash = self.visible = 0
        self.usage = NO_USAGE
        self.valid.clear()
        self.active_fences.clear()
        self.filling.clear()
