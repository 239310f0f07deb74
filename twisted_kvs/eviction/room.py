"""
Keeps reserved keys from filling a cluster: their writes leave a tenth of the cap free.

No policy evicts a reserved key (``core/keys/ownership.py``), and often no client may
delete it.  Say that a cluster has a cap of 100,000 bytes and the policy
``allkeys-lru``, and the owner writes ever more prices.  Without a limit, the cluster
evicts all other keys, and then refuses every sale.

A limit on the size of all data would not do: a cache is always at its cap, and would
take no price.  So the limit applies to the kept data, which the policy cannot evict
(``census.py``).  The node that executes a write with ``leaves_room`` refuses it if the
kept data would then exceed nine tenths of any replica's cap.  The prices stop at 90,000
bytes, and sales go on.  Such writes also stop before others when the disk fills up.

``OwnerWrites`` calls ``claim`` for each such write, and ``left`` when the owner asks
how much it may write.  The tests are ``test_a_flood_leaves_a_tenth`` and
``test_a_full_cache_takes_its_prices`` in ``links/test_room.py``.

Rule: R45, eviction.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import NamedTuple

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.errors import CapReached
from twisted_kvs.core.messages.peer import Cap
from twisted_kvs.core.pages.tree import NotReady
from twisted_kvs.core.settings import NO_EVICTION
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .census import Census
from .evictor import Evictor
from .readable_size import ReadableSize

FREE_DIVISOR = 10
"""The cap divided by this number is left to the writes of clients."""
UNCOUNTED_DIVISOR = 100
"""While a census runs, the owner may add the cap divided by this number, if the last
count allows it.  So a few new prices do not wait for the scan of a large cache."""


class _Limit(NamedTuple):
    """The most kept data that one replica's cap allows after a write."""

    cap: Cap
    kept_max: int

    @property
    def evicts(self) -> bool:
        return self.cap.policy != NO_EVICTION


@define(eq=False, repr=False, slots=False)
class Room:
    """Knows by how many bytes the owner's writes may grow the data of this replica."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _committer: Committer
    _storage: SqliteStorage
    _census: Census
    _readable_size: ReadableSize
    _evictor: Evictor

    def is_limited(self) -> bool:
        """Whether a replica has a cap, or this node's disk is nearly full."""
        has_cap = any(self._limits(leaves_room=True))
        return has_cap or self._disk_bytes(leaves_room=True) < math.inf

    def left(self, *, leaves_room: bool) -> float:
        """
        Return by how many bytes a writer may still grow the data.

        :raises NotReady: while the kept data is being counted.
        """
        left = self._disk_bytes(leaves_room=leaves_room)
        for limit in self._limits(leaves_room=leaves_room):
            left = min(left, limit.kept_max - self._kept_bytes(limit))
        return max(left, 0)

    def claim(self, growth: int) -> None:
        """
        Admit a write with ``leaves_room`` that grows the data by ``growth`` bytes.

        :raises CapReached: if it grows the data too much.
        :raises NotReady: while the kept data is being counted.
        """
        if growth > 0:
            for limit in self._limits(leaves_room=True):
                self._check_cap(limit, growth)
            if growth > self._disk_bytes(leaves_room=True):
                words = self._runtime.key_owner.wording
                raise CapReached(
                    f"the disk of {self._members.me} is nearly full, and "
                    f"{words.writes} leave the rest to other writes; {words.remedy}, "
                    "or enlarge the disk"
                )
        self._census.note_growth(growth)

    def _check_cap(self, limit: _Limit, growth: int) -> None:
        most = limit.kept_max - growth
        if self._readable_size.applied_bytes() <= most or self._fits_last_count(
            limit, growth
        ):
            return
        if self._kept_bytes(limit) > most:
            data = "the data that cannot be evicted" if limit.evicts else "the data"
            words = self._runtime.key_owner.wording
            raise CapReached(
                f"{words.writes} leave a tenth of the cap (maxmemory) free, so {data} "
                f"may take only {limit.kept_max} of {limit.cap.bytes_max} bytes; "
                f"{words.remedy}, delete other keys, or raise KVS_DATA_BYTES_MAX"
            )

    def _fits_last_count(self, limit: _Limit, growth: int) -> bool:
        """Whether a write need not wait for a census that is running."""
        if not limit.evicts or self._evictor.finds_no_victim:
            return False
        self._census.refresh()
        last, running = self._census.last, self._census.running
        return bool(
            last
            and running
            and running.added + growth <= limit.cap.bytes_max // UNCOUNTED_DIVISOR
            and last.kept_bytes(limit.cap.policy) + growth <= limit.kept_max
        )

    def _kept_bytes(self, limit: _Limit) -> int:
        if not limit.evicts or self._evictor.finds_no_victim:
            return self._readable_size.applied_bytes()
        self._census.refresh()
        if self._census.running or not (count := self._census.last):
            raise NotReady("this node is measuring its room; try again")
        applied_bytes = self._readable_size.applied_bytes()
        return min(applied_bytes, count.kept_bytes(limit.cap.policy))

    def _limits(self, *, leaves_room: bool) -> Iterator[_Limit]:
        """
        Yield the limit for each cap that applies.  A write that leaves room respects
        all caps, since any replica may become the primary; others only this node's.
        """
        members, caps = self._members, [Cap.of(self._runtime.settings)]
        if leaves_room:
            peers = [name for name in members.replicas() if name != members.me]
            caps += [self._replica_set.of(name).cap for name in peers]
        for cap in dict.fromkeys(caps):
            if cap and cap.bytes_max:
                free = cap.bytes_max // FREE_DIVISOR if leaves_room else 0
                yield _Limit(cap, cap.bytes_max - free)

    def _disk_bytes(self, *, leaves_room: bool) -> float:
        if self._committer.is_low_on_space:
            return 0
        spare = self._storage.spare_bytes(leaves_room=leaves_room)
        return spare - self._committer.waiting_bytes
