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

A client's own ``DEL`` of an evicted key still wins against the other side, although it
finds no value here (``requests/write/deletes.py``).

The tests are ``test_concurrent_write_wins`` and ``test_delete_after_eviction`` in
``eviction/test_replicas.py``.  All cases:
``docs/internals/protocol/eviction.md``.

Rules: R45, eviction; R46, absent members.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import EMPTY
from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.queries.owner_records import follow_records
from twisted_kvs.core.replica.operations.eviction import (
    evict,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version, visible
from twisted_kvs.replication.compaction.backpressure import Backpressure
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.storage.committer import Committer

from .read_sharing import ReadSharing
from .victims import Victims


@define(eq=False, repr=False, slots=False)
class Evictions:
    """Writes the evictions of this node, and knows when it must not evict."""

    _members: Members
    _replica: Replica
    _committer: Committer
    _standing: OwnStanding
    _compactor: Compactor
    _backpressure: Backpressure
    _key_rules: KeyRules
    _victims: Victims
    _read_sharing: ReadSharing

    def __attrs_post_init__(self) -> None:
        self.count = 0
        """How many keys this node has evicted since its start."""
        self._is_stopped = False

    def evict(self, keys: Mapping[str, float]) -> list[Version]:
        """
        Evict keys now, as far as the policy allows; return the new versions.

        :param keys: each with a timestamp; a key stays if its value is newer.
        """
        if not (keys and self.can_evict):
            return []
        replica, committer = self._replica, self._committer
        follow_records(self._key_rules, antichains := replica.antichains)
        shown = [
            version
            for key, ts in keys.items()
            if (
                version := visible(antichains.applied(key), load=antichains.values.load)
            )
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

    def stop(self) -> None:
        self._is_stopped = True
