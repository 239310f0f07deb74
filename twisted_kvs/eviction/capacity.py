"""
Keeps a cache writable whose disks fill up before it reaches its cap (``maxmemory``).

Three replicas have a cap of 1 GiB and the policy ``allkeys-lru``.  Their disks run out
of space while the data is far below the cap.  By the cap alone the cache would never
evict, so it would refuse all new data until an operator made room.

It is not enough for a node to evict when its own disk is full.  An eviction is
replicated, so one small disk would remove keys from the replicas that have room.  So a
node lowers its cap only while all live replicas are short of space::

    nodes 0 and 1 are short of space    the cap stays, and so do all keys
    node 2 is short of space, too       the cap drops to what fits, and keys are evicted
    one disk has room again             the configured cap holds again

The cap also stays on the smaller side of a partition, because the other side may have
room.  And it stays if the keys that the policy may evict are too small to end the
shortage: they would be lost in vain.

``Evictor.beat`` calls ``fit_cap_to_disk`` in each round of gossip, and evicts down to
``cap_bytes``.  ``Evictor.charge`` calls the two ``check_`` methods before a write.  The
module also warns of members that have another cap or policy.

The tests are ``test_a_cache_evicts`` and ``test_no_eviction_in_vain`` in
``protocol/test_full_disks.py``.  See ``docs/internals/protocol/replication.md``
for full disks.

Rules: R6, knowledge, applied and durable; R45, eviction.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import accumulate

from attrs import define
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import Overloaded, StorageFull
from twisted_kvs.core.messages.peer import Cap
from twisted_kvs.replication.compaction.backpressure import Backpressure
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .readable_size import ReadableSize
from .victims import Victims

LOWER_CAP_INTERVAL_S = 15.0
"""How long evictions get to free a full disk before more keys go: compaction and the
vacuum take some seconds."""
ESTIMATE_QUERIES = 50
"""How many queries each round of gossip may spend on adding up the bytes that eviction
could free."""
DISK_FULL = "this node's disk is full, and no other replica has room; delete keys"


@define(eq=False, repr=False, slots=False)
class Capacity:
    """Knows the cap that is in force, and what a full disk still allows."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _committer: Committer
    _storage: SqliteStorage
    _standing: OwnStanding
    _backpressure: Backpressure
    _victims: Victims
    _readable_size: ReadableSize

    def __attrs_post_init__(self) -> None:
        self._settings = self._runtime.settings
        self.has_cap = bool(self._settings.data_bytes_max)
        self.cap_bytes = self._settings.data_bytes_max or 0
        """If ``has_cap``: ``KVS_DATA_BYTES_MAX``, or less while the disks are full."""
        self._logged_caps: dict[Name, Cap] = {}
        self._lowered_at = -math.inf
        self._freeable_bytes: Iterator[int] | None = None
        """The running total of what eviction could free on a full disk."""

    def check_large_write(self, size: int) -> None:
        """
        Raise ``StorageFull`` if a write is too large for a full disk.  Its commit would
        fail, and stop all deletes for a second.
        """
        if size + self._committer.waiting_bytes > self._storage.write_bytes_max:
            raise StorageFull(DISK_FULL)

    def check_bulk_delete(self) -> None:
        """Raise ``Overloaded`` while a full replica is behind with earlier deletes."""
        if self._backpressure.outruns_full_disk():
            raise Overloaded("a replica with a full disk is still deleting; try again")

    def fit_cap_to_disk(self) -> None:
        """Lower the cap of a cache while the disks of all its replicas are full."""
        replica_set, members, now = (
            self._replica_set,
            self._members,
            self._runtime.now(),
        )
        # One full disk is not enough: what one replica evicts is gone at all replicas.
        if not (
            self._committer.is_low_on_space
            and self._settings.evicts
            and self._standing.serves
            # Keep the cap in a minority: the other side of a partition may have room.
            and 2 * len(members.replicas()) >= len(members.first)
            and all(
                replica_set.of(name).is_low_on_space
                for name in members.replicas()
                if name != members.me
            )
        ):
            self.cap_bytes, self._freeable_bytes = (
                self._settings.data_bytes_max or 0,
                None,
            )
        elif now - self._lowered_at >= LOWER_CAP_INTERVAL_S and self._can_free_enough():
            fitting = self._readable_size.durable_bytes - self._storage.missing_bytes
            self.cap_bytes, self._lowered_at = max(1, min(self.cap_bytes, fitting)), now
            self._log.warn(
                "all replicas have a full disk: this node evicts keys down to {bytes} "
                "bytes; lower KVS_DATA_BYTES_MAX, or enlarge the disks",
                bytes=self.cap_bytes,
            )

    def _can_free_enough(self) -> bool:
        """Whether eviction is known to free enough; finding out may take some calls."""
        totals = self._freeable_bytes or accumulate(self._victims.disk_bytes())
        self._freeable_bytes = totals
        missing = self._storage.missing_bytes
        for _ in range(ESTIMATE_QUERIES):
            if (freeable := next(totals, None)) is None:
                self._freeable_bytes, self._lowered_at = None, self._runtime.now()
                self._log.warn(
                    "all replicas have a full disk, and the keys that the policy may "
                    "evict take less than the missing {bytes} bytes: this node keeps "
                    "them; free some space",
                    bytes=missing,
                )
                break
            if freeable >= missing:
                self._freeable_bytes = None
                return True
        return False

    def other_caps(self) -> dict[Name, Cap]:
        """Return the members whose cap or policy differs from this node's."""
        own_cap, state_of = Cap.of(self._settings), self._replica_set.of
        return {
            peer: state_of(peer).cap or Cap()
            for peer in sorted(self._members.peers)
            if state_of(peer).release is not None and state_of(peer).cap != own_cap
        }

    def log_other_caps(self) -> None:
        """Warn of each member whose cap has begun to differ from this node's."""
        logged, self._logged_caps = self._logged_caps, self.other_caps()
        for peer, cap in self._logged_caps.items():
            if logged.get(peer) != cap:
                self._log.warn(
                    "{peer} has {theirs}, but this node has {own}: what one replica "
                    "evicts is gone at all; give all nodes the same KVS_DATA_BYTES_MAX "
                    "and KVS_EVICTION_POLICY",
                    peer=peer,
                    theirs=str(cap),
                    own=str(Cap.of(self._settings) or Cap()),
                )
