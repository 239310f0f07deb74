"""
The checksum of a store, its number of versions, and the progress of its stages.

Replicas with the same writes compare their checksums, to notice that their data has
diverged.  ``api.py`` explains stages and the ``Fence`` of a full join.

Invariant: after every commit ``live_hash`` is the XOR of ``version_hash`` over all
visible versions, and the counts match the stored versions.  A version is visible
if it is in no stage (stage 0) or in one that a commit has validated.  Versions that a
fence excludes count until they are removed, although reads no longer show them.

Rule: R17, self-check.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Concatenate, ParamSpec

from msgspec import Struct, field, structs

from twisted_kvs.core.causality import Dot, covers
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.key_counts import Shown, recounted
from twisted_kvs.core.gc.usage import NO_USAGE, Usage
from twisted_kvs.core.replica.state import CommitResult

from .api import LiveTotals
from .faults import is_of_the_machine

P = ParamSpec("P")


@dataclass(frozen=True, slots=True)
class Filling:
    """The counts of a stage that is being filled, kept apart until it is visible."""

    versions: int = 0
    usage: Usage = NO_USAGE
    hash: int = 0
    """XOR of the versions' hashes; it joins the checksum when the stage is visible."""
    incomplete: bool = False
    """Whether another stage has taken versions of this one, which then has gaps and
    must never become visible."""


@dataclass(frozen=True, slots=True)
class ActiveFence:
    """The ``Fence`` of a full join, while the store removes what it excludes."""

    fence: Fence
    searched: int = -1
    """How far the scan for excluded versions has come: a cursor, -1 at the start."""


