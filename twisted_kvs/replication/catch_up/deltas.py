"""
Deltas: the transfer of missing writes from one replica to another, for anti-entropy and
catch-up (R7).

A delta is made from one snapshot, and applied completely or not at all.  A delta that
fits into one part is one message.  A larger one is fetched part by part from a snapshot
that its sender keeps open.  The receiver stages the parts: they are stored, but
invisible until one small commit makes all of them valid.  Neither side ever holds more
than one part in memory.

Rules: R7, a pull is one atomic delta; R10, floor and full join; R13, proxy; R14, read;
R15, roles; R28, lost writes; R41, links between sites.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import KW_ONLY, dataclass

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import (
    EMPTY,
    Name,
    VersionVector,
    join,
    lacking,
    leq,
    restrict,
)
from twisted_kvs.core.errors import BadPeerMessage, DiskFull, KVSError, PeerError
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.messages.peer import (
    Delta,
    NextPart,
    PartAnswer,
    PeerAnswer,
    Pull,
    PullAnswer,
    Refused,
)
from twisted_kvs.core.replica.outcomes import Frontier, Stage
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Version
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.messaging.site_routes import (
    PART_SCALE,
    SiteFetchLock,
    crosses_sites,
    is_small,
    neighbours,
)
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.storage.api import START, Cursor, SnapshotLost
from twisted_kvs.storage.committer import Committer
from twisted_kvs.storage.sqlite.snapshot import SqliteSnapshot
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .lost_writes import LostWrites

NUMBER_BITS = 48
EXPIRED = 404
"""The status that refuses the next part because its snapshot was closed."""
PART_TRIES = 3
"""How often one part of a delta is requested.  A lost message costs only
``gossip_progress_s``, so the sender still has the snapshot for a retry."""


@dataclass(slots=True)
class _Transfer:
    """The sender's state of a multi-part delta that a peer is fetching."""

    peer: Name
    snapshot: SqliteSnapshot
    known: VersionVector
    """What the peer has already; the delta omits it."""
    cursor: Cursor | None
    index: int
    used_at: float
    dots_cursor: Cursor | None = None
    """The cursor in the live dots of a full join (R10); None if none is left to
    list."""
    last_part: PartAnswer | None = None
    scale: int = 1

    @property
    def ended(self) -> bool:
        return self.cursor is None and self.dots_cursor is None


@define(eq=False, repr=False, slots=False)
class DeltaSender:
    """Makes deltas, and serves large ones part by part."""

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
    def sending(self) -> int:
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
        """Make a delta; between sites, ``one_part`` allows only a small one (R41)."""
        if self._replica_set.bypassed_by():
            return None
        crosses = crosses_sites(self._members, peer)
        scale = PART_SCALE if crosses and not one_part else 1
        delta = self.make(peer, base, one_part=one_part, staged=staged, scale=scale)
        if delta is not None and crosses and one_part:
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
        Make a delta of the durable versions that a peer lacks; a full join if the peer
        is behind this node's floor (R10).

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
            # Even an empty delta of a proxy needs a base: the peer may have lost data
            # since it asked (hole H5).
            actors = sorted(durable.vv)
            base = peer_vv if replica.holds_all else restrict(peer_vv, actors)
            return self._delta(base, durable, [])
        self.forget_idle()
        keeps_snapshot = False
        snapshot = self._storage.snapshot()
        try:
            state = snapshot.state
            frontier = replica.frontier_of(state)
            # The base of a proxy's delta has only its own actors (R13).
            whole = state.holds_all
            base = peer_vv if whole else restrict(peer_vv, sorted(frontier.vv))
            full = not leq(frontier.floor, base)
            known = join(base, staged)
            if one_part and (full or self._lacks_many(snapshot, known)):
                return None
            versions, cursor = self._missing_versions(snapshot, known, START, scale)
            if cursor is None and not full:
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
            START if full else None,
            scale=scale,
        )
        what = "missing writes and deletions" if full else "missing writes"
        self._log.debug("sending {what} to {peer}, in parts", what=what, peer=peer)
        delta = self._delta(base, frontier, versions)
        folded = not snapshot.result.unfolded
        return replace(delta, session=self._last_number, full=full, folded=folded)

    def _lacks_many(self, snapshot: SqliteSnapshot, known: VersionVector) -> bool:
        """
        Whether a peer lacks more versions than fit into a part, by their dots alone.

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

        At the limit, a delta is dropped that its receiver has probably is_done up: the
        receiver has or asks for another one, or has not continued for
        ``gossip_progress_s``.  Of several such deltas the least recently used one goes.
        """
        settings = self._runtime.settings
        if self.sending < settings.delta_sessions_max:
            return True
        limit = self._runtime.now() - settings.gossip_progress_s
        sending = {n: one for n, one in self._transfers.items() if not one.ended}
        receivers = [peer, *(one.peer for one in sending.values())]
        given_up = [
            (transfer.used_at, number)
            for number, transfer in sending.items()
            if receivers.count(transfer.peer) > 1 or transfer.used_at < limit
        ]
        if not given_up:
            return False
        self._transfers.pop(min(given_up)[1]).snapshot.close()
        return True

    def next_part(self, peer: Name, asked: NextPart) -> PartAnswer | Refused:
        """
        Return the next part of a multi-part delta, or the last one again for a retry.
        """
        self.forget_idle()
        transfer = self._transfers.get(asked.session)
        if transfer is None or transfer.peer != peer:
            return Refused(EXPIRED, "this delta has expired; pull again")
        transfer.used_at = self._runtime.now()
        if transfer.last_part is not None and asked.index == transfer.index:
            return transfer.last_part
        if asked.index != transfer.index + 1 or transfer.ended:
            return Refused(400, f"part {asked.index} is out of turn; pull again")
        try:
            part = self._part(transfer, asked.listed)
        except SnapshotLost as error:
            self._log.warn(
                "stopped sending data to {peer}, which will ask again: {error}",
                peer=peer,
                error=error,
            )
            del self._transfers[asked.session]
            return Refused(EXPIRED, str(error))
        transfer.index += 1
        transfer.last_part = part
        if not part.more:
            transfer.snapshot.close()
        return part

    def _part(self, transfer: _Transfer, listed: VersionVector) -> PartAnswer:
        """Return the next part: first versions, then, in a full join, the live dots."""
        if transfer.cursor is not None:
            versions, transfer.cursor = self._missing_versions(
                transfer.snapshot, transfer.known, transfer.cursor, transfer.scale
            )
            return PartAnswer(versions=versions, more=not transfer.ended)
        assert transfer.dots_cursor is not None
        dots_max = self._runtime.settings.delta_part_dots_max
        live, transfer.dots_cursor = transfer.snapshot.live(
            transfer.dots_cursor, dots_max=dots_max, listed=listed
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
            cuts=dict(frontier.cuts),
        )


