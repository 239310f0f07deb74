"""
Decides when a node's disk may be an old copy, and writes the deletes that such a node
has missed again.  ``core/replica/operations/origins.py`` has the case.

``BatchWriter`` and ``LongBatches`` call ``before_changing``, and the receivers of
pushes and deltas call ``before_merging``.

Rule: R10, floor and full join.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import all_actors, covers
from twisted_kvs.core.keys.rows import is_origin
from twisted_kvs.core.pages.paths import is_page
from twisted_kvs.core.replica.operations.origins import forgotten_deletes, note
from twisted_kvs.core.replica.records.writers import Writer, Writers
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Outline, Version
from twisted_kvs.runtime.environment import NEVER, Runtime
from twisted_kvs.storage.committer import Committer

from .replica_set import ReplicaSet


@define(eq=False, repr=False, slots=False)
class OldDisks:
    """Writes the origins of this node's changes, and acts on those of its peers."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _committer: Committer

    def __attrs_post_init__(self) -> None:
        self._found = self._replica.durable.vv
        self._has_caught_up = False
        self._writer: Writer | None = None

    @property
    def _is_in_doubt(self) -> bool:
        """
        Whether this node's disk may be an old copy: it has not caught up with each
        other replica since its start, dead or alive.  One is not enough, since its disk
        may be old, too.
        """
        if not self._has_caught_up:
            members, vv = self._members, self._replica.durable.vv
            others = {*members.first, *members.replicas()} - {members.me}
            self._has_caught_up = all(
                self._replica_set.of(name).stored.until(vv) != NEVER for name in others
            )
        return not self._has_caught_up

    def _was_found(self, version: Outline) -> bool:
        """Whether a version was in the store at the start, or in the journal."""
        return covers(self._found, version.dot) or (
            version.origin == self._members.me
            and version.actor not in all_actors(self._replica.actor)
        )

    def before_changing(
        self,
        writes: Iterable[tuple[str, bytes | None, int]],
        edited: Container[str],
        renewed: Container[str],
    ) -> None:
        """
        Write the origins for a batch, if the disk may be old.  The parameters are those
        of ``Replica.put_together``.
        """
        if self._has_caught_up or not self._is_in_doubt:
            return
        keys = [k for k, _, _ in writes if k in edited or k in renewed or is_page(k)]
        self._committer.expect(note(self._replica, keys, self._was_found))

    def before_merging(self, versions: list[Version]) -> None:
        """Write the tombstones that the origins among a peer's versions call for."""
        replica, evicts = self._replica, self._runtime.settings.evicts
        for version in versions:
            if not is_origin(version.key) or covers(replica.applied_vv, version.dot):
                continue
            if not replica.holds_all:
                return
            for write, ts in list(forgotten_deletes(replica, version, evicts=evicts)):
                writer = self._unrelated_writer()
                tombstone = writer.mint(write, ts=ts, past=writer.upto)
                replica.add_concurrent(tombstone)
                self._committer.expect([tombstone])

    def _unrelated_writer(self) -> Writer:
        """Return an actor that comes after no other, so that it replaces nothing."""
        replica, writer = self._replica, self._writer
        if (
            writer is None
            # A rollback or a cut ends an actor, and a stable one may have retired.
            or replica.applied_vv.get(writer.actor) != writer.counter
            or writer.actor in replica.cuts.heard
            or covers(replica.editor.stable, (writer.actor, writer.counter))
        ):
            writer = self._writer = Writers(replica.name, self._runtime.rng).first
        return writer