class Tally(Struct):
    """
    A store's checksum and version counts, also for each stage.

    The store changes a copy during a commit, so that a failed commit has no effect.
    """

    serial: int = 0
    """Number of commits since the store was made."""
    live_hash: int = 0
    visible: int = 0
    usage: Usage = NO_USAGE
    """The size of the visible versions."""
    readable: LiveTotals = field(default_factory=LiveTotals)
    """The size and number of the keys; the store updates them by ``recount``."""
    count_fault: str = ""
    """See ``SqliteStorage.count_fault``."""
    valid: dict[int, int] = field(default_factory=dict)
    """For each visible stage, the oldest first: how many versions are left to fold."""
    active_fences: dict[int, ActiveFence] = field(default_factory=dict)
    """
    The fences of unfinished full joins, by stage.  Such a stage stays in ``valid``,
    even if all its versions are folded.
    """
    filling: dict[int, Filling] = field(default_factory=dict)

    @property
    def result(self) -> CommitResult:
        unfolded = sum(self.valid.values()) + len(self.active_fences)
        return CommitResult(self.live_hash, unfolded)

    @property
    def versions(self) -> int:
        """The number of all stored versions, also the invisible ones."""
        return self.visible + sum(filling.versions for filling in self.filling.values())

    def copy(self) -> Tally:
        return structs.replace(
            self,
            valid=dict(self.valid),
            active_fences=dict(self.active_fences),
            filling=dict(self.filling),
        )

    def recount(
        self,
        count: Callable[Concatenate[LiveTotals, P], LiveTotals],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> None:
        """
        Replace ``readable`` by the result of ``count``; after a bug, stop counting.

        A bug in ``count`` does not fail the commit.  If it did, the key that triggers
        the bug would stop every replica, again after each start.
        """
        if self.count_fault:
            return
        try:
            self.readable = count(self.readable, *args, **kwargs)
        except Exception as error:
            if is_of_the_machine(error):
                raise
            self.count_fault = f"{type(error).__name__}: {error}"

    @contextmanager
    def recounting(self, measure: Callable[[], list[Shown]]) -> Iterator[None]:
        """Update the counts of keys for a change of what ``measure`` returns."""

        def count(before: LiveTotals, *, adds: bool) -> LiveTotals:
            gone, come = ([], measure()) if adds else (measure(), [])
            return before._replace(keys=recounted(before.keys, gone, come))

        self.recount(count, adds=False)
        yield
        self.recount(count, adds=True)

    def shows(self, stage: int) -> bool:
        """
        Whether reads see the versions of a stage, except those that a fence excludes.
        """
        return not stage or stage in self.valid

    def excludes(self, dot: Dot) -> bool:
        """Whether an unfinished full join removes the version with this dot."""
        return any(s.fence.excludes(dot) for s in self.active_fences.values())

    def claims(self, dot: Dot) -> bool:
        """
        Whether the sender of an active fence had seen this dot.

        The store asserts that it inserts no such version, which the fence could
        exclude.
        """
        return any(covers(s.fence.claim, dot) for s in self.active_fences.values())

    def count_added(
        self, stage: int, *, versions: int, joined_hash: int, usage: Usage
    ) -> None:
        """
        Count added versions: ordinary ones (stage 0), or those of a stage that fills.

        :param joined_hash: the XOR of their hashes, 64 bits.
        """
        if not stage:
            self.visible += versions
            self.usage += usage
            self.live_hash ^= joined_hash
        else:
            assert stage not in self.valid, "a valid stage takes no more parts"
            self._fill(stage, versions, joined_hash, usage)

    def count_removed(self, stage: int, version_hash: int, usage: Usage) -> None:
        """Take a version out of checksum and counts, unless its stage was dropped."""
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
        Record that a stage has lost versions to another, and so must stay invisible.
        """
        if stage in self.filling:
            self.filling[stage] = replace(self.filling[stage], incomplete=True)

    def count_folded(self, stage: int, versions: int) -> None:
        """
        Count versions of a visible stage that became ordinary ones or were removed.
        """
        self.valid[stage] -= versions
        assert self.valid[stage] >= 0
        self._end_if_folded(stage)

    def count_searched(self, stage: int, upto: int | None) -> None:
        """
        Record how far the scan for the versions that a fence excludes has come.

        :param upto: the last dot that was examined; None: all are removed.
        """
        if upto is None:
            del self.active_fences[stage]
            self._end_if_folded(stage)
        else:
            self.active_fences[stage] = replace(
                self.active_fences[stage], searched=upto
            )

    def validate(self, stage: int, fence: Fence | None = None) -> None:
        """
        Make the versions of a stage visible, and count them.

        The caller first removes the staged versions that the replica already has.

        :param fence: of a full join; active until the excluded versions are removed.
        :raises RuntimeError: if another stage took versions of this one.
        """
        counts = self.filling.pop(stage, Filling())
        if counts.incomplete:
            raise RuntimeError(f"stage {stage} lost versions to a later one")
        self.visible += counts.versions
        self.usage += counts.usage
        self.live_hash ^= counts.hash
        if counts.versions or fence is not None:
            self.valid[stage] = counts.versions
        if fence is not None:
            self.active_fences[stage] = ActiveFence(fence)

    def drop(self, stage: int) -> None:
        """Forget the counts of a stage that is abandoned before it is visible."""
        assert stage not in self.valid, "a valid stage is folded, not dropped"
        self.filling.pop(stage, None)

    def _end_if_folded(self, stage: int) -> None:
        if not self.valid[stage] and stage not in self.active_fences:
            del self.valid[stage]

    def _fill(self, stage: int, versions: int, joined_hash: int, usage: Usage) -> None:
        counts = self.filling.get(stage, Filling())
        self.filling[stage] = replace(
            counts,
            versions=counts.versions + versions,
            hash=counts.hash ^ joined_hash,
            usage=counts.usage + usage,
        )

    def forget_all(self) -> None:
        self.live_hash = self.visible = 0
        self.usage, self.readable = NO_USAGE, LiveTotals()
        self.valid.clear()
        self.active_fences.clear()
        self.filling.clear()