@dataclass(eq=False, repr=False)
class DeltaReceiver:
    """Applies the deltas of peers; only one multi-part delta at a time (R7)."""

    _log = Logger()

    runtime: Runtime
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    _: KW_ONLY
    messenger: Messenger
    polls: Polls
    lost_writes: LostWrites

    def __post_init__(self) -> None:
        self.receiving: Name | None = None
        """The sender of the multi-part delta that is being received, if any."""
        self.received = 0
        """How many versions of the latest multi-part delta are stored so far."""
        self.applied = 0
        """How many versions were applied from deltas."""

    @property
    def takes_parts(self) -> bool:
        """Whether to ask for a multi-part delta; it costs its sender a snapshot."""
        return self.receiving is None and not self.committer.pauses_deltas

    def may_take(self, peer: Name, delta: Delta) -> bool:
        """
        Record the cuts of a delta's sender; return whether they allow the delta (R28).
        """
        return self.lost_writes.learn(peer, delta.cuts)

    async def take(self, peer: Name, delta: Delta, asked_s: float | None) -> bool:
        """
        Apply a delta, after fetching its other parts if it has any.

        :param asked_s: when this node asked for the delta; None if it did not (R15).
        :returns: whether it was applied and is durable; False if this node does not
            cover its base, has other cuts, must evict outdated values first, or is
            receiving another multi-part delta.
        :raises KVSError: if the peer stopped sending or the disk is full; nothing is
            applied then.
        """
        if not (self.may_take(peer, delta) and self.replica.holds_all):
            return False
        # Check before applying: this node's next write must reuse no dot of the delta.
        self.lost_writes.notice_clash(peer, delta.claim)
        if self.replica_set.bypassed_by():
            return False
        if not (delta.session or delta.versions):
            return await self._take_whole(peer, delta, asked_s)
        if delta.session and self.receiving is not None:
            return False
        with self.committer.storing_delta(delta.claim):
            take = self._take_parts if delta.session else self._take_whole
            return await take(peer, delta, asked_s)

    async def _take_whole(
        self, peer: Name, delta: Delta, asked_s: float | None
    ) -> bool:
        commit = self.replica.apply_delta(delta)
        if commit is None:
            return False
        self.applied += len(delta.versions)
        await self.committer.durable(commit)
        self.standing.completed(peer, delta.standing, asked_s)
        return True

    async def _take_parts(
        self, peer: Name, delta: Delta, asked_s: float | None
    ) -> bool:
        replica, committer = self.replica, self.committer
        # Begin first: it raises for a bad delta, which must not count as under way.
        stage = replica.staging.begin(delta)
        self.receiving, self.received = peer, 0
        if not committer.falls_behind:
            # Not logged with a full disk, where it restarts many times a second.
            what = "missing writes and deletions" if delta.full else "missing writes"
            self._log.info(
                "receiving {what} from {peer}, in parts", what=what, peer=peer
            )
        ended = False
        try:
            while not await self._fetch(peer, delta, stage):
                delta = await self._resume(peer, stage)
            commit, ended = replica.finish_stage(stage), True
            if commit is None:
                return False
            self.applied += stage.versions
            await committer.durable(commit)
        finally:
            self.receiving = None
            if not ended:
                replica.staging.drop(stage)
            committer.kick()
        self._log.info(
            "received {versions} missing writes from {peer}",
            versions=stage.versions,
            peer=peer,
        )
        self.standing.completed(peer, delta.standing, asked_s)
        return True

    async def _fetch(self, peer: Name, delta: Delta, stage: Stage) -> bool:
        """
        Fetch and store all parts of a delta; each is fetched while the one before is
        being committed.

        :returns: False if the sender has closed its snapshot before the last part.
        """
        versions, live, more, index = delta.versions, None, bool(delta.session), 0
        listed = stage.fence.listed if stage.fence else {}
        while True:
            stored = ensureDeferred(self._store(stage, versions, live))
            index += 1
            fetched = None
            if more:
                asked = NextPart(session=delta.session, index=index, listed=listed)
                fetched = await self._ask_for(peer, asked)
            await stored
            self.received = stage.versions
            # A node that has become a proxy meanwhile would discard all parts.
            if fetched is None or not self.replica.holds_all:
                return True
            if isinstance(fetched, Refused) and fetched.status == EXPIRED:
                return False
            if isinstance(fetched, KVSError):
                raise fetched
            if not isinstance(fetched, PartAnswer):
                raise BadPeerMessage(
                    f"{peer} did not send the next part of a delta: {fetched!r:.200}"
                )
            versions, live, more = fetched.versions, fetched.live, fetched.more

    async def _store(
        self, stage: Stage, versions: list[Version], live: LiveDots | None
    ) -> None:
        """Store one part, in commits that do not hold up other writes for long."""
        size = 2 * self.runtime.settings.fold_versions
        for at in range(0, len(versions) or 1, size):
            dots = live if at + size >= len(versions) else None
            commit = self.replica.staging.add(stage, versions[at : at + size], dots)
            await self.committer.durable(commit)

    async def _resume(self, peer: Name, stage: Stage) -> Delta:
        """
        Resume a multi-part delta whose snapshot has expired: ask for the remaining
        versions, from a new snapshot of the sender.

        :raises PeerError: if the sender does not send them.
        """
        base, staged = self.replica.durable.vv, dict(stage.staged)
        answer = await self._ask_for(
            peer, Pull(header=self.messenger.header(), base=base, staged=staged)
        )
        if isinstance(answer, KVSError):
            raise answer
        if not isinstance(answer, PullAnswer) or answer.delta is None:
            raise PeerError(f"{peer} does not send the rest of a delta now")
        self.lost_writes.notice_clash(peer, answer.delta.claim)
        self.replica.staging.resume(stage, answer.delta)
        return answer.delta

    async def _ask_for(
        self, peer: Name, part: NextPart | Pull
    ) -> PeerAnswer | KVSError:
        """
        Request a part of a delta from a peer, and retry if no answer comes.

        :returns: the answer, or a failure, so that the caller can await a commit first.
        """
        settings = self.runtime.settings
        tries = 0
        while True:
            tries += 1
            try:
                return await self.polls.ask(
                    peer,
                    part,
                    connect_s=settings.gossip_connect_s,
                    total_s=settings.gossip_total_s,
                )
            except PeerError as error:
                if tries == PART_TRIES:
                    return error


