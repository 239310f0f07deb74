"""
Gossip: exchanges that bring this node and one peer up to date with each other (R19).

An exchange begins with a hash.  Only if the hashes differ, the nodes send their vectors
and the versions that the other one lacks.  One exchange is under way per peer.  The
caller starts exchanges and does not wait for them.
"""

from __future__ import annotations

import math

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.view_changes import ViewChanges
from twisted_kvs.core.causality import Name, VersionVector, join, leq, restrict
from twisted_kvs.core.cuts import cuts_id
from twisted_kvs.core.errors import (
    DiskFull,
    KVSError,
    PeerError,
    PeerTimedOut,
    PeerUnreachable,
)
from twisted_kvs.core.gossip import Deck
from twisted_kvs.core.messages import (
    Delta,
    Exchange,
    ExchangeAnswer,
    Header,
    Hello,
    HelloAnswer,
    PeerAnswer,
    Pull,
    PullAnswer,
    Push,
    PushAnswer,
    Refused,
    Vectors,
)
from twisted_kvs.core.retiring import Retired
from twisted_kvs.core.view import View
from twisted_kvs.metrics import Outcome

from .deltas import DeltaReceiver, DeltaSender, Pulls
from .group import Group
from .lost_writes import LostWrites
from .messenger import Messenger
from .standing import OwnStanding, Wanted


