"""
The replica set as this node sees it: its own replica and store, and which writes each
peer has.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import NEVER, Moment, Runtime
from twisted_kvs.core.causality import (
    EMPTY,
    Actor,
    Dot,
    Name,
    VersionVector,
    covers,
    join,
    leq,
)
from twisted_kvs.core.cluster.gossip import digest
from twisted_kvs.core.gc.retired_actors import NOTHING
from twisted_kvs.core.messages.peer import Bypass, Cap, RedisAddress, Standing, Vectors
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import WriteAges
from twisted_kvs.storage.api import Storage
from twisted_kvs.storage.committer import Committer


@dataclass(slots=True)
class CaughtUp:
    """
    Tracks how fresh this node's copy of one peer's writes is: the latest moment at
    which the peer had nothing that this node lacks now.
    """

    _until: Moment = NEVER
    _ahead: list[tuple[Moment, VersionVector]] = field(default_factory=list)
    """The freshness points that this node has yet to reach: a moment, and the peer's
    version vector at that moment.  The node is up to date with the peer as of that
    moment as soon as it has all writes of the vector."""

    def told(self, asked_at: Moment, had: VersionVector, mine: VersionVector) -> None:
        """
        Record which writes a peer had (the version vector ``had``) when this node asked
        it; once this node has them, it is up to date with the peer as of ``asked_at``.

        :param mine: this node's durable version vector.
        """
        self.until(mine)
        # Under constant writes each new vector is a little ahead of this node.  So keep
        # the oldest until it is covered; a read may be waiting for one of the latest.
        del self._ahead[1:-2]
        self._ahead.append((asked_at, had))

    def until(self, mine: VersionVector) -> Moment:
        """
        Return the latest moment at which the peer had no write that the version vector
        ``mine`` lacks; ``NEVER`` if that is unknown.
        """
        if reached := [at for at, had in self._ahead if leq(had, mine)]:
            self._until = max(self._until, *reached)
            self._ahead = [point for point in self._ahead if point[0] > self._until]
        return self._until


@dataclass(slots=True)
class PeerState:
    """What a peer has last reported about its data, role and process."""

    actor: Actor | None = None
    """The actor (writer identity of a process) under which the peer writes now."""
    retired: str = NOTHING
    """The name of the set of retired actors (writers that have ended) that the peer
    uses: its generation (R20)."""
    log: str = ""
    """A hash of all generations (states of the set of retired actors) that the peer
    knows; if it differs from this node's, gossip sends them."""
    clock_ahead_s: float = 0.0
    """Clock skew: how far the peer's wall clock is ahead of this node's.  The transit
    time of its last message makes this too small."""
    wall_us: int = 0
    """The peer's wall clock in its last message, in microseconds since the epoch."""
    release: str | None = None
    """The release of twisted-kvs that the peer runs; None until it has sent a
    header."""
    auth: bytes | None = None
    """The fingerprint of the peer's auth file: ``Header.auth`` of its last message."""
    cap: Cap | None = None
    """The peer's size limit for stored data, with its eviction policy; None if it has
    no limit (R45)."""
    bypass: Bypass | None = None
    """The peer's record of the absent members that its compaction has stopped waiting
    for, so that they may have missed deletes; None if there are none (R45)."""
    purged: Bypass | None = None
    """The peer's last notice that it has dropped tombstones while this node was away
    (``bypass``) that this node has dealt with, by evicting the values that may have
    been deleted meanwhile."""
    lag_s: float = 0.0
    """The event loop lag that the peer has last reported (R40)."""
    hears_double: bool = False
    """Whether the peer gets messages from two processes that both use this node's name;
    no writes are declared lost meanwhile (R28)."""
    standing: Standing = Standing.LAGGING
    place: int = 0
    """The peer's place in the failover order of the primary; 0: it cannot be the
    primary (R23)."""
    redis: RedisAddress | None = None
    """The address at which the peer accepts Redis clients; None if it accepts none."""
    holds_all: bool = False
    vv: VersionVector = field(default_factory=dict)
    """The peer's last known version vector; empty after it has restarted."""
    report: VersionVector | None = None
    """The version vector of the writes that the peer has confirmed to have; compaction
    waits for it (R12).  None if it has confirmed none since any peer restarted."""
    reported_at: float = -math.inf
    """When this node last accepted the peer's report of the writes that it has, which
    compaction waits for; in monotonic seconds."""

    acknowledged: CaughtUp = field(default_factory=CaughtUp)
    """Tracks the latest moment as of which this node has all writes that the peer had
    acknowledged to clients; bounds the staleness of reads (R25)."""
    stored: CaughtUp = field(default_factory=CaughtUp)
    """Tracks the latest moment as of which this node has all writes that the peer had
    on its disk; used to detect lost writes (R28)."""
    cuts: VersionVector = field(default_factory=dict)
    """The lost writes that the peer has stopped waiting for: for each actor, the last
    counter before them.  Shows whether the peer agrees with this node on what is lost
    (R28)."""
    named: VersionVector = field(default_factory=dict)
    """The version vector of all writes that the peer has heard of, received or not,
    with all that they causally depend on; used to detect lost writes (R28)."""

    def restarted(self) -> None:
        """Forget what the peer may have lost by restarting."""
        self.standing, self.place = Standing.LAGGING, 0
        self.vv = EMPTY
        self.actor = self.redis = self.release = None
        self.retired, self.log = NOTHING, ""


