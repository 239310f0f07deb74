"""
Anti-entropy by gossip: exchanges that bring this node and one peer up to date with each
other (R19).

1. Each round starts an exchange with a random peer (``round``).
2. The two nodes compare their version vectors: first only a hash of them, and the
   vectors if the hashes differ (``_exchange_with``, ``answer_hello``).
3. Each sends a delta: the writes that the other node lacks (``_swap_deltas``,
   ``answer_exchange``).

One exchange is under way per peer.  The caller starts exchanges and does not wait for
them.

Rules: R12, stable; R15, roles; R16, view; R17, self-check; R19, gossip;
R28, lost writes; R34, garbage collection in CRDTs; R41, links between sites.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.cluster.view_changes import ViewChanges
from twisted_kvs.core.causality import (
    Name,
    VersionVector,
    leq,
)
from twisted_kvs.core.cluster.gossip import PeerShuffle
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.errors import (
    DiskFull,
    KVSError,
    PeerError,
    PeerTimedOut,
    PeerUnreachable,
    ValueDamaged,
)
from twisted_kvs.core.gc.retired_actors import Retired
from twisted_kvs.core.messages.peer import (
    Delta,
    Exchange,
    ExchangeAnswer,
    Header,
    Hello,
    HelloAnswer,
    PeerAnswer,
    Standing,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, Outcome, counter
from twisted_kvs.replication.catch_up.delta_receiver import DeltaReceiver
from twisted_kvs.replication.catch_up.delta_sender import DeltaSender
from twisted_kvs.replication.catch_up.pulls import Pulls
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.peer_problems import PeerProblems
from twisted_kvs.replication.messaging.polls import Polls
from twisted_kvs.replication.messaging.site_routes import (
    IdleRemotePeers,
    crosses_sites,
    detours,
)
from twisted_kvs.replication.own_standing import ExchangeRequest, OwnStanding
from twisted_kvs.replication.pushes.large_values import LargeValues
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.storage.committer import Committer
from twisted_kvs.waiters import Waiters


@dataclass(eq=False, repr=False)
class Exchanges:
    """Starts and answers exchanges."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    view_changes: ViewChanges
    messenger: Messenger
    delta_sender: DeltaSender
    delta_receiver: DeltaReceiver
    pulls: Pulls
    polls: Polls
    lost_writes: LostWrites
    large_values: LargeValues
    problems: PeerProblems
    idle_peers: IdleRemotePeers

    def __post_init__(self) -> None:
        self._shuffle = PeerShuffle()
        self._removed_shuffle = PeerShuffle()
        """Picks the next removed member to contact, among those that may not know of
        their removal."""
        self._next_removed_at = 0.0
        self._started_at: dict[Name, float] = {}
        """When this node last started an exchange with each peer."""
        self.under_way: dict[Name, Waiters[bool]] = {}
        """For each exchange that this node runs: the Deferreds to fire at its end."""
        self.exchanges = 0
        self.hash_mismatches = 0
        """How often the self-check found a peer with the same version vector but
        different data (R17)."""
        self.outcomes = dict.fromkeys(Outcome, 0)
        self.standing.exchange_requests.get().addCallback(self._start_requested)

    def _start_requested(self, request: ExchangeRequest) -> None:
        self.standing.exchange_requests.get().addCallback(self._start_requested)
        started = gatherResults([self.start(peer) for peer in request.peers])
        started.addCallback(lambda _: request.ended.callback(None))

    def round(self) -> None:
        """
        Start the exchanges of one gossip round: with the next member in a shuffled
        order, and with members that have been silent.
        """
        members, settings = self.members, self.runtime.settings
        if members.removed and self._has_passed_on_data():
            return
        now = self.runtime.now()
        targets = []
        random_peer = self._shuffle.draw(members.peers, self.runtime.rng)
        if random_peer is not None:
            targets.append(random_peer)
        suspects = set(members.liveness.suspects(now))
        for name in members.liveness.quiet(now):
            is_dead = name in suspects
            wait = settings.suspect_dial_s if is_dead else settings.probe_after_s / 2
            if name in members.peers and now - self._started_at.get(name, -1e9) >= wait:
                targets.append(name)
        # Measure the round trips to new peers soon: until then, the time limits are too
        # short for a far peer.
        targets += filter(members.sites.may_be_far, sorted(members.peers - suspects))
        if now >= self._next_removed_at:
            removed = self._removed_shuffle.draw(members.unaware(), self.runtime.rng)
            if removed is not None:
                self._next_removed_at = now + settings.suspect_dial_s
                targets.append(removed)
        for name in self.idle_peers.thin_out(targets) + detours(members):
            self.start(name)

    def _has_passed_on_data(self) -> bool:
        """
        Whether this node, after its removal, may stop gossiping: a member has all of
        its data and knows its view (R16).
        """
        own_vv, members = self.replica.applied.vv, self.members
        return any(
            leq(own_vv, self.replica_set.of(peer).vv) and members.knows_view(peer)
            for peer in members.peers
        )

    def start(self, peer: Name) -> Deferred[bool]:
        """
        Start a gossip exchange with a peer, or join one that is under way.

        :returns: fires with whether the exchange succeeded; never fails.
        """
        if peer in self.under_way:
            return self.under_way[peer].wait()
        self.under_way[peer] = Waiters()
        ended = self.under_way[peer].wait()
        self._started_at[peer] = self.runtime.now()
        self.exchanges += 1

        def done(result: bool | Failure) -> None:
            if isinstance(result, Failure):
                self.outcomes[Outcome.FAILED] += 1
                self._log.failure(
                    "internal error during gossip with {peer}; trying again",
                    failure=result,
                    peer=peer,
                )
            self.under_way.pop(peer).wake(result is True)

        ensureDeferred(self._exchange(peer)).addBoth(done)
        return ended

    async def _exchange(self, peer: Name) -> bool:
        try:
            outcome = await self._exchange_with(peer)
        except PeerUnreachable:
            # Log nothing here: one line is logged when the peer is believed dead.
            outcome = Outcome.UNREACHABLE
        except DiskFull:
            outcome = Outcome.DISK_FULL
            self._log.debug("no disk space for the data that {peer} sent", peer=peer)
        except PeerError as error:
            timed_out = isinstance(error, PeerTimedOut)
            outcome = Outcome.TIMED_OUT if timed_out else Outcome.BAD
            # A node that stops closes its connections, and another node may get its
            # address.
            members = self.members
            has_stop = self.messenger.is_stopping or members.peer(peer).is_stopping
            if peer in members.peers and not has_stop:
                self.problems.warn(peer, error)
        self.outcomes[outcome] += 1
        self._pass_on_signs_of_life(peer)
        return outcome in (Outcome.EQUAL, Outcome.EXCHANGED)

    def _pass_on_signs_of_life(self, peer: Name) -> None:
        for name in self.idle_peers.to_inform(peer):
            self.start(name)

    async def _exchange_with(self, peer: Name) -> Outcome:
        messenger, replica = self.messenger, self.replica
        mine, vv = messenger.header(), replica.durable.vv
        view = self.members.reported_view
        moment = self.runtime.moment()
        hello = await self._ask(peer, Hello(mine))
        if not isinstance(hello, HelloAnswer):
            return Outcome.REFUSED
        if hello.poll_me:
            ensureDeferred(self.polls.poll(peer))
        if hello.vectors is None:
            self._learn_equal_digest(
                peer, mine, hello.header, vv, view, asked_at=moment.steady_s
            )
            self.replica_set.learn_writes(peer, moment, vv, hello.acknowledged(vv))
            self.idle_peers.exchanged(peer, self._started_at[peer], hello.header.digest)
            return Outcome.EQUAL
        if self._is_wiped_ex_member(peer, View(hello.vectors.view)):
            return Outcome.REFUSED
        if self._learn(peer, hello.vectors):
            peer_vv = hello.vectors.vv
            acked_vv = hello.acknowledged(vv)
            self.replica_set.learn_writes(peer, moment, peer_vv, acked_vv)
        # Skip the deltas if nothing has changed: the digests of a proxy and a replica
        # differ even if both are idle.  But a peer that cannot connect to this node
        # learns only from an exchange which writes it lacks.
        if self.idle_peers.has_no_news(peer, hello.header.digest) and not hello.poll_me:
            outcome = Outcome.EQUAL
        else:
            outcome = await self._swap_deltas(peer, hello.header, hello.vectors)
        if outcome is not Outcome.REFUSED:
            self.idle_peers.exchanged(peer, self._started_at[peer], hello.header.digest)
        return outcome

    async def _swap_deltas(
        self, peer: Name, header: Header, vectors: Vectors
    ) -> Outcome:
        """
        Send a peer the writes that it lacks, and take the writes that this node lacks.
        """
        messenger, replica = self.messenger, self.replica
        is_cross_site = crosses_sites(self.members, peer)
        delta, is_too_large = self._delta_for(peer, header, vectors)
        asked_at = self.runtime.now()
        answer = await self._ask(
            peer,
            Exchange(
                header=messenger.header(),
                vectors=messenger.vectors(peer),
                delta=delta,
                pull_me=is_too_large,
                one_part=is_cross_site or not self.delta_receiver.wants_parts,
                wants=replica.holds_all and self.standing.pulling,
            ),
        )
        if not isinstance(answer, ExchangeAnswer):
            return Outcome.REFUSED
        self._learn(peer, answer.vectors)
        if answer.delta is not None:
            await self._apply_delta(peer, answer.delta, answer.vectors, asked_at)
        elif is_cross_site:
            self._pull_large(peer, answer.vectors)
        return Outcome.EXCHANGED

    def _pull_large(self, peer: Name, vectors: Vectors) -> None:
        """
        Pull a delta that a peer at another site has withheld, and then take the peer's
        vectors as its report of the writes that it has (R12).  Gossip with the peer
        goes on meanwhile (R41).
        """
        members, replica_set = self.members, self.replica_set
        if not (self.replica.holds_all and self.standing.pulling):
            return
        state = replica_set.of(peer)
        before = members.last_loss, state.reported_at

        def on_pulled(_: bool) -> None:
            if (members.last_loss, state.reported_at) == before:
                replica_set.learn_report(peer, vectors)

        connect_s = self.runtime.settings.gossip_connect_s
        self.pulls.pull(peer, connect_s=connect_s, large=True).addCallback(on_pulled)

    def _is_wiped_ex_member(self, peer: Name, peer_view: View) -> bool:
        """
        Whether a peer is a removed member that has restarted with an empty store.

        Such a peer must not get this node's view, or it would take part in the cluster
        again.
        """
        members = self.members
        if peer in members.peers or peer_view.shares_name(members.view):
            return False
        members.peer(peer).view = peer_view
        return True

    async def _ask(self, peer: Name, request: Hello | Exchange) -> PeerAnswer:
        settings = self.runtime.settings
        return await self.messenger.ask(
            peer,
            request,
            connect_s=settings.gossip_connect_s,
            total_s=settings.gossip_total_s,
        )

    def _delta_for(
        self, peer: Name, header: Header, vectors: Vectors
    ) -> tuple[Delta | None, bool]:
        """
        Make the delta that a peer lacks, if it fits into one part.

        :returns: the delta, and whether the peer should pull it instead, as it is too
            large.
        """
        if not header.holds_all or self._awaits_push(header, vectors):
            return None, False
        try:
            delta = self.delta_sender.offer(peer, vectors.vv, one_part=True)
        except ValueDamaged as error:
            self.problems.warn(peer, error)
            return None, False
        return delta, delta is None

    def _awaits_push(self, header: Header, vectors: Vectors) -> bool:
        """Whether a delta would repeat a large value that is being pushed to a peer."""
        is_serving = header.standing is Standing.SERVING
        return is_serving and self.large_values.is_under_way(vectors.vv)

    def register(self, answerers: Answerers) -> None:
        """Answer ``Exchange``."""
        answerers.add(
            Exchange, lambda asker, request: self.answer_exchange(asker.name, request)
        )

    def answer_hello(self, peer: Name, request: Hello) -> HelloAnswer:
        """Compare the digests, and send the vectors only if they differ."""
        header = self.messenger.header()
        is_equal = request.header.digest == header.digest
        vectors = None if is_equal else self.messenger.vectors(peer)
        # A node with a full disk does not compete for the site's lock: it would fetch
        # in vain, and hold up its site.
        may_object = request.fetches and not self.committer.falls_behind
        objects = may_object and self.pulls.site_lock.objects(peer)
        return HelloAnswer(header, vectors, objects, poll_me=self.polls.expects(peer))

    def heard_hello(self, peer: Name, request: Hello) -> None:
        """
        Learn from a ``Hello``.  If the digests are equal, the sender has the same data
        as this node.  The sender may also announce work that will block its event loop.
        """
        self.members.heard_gossip(peer)
        if request.blocks:
            self.members.expect_silence(peer)
        if not request.awaits:
            self._pass_on_signs_of_life(peer)
        mine = self.messenger.header()
        if request.header.digest == mine.digest:
            vv, view = self.replica.durable.vv, self.members.reported_view
            self._learn_equal_digest(
                peer, mine, request.header, vv, view, asked_at=None
            )

    async def answer_exchange(self, peer: Name, request: Exchange) -> ExchangeAnswer:
        """
        Apply the writes that the peer has sent, and return the writes that it lacks.
        """
        messenger = self.messenger
        self._learn(peer, request.vectors)
        if request.delta is not None:
            try:
                await self._apply_delta(
                    peer, request.delta, request.vectors, asked_at=None
                )
            except KVSError as error:
                self.problems.warn(peer, error)
        if request.pull_me and crosses_sites(self.members, peer):
            self._pull_large(peer, request.vectors)
        elif request.pull_me:
            self.pulls.pull_soon(peer)
        delta = None
        if request.wants and not self._awaits_push(request.header, request.vectors):
            delta = self.delta_sender.offer(
                peer, request.vectors.vv, one_part=request.one_part
            )
        return ExchangeAnswer(
            header=messenger.header(), vectors=messenger.vectors(peer), delta=delta
        )

    async def _apply_delta(
        self, peer: Name, delta: Delta, vectors: Vectors, asked_at: float | None
    ) -> None:
        """Apply a peer's delta, then take its vectors as its report (R12)."""
        boot_id = self.members.peer(peer).boot_id
        await self.delta_receiver.take(peer, delta, asked_at)
        # Ignore the report if the peer has restarted since: it may have lost its data.
        if self.members.peer(peer).boot_id == boot_id:
            self.replica_set.learn_report(peer, vectors)

    def _learn(self, peer: Name, vectors: Vectors) -> bool:
        """
        Record the view, the retired actors and the vectors that a peer has sent.

        :returns: whether the vectors say what the peer has: both nodes agree on which
            writes are lost (R28).
        """
        replica_set, replica, view = self.replica_set, self.replica, View(vectors.view)
        known_view, self.members.peer(peer).view = self.members.peer(peer).view, view
        if vectors.retired:
            known = replica.applied.retired
            replica.retire(Retired.decode(vectors.retired, known=known))
            self.committer.kick()
        self.standing.view_changed(self.view_changes.adopt(view, vectors.replica_count))
        if not self.lost_writes.learn(peer, vectors.cuts):
            if self.members.view.removed(peer):
                # Keep the peer's old view: its removal counts as confirmed only when
                # its last version vector is known (R34).
                self.members.peer(peer).view = known_view
            return False
        replica_set.of(peer).heard_clock(vectors)
        self.standing.heard_dropped(peer, vectors.dropped)
        self.messenger.learn_vv(peer, vectors.vv)
        replica_set.learn_report(peer, vectors)
        if not replica.holds_all:
            # Record both vectors: the peer's version vector may cover a write without
            # the writes that it depends on (H7).
            replica.hear_clock(vectors.clock)
            replica.hear_clock(vectors.vv)
        return True

    def _learn_equal_digest(
        self,
        peer: Name,
        mine: Header,
        theirs: Header,
        vv: VersionVector,
        view: View,
        *,
        asked_at: float | None,
    ) -> None:
        """
        Record that a peer's digest equals the digest of this node: the peer has exactly
        the writes ``vv``, which counts as an empty delta.

        :param view: the view that went into the digest; the peer may not know a later
            one (R15).
        :param asked_at: when this node asked for the peer's digest, if it did.
        """
        replica_set = self.replica_set
        self.members.peer(peer).view = view
        self.messenger.learn_vv(peer, vv)
        # Check ``keeps``, because this node may have just begun to drop its data.
        if theirs.whole and replica_set.keeps(vv):
            replica_set.of(peer).reported(vv, self.runtime.now())
        is_checkable = mine.live_hash is not None and theirs.live_hash is not None
        if is_checkable and mine.live_hash != theirs.live_hash:
            self.hash_mismatches += 1
            if self.problems.may_log("data differs", peer, every_s=60):
                self._log.error(
                    "{peer} has received the same writes, but its data differs: this "
                    "is a bug; find out which node is wrong, save its keys with kvs "
                    "export --node, stop it, move its data directory away and start "
                    "it; the cluster then loses what only that node has",
                    peer=peer,
                )
        # With K=1 accept a proxy, too: no other member stores the data, but every
        # member knows which node is first in the view.
        if self.replica.holds_all and (theirs.holds_all or self.members.k == 1):
            self.standing.delta_applied(peer, theirs.standing, asked_at)

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_exchanges",
            "Gossip exchanges that this node has started, by outcome.",
            self.outcomes,
            "outcome",
        )
        yield counter(
            "kvs_hash_mismatches",
            "Times that a peer had received the same writes but had different data: a "
            "broken disk or a bug; see the log.",
            self.hash_mismatches,
        )