@dataclass(eq=False, repr=False)
class Pulls:
    """
    Pulls missing writes from peers on demand, as for a causal read.  At most one pull
    is under way per peer, and callers share it (R14).
    """

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    _: KW_ONLY
    messenger: Messenger
    polls: Polls
    delta_receiver: DeltaReceiver

    def __post_init__(self) -> None:
        self._running: dict[Name, list[Deferred[bool]]] = {}
        self._queued: dict[Name, list[Deferred[bool]]] = {}
        self.pulls = 0
        self.site_lock = SiteFetchLock(self.runtime, self.members, self.messenger)

    @property
    def receiving(self) -> bool:
        return self.delta_receiver.receiving is not None

    def pull(
        self, peer: Name, *, connect_s: float, large: bool = False
    ) -> Deferred[bool]:
        """
        Pull missing writes from a peer, with a request that is sent *after* this call.

        Calls made while a pull is under way share the next one.

        :param large: whether a peer at another site has just withheld a large delta.
        :returns: fires with True if asking the peer again is useless for now: it sent
            all that it has, or cannot be reached.  Fires with False if the peer or this
            node was busy with a delta in parts.  Never fails.
        """
        waiter: Deferred[bool] = Deferred()
        if peer in self._running:
            self._queued.setdefault(peer, []).append(waiter)
        else:
            self._start(peer, [waiter], connect_s, large=large)
        return waiter

    def pull_soon(self, peer: Name) -> None:
        """Pull from a peer soon, unless this node is receiving a large delta."""
        if self.standing.pulling and not self.receiving:
            self.pull(peer, connect_s=self.runtime.settings.gossip_connect_s)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_pulls",
            "Deltas that this node has requested outside regular gossip, to fetch "
            "missing versions at once.",
            self.pulls,
        )

    def _start(
        self,
        peer: Name,
        waiters: list[Deferred[bool]],
        connect_s: float,
        *,
        large: bool = False,
    ) -> None:
        self._running[peer] = waiters
        self.pulls += 1
        ensureDeferred(self._pull(peer, connect_s, large=large)).addErrback(
            self._crashed
        ).addCallback(self._finished, peer, connect_s)

    def _crashed(self, failure: Failure) -> bool:
        self._log.failure(
            "internal error while fetching data from a peer; gossip will fetch it",
            failure=failure,
        )
        return False

    def _finished(self, is_done: bool, peer: Name, connect_s: float) -> None:
        waiters = self._running.pop(peer)
        queued = self._queued.pop(peer, None)
        if queued:
            self._start(peer, queued, connect_s)
        for waiter in waiters:
            if not waiter.called:
                waiter.callback(is_done)

    async def _pull(self, peer: Name, connect_s: float, *, large: bool) -> bool:
        if not crosses_sites(self.members, peer):
            return bool(await self._ask(peer, connect_s, one_part=self.receiving))
        is_done = None if large else await self._ask(peer, connect_s, one_part=True)
        return await self._pull_with_lock(peer) if is_done is None else is_done

    async def _pull_with_lock(self, peer: Name) -> bool:
        """
        Pull missing writes within this site, then the remaining ones from the peer's
        site (R41).
        """
        settings = self.runtime.settings
        connect_s = settings.gossip_connect_s
        if not await self.site_lock.take():
            return False
        try:
            for name in neighbours(self.members):
                await self.pull(name, connect_s=connect_s)
            if self.receiving:
                return False
            # Over a slow network even the first part may take seconds.
            total_s = settings.gossip_total_s
            return bool(
                await self._ask(peer, connect_s, one_part=False, total_s=total_s)
            )
        finally:
            self.site_lock.release()

    async def _ask(
        self, peer: Name, connect_s: float, *, one_part: bool, total_s: float = 0.0
    ) -> bool | None:
        """
        Pull once; return the result that ``pull`` describes, or None if the peer has
        withheld the delta.
        """
        replica, messenger = self.replica, self.messenger
        if not replica.holds_all:
            return True
        asked_at = self.runtime.moment()
        try:
            answer = await self.polls.ask(
                peer,
                Pull(
                    header=messenger.header(),
                    base=replica.durable.vv,
                    one_part=one_part or self.committer.pauses_deltas,
                ),
                connect_s=connect_s,
                total_s=total_s or self.runtime.settings.gossip_progress_s,
            )
            if isinstance(answer, PullAnswer):
                if answer.delta is None:
                    return None
                if not self.delta_receiver.may_take(peer, answer.delta):
                    return False
                # Record what the peer has even if the delta cannot be applied, for
                # example with a full disk.
                known = self.replica_set.of(peer).vv
                messenger.learn_vv(peer, join(known, answer.delta.claim))
                whole = None
                if answer.header.whole or answer.dropped:
                    whole = join(answer.delta.claim, answer.dropped, answer.early or {})
                self.replica_set.told(peer, asked_at, answer.delta.claim, whole)
                return await self.delta_receiver.take(
                    peer, answer.delta, asked_at.steady_s
                )
        except PeerError as error:
            self._log.debug("pull from {peer} failed: {error}", peer=peer, error=error)
            self.members.skip(peer)
            return True
        except DiskFull:
            self._log.debug("no disk space for the data that {peer} sent", peer=peer)
        return False
