"""
Group commit: collects a replica's changes in memory into numbered commits (R6).

Invariant: commits are numbered from 1 in the order in which changes are applied.  The
number of the open commit is known before a change goes into it, so the result of the
change can name the commit that makes it durable.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted_kvs.core.versions import Version

from .pending import PendingSiblings
from .stage_changes import StagePart, ValidateStage
from .state import Commit, GraveyardChanges, Pasts, ReplicaState


class CommitCollector:
    """
    Batches a replica's changes into commits: one open commit that collects changes, and
    a queue of closed ones that wait for the storage.
    """

    def __init__(
        self,
        pending: PendingSiblings,
        close: Callable[[], tuple[ReplicaState, GraveyardChanges | None]],
    ) -> None:
        """
        Start collecting a replica's changes for the disk, in an empty commit number 1.

        :param pending: knows what a commit changes at each key.
        :param close: called when a commit is closed; returns its state record, and what
            it changes in the list of compacted deletes (the graveyard).
        """
        self._pending = pending
        self._close = close
        self.number = 1
        self._ready: list[Commit] = []
        self._clear()

    def _clear(self) -> None:
        self._touched: dict[str, None] = {}
        self._minted: list[Version] = []
        self._pasts: list[Pasts] = []
        self._stage_part: StagePart | None = None
        self._drop_stage: int | None = None
        self._fold_versions = 0
        self._changed = False

    @property
    def dirty(self) -> bool:
        return bool(
            self._touched
            or self._stage_part
            or self._drop_stage
            or self._fold_versions
            or self._changed
        )

    @property
    def staging(self) -> bool:
        return self._stage_part is not None or self._drop_stage is not None

    @property
    def filling(self) -> bool:
        return self._stage_part is not None

    def state_changed(self) -> None:
        self._changed = True

    def touch(self, key: str) -> None:
        self._touched[key] = None

    def minted(self, version: Version) -> None:
        """
        Add a new write of this node to the next disk commit; it is pushed to peers when
        that commit is durable.
        """
        self._touched[version.key] = None
        self._minted.append(version)

    def forget(self, pasts: Pasts) -> None:
        self._pasts.append(pasts)
        self._changed = True

    def stage(self, part: StagePart) -> None:
        """
        Let the next disk commit store one received part of a large anti-entropy
        transfer.  That commit must not have such a part yet (``filling``).
        """
        self._stage_part = part

    def drop_stage(self, stage: int) -> None:
        """
        Let the next disk commit delete the parts received so far of an abandoned
        anti-entropy transfer (a stage).

        That commit must not store or delete such parts already (``staging``).
        """
        self._drop_stage = stage

    def fold(self, versions: int) -> None:
        """
        Let the next disk commit do one slice of the cleanup after a large anti-entropy
        transfer: merge up to ``versions`` of the received versions, which were stored
        apart, into the ordinary ones.
        """
        self._fold_versions = versions

    def close(
        self, validate: ValidateStage | None = None, *, forget_all: bool = False
    ) -> int:
        """
        Queue the changes collected so far as one commit for the storage to write, and
        start collecting the next commit.

        :returns: the number of the closed commit.
        """
        number = self.number
        changes = self._pending.difference(self._touched, number)
        state, burials = self._close()
        self._ready.append(
            Commit(
                number=number,
                state=state,
                insert=tuple(changes.inserted),
                remove=tuple([(v.actor, v.counter) for v in changes.removed]),
                removed=tuple(changes.removed),
                forget_pasts=tuple(changes.without_past),
                forget_ranges=tuple(self._pasts),
                stage=self._stage_part,
                validate=validate,
                drop_stage=self._drop_stage,
                fold_versions=self._fold_versions,
                forget_all=forget_all,
                burials=burials,
                conflicts=changes.conflicts,
                minted=tuple(self._minted),
            )
        )
        self._clear()
        self.number += 1
        return number

    @property
    def waiting(self) -> bool:
        return bool(self._ready)

    def take(self) -> Commit | None:
        """
        Remove and return the oldest commit that is queued for the storage to write;
        None if there is none.
        """
        return self._ready.pop(0) if self._ready else None

    def each_minted(self) -> list[Version]:
        """
        Return the versions that this node has created and not yet handed to the storage
        in a commit; for the simulator's invariant checks.
        """
        closed = [version for commit in self._ready for version in commit.minted]
        return closed + self._minted

    def drop_all(self) -> int:
        """
        Discard all changes that still wait to be handed to the storage, because an
        earlier disk commit has failed.

        :returns: the last commit number that was in use; numbers are not reused.
        """
        self._ready.clear()
        self._clear()
        self.number += 1
        return self.number - 1
