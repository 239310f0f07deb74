"""
Makes the delta that brings a peer up to date, even if its deletes are long forgotten.

An ordinary delta has the stored versions that the peer's version vector does not cover,
tombstones included.  That is not enough for a node that returns after compaction::

    all nodes    have k0 to k4
    node 3       is cut off, writes the key "own", and is removed from the view
    the others   delete k0, k1 and k2, and compact the tombstones
    node 3       is added again; no tombstone is left to send, so it would keep k0

Replacing node 3's store by a copy would lose ``own``, which only node 3 has.  So each
node keeps a floor: the vector of the writes whose history it may have forgotten.  A
peer whose version vector does not cover the floor gets a full join: a delta that also
lists the identifiers (dots) of all versions that the sender still has.  The peer
removes each version that the sender has received but does not list.  So ``k0`` to
``k2`` go, and ``own``, which the sender has never received, stays.

A delta is made from one snapshot of the store.  If it fits into one part, it is one
message.  For a larger one, and for each full join, the sender keeps the snapshot open,
and the peer fetches part after part (``delta_receiver.py``).  The sender holds only one
part of a delta in memory.

``GossipDeltas`` calls ``offer`` during gossip, a peer's ``Pull`` leads to
``offer_pulled``, and its ``NextPart`` to ``next_part``.

The case is ``test_a_removed_member_returns_with_old_data`` in
``replication/compaction/test_deletes.py``.  All cases:
``docs/internals/protocol/replication.md`` and
``docs/internals/protocol/compaction.md``.

Rules: R7, a pull is one atomic delta; R10, floor and full join; R13, proxy;
R41, links between sites.
"""

from __future__ import annotations

from dataclasses import dataclass

from attrs import define
from msgspec.structs import replace
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    EMPTY,
    Name,
    VersionVector,
    join,
    lacking,
    leq,
    restrict,
)
from twisted_kvs.core.messages.peer import (
    Delta,
    NextPart,
    PartAnswer,
    Pull,
    Refused,
)
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.messaging.site_routes import (
    PART_SCALE,
    crosses_sites,
    is_small,
)
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import START, Cursor, SnapshotLost
from twisted_kvs.storage.sqlite.snapshot import SqliteSnapshot
from twisted_kvs.storage.sqlite.store import SqliteStorage

NUMBER_BITS = 48
EXPIRED = 404
"""The status with which the sender refuses a part after it has closed its snapshot."""


@dataclass(slots=True)
class _Transfer:
    """The sender's state of a multi-part delta that a peer is fetching."""

    peer: Name
    snapshot: SqliteSnapshot
    known: VersionVector
    """The writes that the peer has already; the delta omits them."""
    cursor: Cursor | None
    index: int
    used_at: float
    dots_cursor: Cursor | None = None
    """
    Where the list of live versions of a full join goes on; None if none is left to
    list.
    """
    last_part: PartAnswer | None = None
    scale: int = 1

    @property
    def ended(self) -> bool:
        return self.cursor is None and self.dots_cursor is None