class Exchanges:
    """Starts and answers exchanges, and answers pulls and pushes."""

    _log = Logger()

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        group: Group,
        *,
        standing: OwnStanding,
        views: ViewChanges,
        messenger: Messenger,
        sender: DeltaSender,
        receiver: DeltaReceiver,
        pulls: Pulls,
        lost_writes: LostWrites,
    ) -> None:
        """Exchange with ``members``, and at once when ``standing`` asks for it."""
        self._runtime = runtime
        self._members = members
        self._group = group
        self._standing = standing
        self._views = views
        self._messenger = messenger
        self._sender = sender
        self._receiver = receiver
        self._pulls = pulls
        self._lost_writes = lost_writes
        self._deck = Deck()
        self._unaware = Deck()
        """Removed members that may not know that they were removed."""
        self._next_unaware = 0.0
        self._dialled: dict[Name, float] = {}
        """When the last exchange with a peer was started."""
        self.under_way: dict[Name, list[Deferred[bool]]] = {}
        """Exchanges that this node has started, with what to fire at their end."""
        self._logged: dict[tuple[str, Name], float] = {}
        """When each repeated problem of a peer was last logged."""
        self.exchanges = 0
        self.outcomes = dict.fromkeys(Outcome, 0)
        """How many exchanges had which outcome."""
        self.pushed = 0
        """Versions applied from pushes."""
        standing.wanted.get().addCallback(self._start_wanted)

    def _start_wanted(self, wanted: Wanted) -> None:
        self._standing.wanted.get().addCallback(self._start_wanted)
        started = gatherResults([self.start(peer) for peer in wanted.peers])
        started.addCallback(lambda _: wanted.ended.callback(None))

    def round(self) -> None:
        """Start this round's exchanges: with the next member, and with silent ones."""
        members, settings = self._members, self._runtime.settings
        if members.removed and self._offered():
            return
        now = self._runtime.now()
        targets = []
        drawn = self._deck.draw(members.peers, self._runtime.rng)
        if drawn is not None:
            targets.append(drawn)
        suspects = set(members.liveness.suspects(now))
        for name in members.liveness.quiet(now):
            suspect = name in suspects
            wait = settings.suspect_dial_s if suspect else settings.probe_after_s / 2
            if name in members.peers and now - self._dialled.get(name, -1e9) >= wait:
                targets.append(name)
        if now >= self._next_unaware:
            unaware = self._unaware.draw(members.unaware(), self._runtime.rng)
            if unaware is not None:
                self._next_unaware = now + settings.suspect_dial_s
                targets.append(unaware)
        for name in targets:
            self.start(name)

    def _offered(self) -> bool:
        """Whether a member has all data of this node, which was removed (R16)."""
        mine, members = self._group.replica.applied.vv, self._members
        return any(
            leq(mine, self._group.of(peer).vv) and members.knows_view(peer)
            for peer in members.peers
        )

    def start(self, peer: Name) -> Deferred[bool]:
        """
        Start an exchange with a peer, or join one that is under way.

        :returns: fires with whether the exchange succeeded; never fails.
        """
        ended: Deferred[bool] = Deferred()
        if peer in self.under_way:
            self.under_way[peer].append(ended)
            return ended
        self.under_way[peer] = [ended]
        self._dialled[peer] = self._runtime.now()
        self.exchanges += 1

        def done(result: bool | Failure) -> None:
            if isinstance(result, Failure):
                self.outcomes[Outcome.FAILED] += 1
                self._log.failure(
                    "internal error during gossip with {peer}; trying again",
                    failure=result,
                    peer=peer,
                )
            for waiting in self.under_way.pop(peer):
                waiting.callback(result is True)

        ensureDeferred(self._exchange(peer)).addBoth(done)
        return ended

    async def _exchange(self, peer: Name) -> bool:
        try:
            outcome = await self._exchange_with(peer)
        except PeerUnreachable:
            # Not logged here, but once, when the peer is believed dead.
            outcome = Outcome.UNREACHABLE
        except DiskFull:
            outcome = Outcome.DISK_FULL
            self._log.debug("no disk space for the data that {peer} sent", peer=peer)
        except PeerError as error:
            timed_out = isinstance(error, PeerTimedOut)
            outcome = Outcome.TIMED_OUT if timed_out else Outcome.BAD
            if peer in self._members.peers:
                self.warn(peer, error)
        self.outcomes[outcome] += 1
        return outcome in (Outcome.EQUAL, Outcome.EXCHANGED)

    async def _exchange_with(self, peer: Name) -> Outcome:
        messenger, replica = self._messenger, self._group.replica
        mine, vv = messenger.header(), replica.durable.vv
        asked_at = self._runtime.moment()
        hello = await self._ask(peer, Hello(mine))
        if not isinstance(hello, HelloAnswer):
            return Outcome.REFUSED
        if hello.vectors is None:
            self._equal(peer, mine, hello.header, vv)
            whole = vv if hello.header.whole else None
            self._group.told(peer, asked_at, vv, whole)
            return Outcome.EQUAL
        if self._is_stranger(peer, View(hello.vectors.view)):
            return Outcome.REFUSED
        if self._learn(peer, hello.vectors):
            had = hello.vectors.vv
            whole = join(had, hello.vectors.dropped)
            self._group.told(peer, asked_at, had, whole)
        delta, more = self._give(peer, hello.header, hello.vectors)
        answer = await self._ask(
            peer,
            Exchange(
                header=messenger.header(),
                vectors=messenger.vectors(peer),
                delta=delta,
                pull_me=more,
                one_part=self._receiver.receiving is not None,
                wants=replica.holds_all and self._standing.pulling,
            ),
        )
        if not isinstance(answer, ExchangeAnswer):
            return Outcome.REFUSED
        self._learn(peer, answer.vectors)
        if answer.delta is not None:
            await self._take(peer, answer.delta, answer.vectors)
        return Outcome.EXCHANGED

    def _is_stranger(self, peer: Name, theirs: View) -> bool:
        """
        Whether a removed member has started anew since, with an empty store.

        It must not get this node's view, or it would take part in the cluster again.
        """
        members = self._members
        if peer in members.peers or theirs.shares_name(members.view):
            return False
        members.peer(peer).view = theirs
        return True

    async def _ask(self, peer: Name, request: Hello | Exchange) -> PeerAnswer:
        settings = self._runtime.settings
        return await self._messenger.ask(
            peer,
            request,
            connect_s=settings.gossip_connect_s,
            total_s=settings.gossip_total_s,
        )

    def _give(
        self, peer: Name, header: Header, vectors: Vectors
    ) -> tuple[Delta | None, bool]:
        """
        Make the delta that a peer lacks, if it fits into one part.

        :returns: the delta, and whether the peer should pull instead: it is too large.
        """
        if not header.holds_all:
            return None, False
        delta = self._sender.make(peer, vectors.vv, one_part=True)
        return delta, delta is None

    def answer_hello(self, peer: Name, request: Hello) -> HelloAnswer:
        """Compare hashes, and send vectors only if they differ."""
        header = self._messenger.header()
        equal = request.header.digest == header.digest
        return HelloAnswer(header, None if equal else self._messenger.vectors(peer))

    def heard_hello(self, peer: Name, request: Hello) -> None:
        """Note that the asker has the same data, if the hashes are equal."""
        mine = self._messenger.header()
        if request.header.digest == mine.digest:
            vv = self._group.replica.durable.vv
            self._equal(peer, mine, request.header, vv)

    async def answer_exchange(self, peer: Name, request: Exchange) -> ExchangeAnswer:
        """Apply the asker's delta, and answer with what it lacks."""
        messenger = self._messenger
        self._learn(peer, request.vectors)
        if request.delta is not None:
            try:
                await self._take(peer, request.delta, request.vectors)
            except KVSError as error:
                self.warn(peer, error)
        if request.pull_me:
            self.pull(peer)
        delta = None
        if request.wants:
            delta = self._sender.make(
                peer, request.vectors.vv, one_part=request.one_part
            )
        return ExchangeAnswer(
            header=messenger.header(), vectors=messenger.vectors(peer), delta=delta
        )

    async def _take(self, peer: Name, delta: Delta, vectors: Vectors) -> None:
        """Apply a delta; the vectors sent with it are then the peer's report (R12)."""
        boot_id = self._members.peer(peer).boot_id
        await self._receiver.take(peer, delta)
        # After a restart of the peer the report is void: it may have lost its data.
        if self._members.peer(peer).boot_id == boot_id:
            self._group.learn_report(peer, vectors)

    def answer_pull(self, peer: Name, request: Pull) -> PullAnswer:
        """Answer with the versions that the asker lacks."""
        self._group.notice_clash(peer, request.base)
        delta = self._sender.make(
            peer, request.base, one_part=request.one_part, staged=request.staged
        )
        return PullAnswer(self._messenger.header(), delta)

    async def answer_push(self, peer: Name, request: Push) -> PushAnswer | Refused:
        """Apply the next writes of each actor; pull if some are missing before them."""
        replica = self._group.replica
        if request.cuts != cuts_id(replica.cuts.known):
            self.pull(peer)
            return PushAnswer({})
        taken = replica.apply_push(request.versions, request.lamport, request.executed)
        self.pushed += taken.taken
        if taken.gap:
            self.pull(peer)
        try:
            await self._group.committer.durable(taken.commit)
        except DiskFull as error:
            return Refused(error.status, str(error))
        actors = {version.actor for version in request.versions}
        return PushAnswer(dict(restrict(replica.durable.vv, sorted(actors))))

    def pull(self, peer: Name) -> None:
        """Pull from a peer soon, unless this node is receiving a large delta."""
        if self._standing.pulling and self._receiver.receiving is None:
            self._pulls.pull(peer, connect_s=self._runtime.settings.gossip_connect_s)

    def _learn(self, peer: Name, vectors: Vectors) -> bool:
        """
        :returns: whether they say what the peer has: it knows the same cuts (R28).
        """
        group, replica, view = self._group, self._group.replica, View(vectors.view)
        self._members.peer(peer).view = view
        if vectors.retired:
            known = replica.applied.retired
            replica.retire(Retired.decode(vectors.retired, known=known))
            group.committer.kick()
        self._standing.view_changed(self._views.adopt(view, vectors.replica_count))
        if not self._lost_writes.learn(peer, vectors.cuts):
            return False
        group.of(peer).named = join(vectors.clock, vectors.dropped)
        self._standing.heard_dropped(peer, vectors.dropped)
        self._messenger.learn_vv(peer, vectors.vv)
        group.learn_report(peer, vectors)
        if not replica.holds_all:
            # Both are needed: VV may cover a write and lack what that comes after (H7).
            replica.hear_clock(vectors.clock)
            replica.hear_clock(vectors.vv)
        return True

    def _equal(
        self, peer: Name, mine: Header, theirs: Header, vv: VersionVector
    ) -> None:
        """Treat equal hashes as an empty delta with the claim ``vv``, fully applied."""
        group = self._group
        self._members.peer(peer).view = self._members.view
        self._messenger.learn_vv(peer, vv)
        # This node may have just begun to drop its data.
        if theirs.whole and group.keeps(vv):
            group.of(peer).report = vv
        checkable = mine.live_hash is not None and theirs.live_hash is not None
        if checkable and mine.live_hash != theirs.live_hash:
            group.hash_mismatches += 1
            if self._may_log("data differs", peer, every_s=60):
                self._log.error(
                    "{peer} has received the same writes, but its data differs: this "
                    "is a bug; find out which node is wrong, stop it, empty its data "
                    "directory and start it again",
                    peer=peer,
                )
        # With K=1 no other member stores the data, but all know which one is first.
        if group.replica.holds_all and (theirs.holds_all or self._members.k == 1):
            self._standing.completed(peer, theirs.standing)

    def warn(self, peer: Name, error: KVSError) -> None:
        """Log a problem with a peer, at most every ten seconds."""
        if self._may_log("failed", peer, every_s=10):
            self._log.warn(
                "message to or from {peer} failed: {error}", peer=peer, error=error
            )

    def _may_log(self, what: str, peer: Name, *, every_s: float) -> bool:
        now = self._runtime.now()
        if now - self._logged.get((what, peer), -math.inf) < every_s:
            return False
        self._logged[what, peer] = now
        return True
