"""
Evicts keys in such a way that no newer write on another node is lost.

All replicas have ``key = first``, and node 2 is cut off.  Suppose that an eviction were
an ordinary ``DEL``::

    node 2    SET key second
    node 0    is full, and later evicts "first" with a DEL
    the partition heals
    GET key   nil: the DEL has the later timestamp, and wins against "second"

Node 0 only wanted the space of ``first``.  But it cannot just drop its own copy either.
Gossip compares version vectors, not data, so the replicas would differ for good.

So an eviction is a replicated write, but a weak one: it replaces the versions that this
node has, and loses against a newer concurrent write.  ``GET key`` returns ``second``.
``core/replica/operations/eviction.py`` makes such writes.  This module decides whether
the node may make them now, and spares a key that was written after it was chosen.
``Evictor`` and ``OutdatedWrites`` call ``evict`` with the keys that they have chosen.

A client's own ``DEL`` of an evicted key must still win against the other side, although
it finds no value here.  So ``Deletes`` asks ``may_have_evicted``, and writes a
tombstone if the answer is yes.

The tests are ``test_concurrent_write_wins`` and ``test_delete_after_eviction`` in
``tests/eviction/test_replicas.py``.  All cases:
``docs/internals/protocol/eviction.md``.

Rules: R45, eviction; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import EMPTY, leq
from twisted_kvs.core.queries.linked_keys import LinkedKeys
from twisted_kvs.core.replica.operations.eviction import (
    evict,
    has_deferred_delete,
    is_evicting,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Antichain, Version, visible
from twisted_kvs.replication.compaction.backpressure import Backpressure
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer

from .read_sharing import ReadSharing
from .victims import Victims


@define(eq=False, repr=False, slots=False)
class Evictions:
    """Writes the evictions of this node, and knows when it must not evict."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _committer: Committer
    _standing: OwnStanding
    _compactor: Compactor
    _backpressure: Backpressure
    _linked_keys: LinkedKeys
    _victims: Victims
    _read_sharing: ReadSharing

    def __attrs_post_init__(self) -> None:
        self._settings = self._runtime.settings
        self.count = 0
        """How many keys this node has evicted since its start."""
        self._is_stopped = False
        self._may_have_forgotten = self._settings.evicts and bool(
            self._replica.applied.floor
        )
        """
        Whether compaction may have dropped evictions that an absent member has not
        seen.  Any missing key may then be an evicted one.  A new process assumes so
        until each member has reported all writes below the floor, the vector up to
        which this node has dropped history.
        """

    def evict(self, keys: Mapping[str, float]) -> list[Version]:
        """
        Evict keys now, as far as the policy allows; return the new versions.

        :param keys: each with a timestamp; a key stays if its value is newer.
        """
        if not (keys and self.can_evict):
            return []
        replica, committer = self._replica, self._committer
        self._linked_keys.refresh(replica.antichains)
        shown = [
            version
            for key, ts in keys.items()
            if (version := visible(replica.antichains.applied(key)))
            if version.ts <= ts and self._victims.may_take(version)
        ]
        stable = self._compactor.stable if replica.holds_all else EMPTY
        evictions = evict(replica, shown, stable)
        committer.expect(evictions)
        self.count += len(evictions)
        return evictions

    @property
    def can_evict(self) -> bool:
        """Whether this node can write, and knows the size of its data."""
        committer = self._committer
        # Do not evict while a large delta is being merged: the size still includes the
        # versions that it replaces.
        is_merging = committer.result.unfolded or self._replica.antichains.validating
        return not (
            is_merging
            or committer.is_failing
            or self._members.removed
            or self._is_stopped
        )

    @property
    def may_choose(self) -> bool:
        """Whether this node may choose victims: its copies and reads are up to date."""
        must_wait = (
            self._standing.reaches_newer_data or self._read_sharing.awaits_reads()
        )
        if self._committer.is_low_on_space:
            must_wait = must_wait or self._backpressure.outruns_full_disk()
        return self.can_evict and not must_wait

    def may_have_evicted(self, siblings: Antichain) -> bool:
        """
        Whether a key has no value here only because it may have been evicted.  Another
        node may then still show it.

        :param siblings: the key's stored versions; empty if nothing is stored.
        """
        # An expired value whose bytes were freed early counts as evicted, too.
        evictions = [version.evicted or is_evicting(version) for version in siblings]
        evictions += [has_deferred_delete(version.value) for version in siblings]
        return any(evictions) if siblings else self._may_have_forgotten

    def follow_compaction(self) -> None:
        """Note whether compaction may have dropped evictions that a member lacks."""
        floor, stable = self._replica.applied.floor, self._compactor.stable
        # In a healthy cluster, too, a peer's floor may arrive before the reports.
        is_in_doubt = (
            self._may_have_forgotten or not stable or self._compactor.blocked_by()
        )
        self._may_have_forgotten = bool(
            self._settings.evicts and is_in_doubt and not leq(floor, stable)
        )

    def stop(self) -> None:
        self._is_stopped = True