@define(eq=False, repr=False, slots=False)
class DeltaSender:
    """Makes deltas, and sends large ones part by part."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica
    _storage: SqliteStorage
    _standing: OwnStanding
    _lost_writes: LostWrites

    def __attrs_post_init__(self) -> None:
        self._transfers: dict[int, _Transfer] = {}
        # The numbers start at random, so that a peer cannot continue a delta at another
        # process that uses this node's name, such as this node after a restart.
        self._last_number = self._runtime.rng.getrandbits(NUMBER_BITS)

    @property
    def open_transfers(self) -> int:
        return sum(not s.ended for s in self._transfers.values())

    def offer_pulled(self, peer: Name, pull: Pull) -> Delta | None:
        """Make the delta that answers a peer's pull."""
        self._lost_writes.notice_clash(peer, pull.base)
        return self.offer(peer, pull.base, one_part=pull.one_part, staged=pull.staged)

    def offer(
        self,
        peer: Name,
        base: VersionVector,
        *,
        one_part: bool,
        staged: VersionVector = EMPTY,
    ) -> Delta | None:
        """
        Make the delta for a peer that has the writes ``base``; None if it gets none
        now.

        Between sites, ``one_part`` allows only a small delta.  A node sends no delta
        while it may have outdated values of keys that its peers have evicted.
        """
        if self._replica_set.bypassed_by():
            return None
        is_cross_site = crosses_sites(self._members, peer)
        scale = PART_SCALE if is_cross_site and not one_part else 1
        delta = self.make(peer, base, one_part=one_part, staged=staged, scale=scale)
        if delta is not None and is_cross_site and one_part:
            return delta if is_small(delta) else None
        return delta

    def make(
        self,
        peer: Name,
        peer_vv: VersionVector,
        *,
        one_part: bool,
        staged: VersionVector = EMPTY,
        scale: int = 1,
    ) -> Delta | None:
        """
        Make a delta of the durable versions that a peer lacks.  If the peer is behind
        this node's floor (the vector below which history is forgotten), make a full
        join: a delta that also lists the dots of all live versions.

        :param peer_vv: the version vector of the peer.
        :param one_part: return None if the delta does not fit into one part.
        :param staged: leave out the versions that this vector covers; the peer has them
            from an interrupted delta, see ``Pull``.
        :param scale: multiplies the limit for the bytes of a part.
        :returns: the delta or its first part; None if it needs several parts, and
            ``one_part`` is set or too many such deltas are under way.
        """
        replica = self._replica
        durable = replica.durable
        if leq(durable.vv, peer_vv):
            # Even an empty delta of a proxy needs a base, the writes that the peer must
            # have to apply it.  The peer may have lost its data since it asked, and
            # would then count writes as received that it lacks.
            actors = sorted(durable.vv)
            base = peer_vv if replica.holds_all else restrict(peer_vv, actors)
            return self._delta(base, durable, [])
        self.forget_idle()
        keeps_snapshot = False
        snapshot = self._storage.snapshot()
        try:
            state = snapshot.state
            frontier = replica.frontier_of(state)
            # The base of a proxy's delta has only its own actors.
            has_all = state.holds_all
            base = peer_vv if has_all else restrict(peer_vv, sorted(frontier.vv))
            is_full = not leq(frontier.floor, base)
            known = join(base, staged)
            if one_part and (is_full or self._lacks_many(snapshot, known)):
                return None
            versions, cursor = self._missing_versions(snapshot, known, START, scale)
            if cursor is None and not is_full:
                return self._delta(base, frontier, versions)
            if one_part or not self._may_start_transfer(peer):
                return None
            keeps_snapshot = True
        finally:
            if not keeps_snapshot:
                snapshot.close()
        self._last_number += 1
        self._transfers[self._last_number] = _Transfer(
            peer,
            snapshot,
            known,
            cursor,
            0,
            self._runtime.now(),
            START if is_full else None,
            scale=scale,
        )
        what = "missing writes and deletions" if is_full else "missing writes"
        self._log.debug("sending {what} to {peer}, in parts", what=what, peer=peer)
        delta = self._delta(base, frontier, versions)
        folded = not snapshot.result.unfolded
        return replace(delta, session=self._last_number, full=is_full, folded=folded)

    def _lacks_many(self, snapshot: SqliteSnapshot, known: VersionVector) -> bool:
        """
        Whether a peer lacks more versions than fit into a part; reads only dots.

        Without this check, each exchange with a peer that is far behind would read a
        part in vain.
        """
        limit = self._runtime.settings.delta_part_versions_max
        gaps = [
            n - known.get(a, 0) for a, n in lacking(snapshot.state.vv, known).items()
        ]
        if sum(gaps) <= limit:
            return False
        return snapshot.live(START, dots_max=limit, listed=known)[1] is not None

    def _may_start_transfer(self, peer: Name) -> bool:
        """
        Whether this node may start sending another multi-part delta.

        At the limit, drop a delta that its receiver has probably given up: the same
        peer is fetching or requesting another delta, or has not asked for a part for
        ``gossip_progress_s``.  Of several such deltas, drop the least recently used.
        """
        settings = self._runtime.settings
        if self.open_transfers < settings.delta_sessions_max:
            return True
        idle_before = self._runtime.now() - settings.gossip_progress_s
        unfinished = {n: one for n, one in self._transfers.items() if not one.ended}
        receivers = [peer, *(one.peer for one in unfinished.values())]
        abandoned = [
            (transfer.used_at, number)
            for number, transfer in unfinished.items()
            if receivers.count(transfer.peer) > 1 or transfer.used_at < idle_before
        ]
        if not abandoned:
            return False
        self._transfers.pop(min(abandoned)[1]).snapshot.close()
        return True

    def register(self, answerers: Answerers) -> None:
        """Answer ``NextPart``."""
        answerers.add(
            NextPart, lambda asker, request: self.next_part(asker.name, request)
        )

    def next_part(self, peer: Name, request: NextPart) -> PartAnswer | Refused:
        """
        Return the next part of a multi-part delta, or the last one again for a retry.
        """
        self.forget_idle()
        transfer = self._transfers.get(request.session)
        if transfer is None or transfer.peer != peer:
            return Refused(EXPIRED, "this delta has expired; pull again")
        transfer.used_at = self._runtime.now()
        if transfer.last_part is not None and request.index == transfer.index:
            return transfer.last_part
        if request.index != transfer.index + 1 or transfer.ended:
            return Refused(400, f"part {request.index} is out of turn; pull again")
        try:
            part = self._part(transfer, request.listed)
        except SnapshotLost as error:
            self._log.warn(
                "stopped sending data to {peer}, which will ask again: {error}",
                peer=peer,
                error=error,
            )
            del self._transfers[request.session]
            return Refused(EXPIRED, str(error))
        transfer.index += 1
        transfer.last_part = part
        if not part.more:
            transfer.snapshot.close()
        return part

    def _part(self, transfer: _Transfer, listed_vv: VersionVector) -> PartAnswer:
        """Return the next part: first versions, then, in a full join, the live dots."""
        if transfer.cursor is not None:
            versions, transfer.cursor = self._missing_versions(
                transfer.snapshot, transfer.known, transfer.cursor, transfer.scale
            )
            return PartAnswer(versions=versions, more=not transfer.ended)
        assert transfer.dots_cursor is not None
        dots_max = self._runtime.settings.delta_part_dots_max
        live, transfer.dots_cursor = transfer.snapshot.live(
            transfer.dots_cursor, dots_max=dots_max, listed=listed_vv
        )
        return PartAnswer(versions=[], more=not transfer.ended, live=live)

    def forget_idle(self) -> None:
        """Close the snapshots that their receivers have stopped fetching."""
        limit = self._runtime.now() - self._runtime.settings.delta_session_idle_s
        for number in [n for n, s in self._transfers.items() if s.used_at < limit]:
            self._transfers.pop(number).snapshot.close()

    def stop(self) -> None:
        for transfer in self._transfers.values():
            transfer.snapshot.close()
        self._transfers.clear()

    def _missing_versions(
        self, snapshot: SqliteSnapshot, base: VersionVector, after: Cursor, scale: int
    ) -> tuple[list[Version], Cursor | None]:
        settings = self._runtime.settings
        return snapshot.missing(
            base,
            after,
            versions_max=settings.delta_part_versions_max,
            bytes_max=settings.delta_part_bytes_max * scale,
        )

    def _delta(
        self, base: VersionVector, frontier: Frontier, versions: list[Version]
    ) -> Delta:
        return Delta(
            base=base,
            claim=frontier.vv,
            lamport=frontier.lamport,
            standing=self._standing.level,
            versions=versions,
            floor=frontier.floor,
            executed=self._replica.executed.between(base, frontier.vv),
            events=self._replica.event_records.between(base, frontier.vv),
            cuts=dict(frontier.cuts),
        )