class ReplicaSet:
    """A set of replicas that hold the same keys, from the view of this node."""

    _log = Logger()

    def __init__(
        self,
        runtime: Runtime,
        members: Members,
        *,
        replica: Replica,
        storage: Storage,
        committer: Committer,
    ) -> None:
        self.replica = replica
        self.storage = storage
        self.committer = committer
        self._runtime = runtime
        self._members = members
        self._states: dict[Name, PeerState] = {}
        self._digest: tuple[object, bytes] | None = None
        self.clashed = False
        """Whether this node has found foreign writes under its own identity, as after
        cloning a machine, and has not yet repaired that and told its peers (R28)."""
        self.hash_mismatches = 0
        """How often the self-check found a peer with the same version vector but
        different data (R17)."""
        self.write_ages = WriteAges()
        self.write_ages.found(replica.durable.vv, runtime.me, runtime.now())

    def of(self, peer: Name) -> PeerState:
        """Return the state of a peer; created on first use."""
        found = self._states.get(peer)
        if found is None:
            found = self._states[peer] = PeerState()
        return found

    def forget_strangers(self) -> None:
        """Drop the recorded state of nodes that were never members of this cluster."""
        for name in [n for n in self._states if not self._members.view.knows(n)]:
            del self._states[name]

    def restarted(self, peer: Name) -> None:
        """
        After a peer's restart, forget the state that it may have lost.  Also forget
        which writes all peers have confirmed to have, so that compaction waits for new
        confirmations (R12).
        """
        self.of(peer).restarted()
        for state in self._states.values():
            state.report = None

    def forget_reports(self) -> None:
        """
        When this node drops its data, forget which writes the peers have confirmed to
        have, and how far this node had caught up with them; both are invalid then.
        """
        for state in self._states.values():
            state.report = None
            state.acknowledged, state.stored = CaughtUp(), CaughtUp()

    def bypassed_by(self) -> PeerState | None:
        """
        Return a peer whose compaction went on while this node was away, and so may have
        dropped the tombstones of values that this node still stores.  Until this node
        has evicted those values, it exchanges no deltas (missing writes) (R45).
        """
        members, vv = self._members, self.replica.durable.vv
        if not self._runtime.settings.evicts or self.committer.full or members.removed:
            return None
        for state in self._states.values():
            if (
                (bypass := state.bypass) is not None
                and bypass != state.purged
                and members.me in bypass.members
                and not leq(bypass.writes_in(vv), bypass.had)
            ):
                return state
        return None

    def serving_peers(self) -> list[Name]:
        """
        List the other live replicas that have caught up (are serving), in view order.

        Peers that clients' requests avoid after a recent failure are left out.
        """
        members = self._members
        return [
            name
            for name in members.replicas()
            if name != members.me
            and self.of(name).standing is Standing.SERVING
            and not members.skipped(name)
        ]

    def copies(self, dot: Dot) -> int:
        """Return how many replicas are known to have a write on disk."""
        return len(self.holders(dot))

    def holders(self, dot: Dot) -> list[Name]:
        """List the replicas that are known to have a write on disk."""
        return [n for n in self._members.replicas() if covers(self.vv_of(n), dot)]

    def vv_of(self, name: Name) -> VersionVector:
        """
        Return the version vector of the writes that a node, maybe this one, is known to
        have on disk.
        """
        return self.replica.durable.vv if name == self._members.me else self.of(name).vv

    def told(
        self,
        peer: Name,
        asked_at: Moment,
        stored: VersionVector,
        acknowledged: VersionVector | None,
    ) -> None:
        """
        Record which writes a peer had when this node asked it, to bound staleness and
        to detect lost writes.

        :param asked_at: when the request was sent.
        :param stored: the peer's version vector.
        :param acknowledged: covers all writes that the peer had acknowledged by then;
            None if that is unknown.
        """
        state, mine = self.of(peer), self.replica.durable.vv
        state.stored.told(asked_at, stored, mine)
        if acknowledged is not None:
            state.acknowledged.told(asked_at, acknowledged, mine)

    def has_all_until(self, peer: Name) -> Moment:
        """
        Return the latest moment up to which this node has every write that a peer had
        acknowledged (R25).

        :returns: ``NEVER`` if that is unknown.
        """
        return self.of(peer).acknowledged.until(self.replica.durable.vv)

    def digest(self) -> bytes:
        """
        Return the hash that gossip compares to see whether two nodes are in sync.

        It covers the current view and K, and the durable version vector, retired actors
        and cuts (starts of lost writes).
        """
        durable, view = self.replica.durable, self._members.reported_view
        count = self.replica.membership.replica_count if view.entries else None
        key = (durable.vv, view, count, durable.retired.log, durable.cuts)
        if self._digest is None or self._digest[0] != key:
            made = digest(
                durable.vv,
                view,
                count,
                retired=durable.retired.log,
                cuts=durable.cuts,
            )
            self._digest = (key, made)
        return self._digest[1]

    def lag_s(self, peer: Name) -> float | None:
        """
        Return a peer's replication lag: the age of the oldest write of this node that
        the peer has not confirmed.

        :returns: seconds since that write became durable here; 0.0 if the peer has
            confirmed all; None for a proxy, which does not store them.
        """
        state = self.of(peer)
        if not state.holds_all:
            return None
        return self.write_ages.oldest_lacking_s(state.vv, self._runtime.now())

    def share_generation(self) -> None:
        """
        Start to abbreviate the current generation (set of retired actors) by one marker
        in clients' causal payloads (R20).

        That happens once every member has reported that it knows the generation.  A
        member never forgets a generation, unless it loses its disk: then it marks its
        answers as stale until it has learned the generation again.
        """
        head = self.replica.durable.retired.head
        if head != self.replica.shared_generation and all(
            self.of(peer).retired == head for peer in self._members.peers
        ):
            self.replica.share(head)
            self.committer.kick()

    def learn_report(self, peer: Name, vectors: Vectors) -> None:
        """
        Record a peer's version vector as its confirmation of those writes, which
        compaction waits for; but only if this node has all of them, too (R12).

        Otherwise writes that the peer made earlier may still be under way (hole H17).
        This node must also have the writes that the peer has dropped, because all
        replicas had them, while this node was away.
        """
        if self.keeps(vectors.vv) and self.keeps(vectors.dropped):
            state = self.of(peer)
            state.report, state.reported_at = vectors.vv, self._runtime.now()
            # Only a proxy that stores nothing reports its clock: one that stores writes
            # would build on them, however old they are (R34).
            if not state.holds_all and not vectors.vv:
                state.report = join(vectors.clock, vectors.vv)

    def keeps(self, vector: VersionVector) -> bool:
        """
        Return whether this node has the writes of ``vector`` on disk, and no pending
        commit drops them, as when a replica becomes a proxy.
        """
        replica = self.replica
        return leq(vector, replica.durable.vv) and leq(vector, replica.applied.vv)

    def notice_clash(self, peer: Name, vv: VersionVector) -> None:
        """
        Take a new writer identity (incarnation) if a peer has writes under the present
        one that this node never made, as after cloning a machine (R1).
        """
        clashes = self.replica.writers.clash(vv)
        if clashes:
            self._log.error(
                "{peer} has writes under this node's identity {actor} that this node "
                "never made; continuing under a new identity (this happens when a "
                "running machine is cloned or restored from a snapshot)",
                peer=peer,
                actor=self.replica.actor,
            )
            self.replica.take_incarnation(self._runtime.rng)
            # All nodes rewrite their versions above these cuts, so the writes of both
            # clones survive.
            self.replica.cuts.hear(clashes)
            self.clashed = True
