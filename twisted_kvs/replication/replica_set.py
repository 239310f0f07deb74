"""
The replica set as this node sees it: its own replica and store, and which writes each
peer has.  ``peer_state.py`` defines a peer's report.

Rules: R1, identity; R12, stable; R17, self-check; R20, retired actors; R25, staleness;
R28, lost writes; R34, garbage collection in CRDTs; R38, failover and handover;
R46, absent members.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define
from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Moment, Runtime
from twisted_kvs.core.causality import (
    EMPTY,
    Actor,
    Dot,
    Name,
    VersionVector,
    covers,
    including,
    join,
    leq,
    meet,
)
from twisted_kvs.core.cluster.gossip import digest
from twisted_kvs.core.messages.peer import (
    Standing,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, WriteAges, counter, gauge
from twisted_kvs.storage.committer import Committer

from .peer_state import PeerState
from .speculation import AppliedPush

TIER = 2**30
"""The places in the failover order come in tiers of this size: replicas with room,
then those that can only delete, then those that cannot store their peers' writes."""
LAG_MAX, STALLED_S = 2000, 10.0
"""How many writes a replica with a full disk may lack before deletes wait for it, and
for how long they wait while it stores none."""


@define(eq=False, repr=False, slots=False)
class ReplicaSet:
    """A set of replicas that hold the same keys, from the view of this node."""

    _log = Logger()

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _committer: Committer

    def __attrs_post_init__(self) -> None:
        self._states: dict[Name, PeerState] = {}
        self._digest: tuple[object, bytes] | None = None
        self.taken: AppliedPush | None = None
        self._shown = EMPTY
        self.clashed = False
        """Whether this node has found foreign writes under its own identity, as after
        cloning a machine, and has not yet repaired that and told its peers (R28)."""
        self.hash_mismatches = 0
        """How often the self-check found a peer with the same version vector but
        different data (R17)."""
        self.write_ages = WriteAges()
        self.write_ages.found(
            self._replica.durable.vv, self._runtime.me, self._runtime.now()
        )

    def of(self, peer: Name) -> PeerState:
        """Return the state of a peer; created on first use."""
        found = self._states.get(peer)
        if found is None:
            found = self._states[peer] = PeerState()
        return found

    def forget_strangers(self) -> None:
        """Forget peers that were never in the view."""
        for name in [n for n in self._states if not self._members.view.knows(n)]:
            del self._states[name]

    def restarted(self, peer: Name) -> None:
        """
        Forget what a restarted peer may have lost, and the reports of all peers (R12).
        """
        self.of(peer).restarted()
        for state in self._states.values():
            state.void_report()

    def forget_reports(self) -> None:
        """
        Forget the peers' reports, and how far this node has caught up with them; both
        are valid only while this node keeps its data.
        """
        for state in self._states.values():
            state.forget_progress()

    def outruns_full_disk(self) -> bool:
        """
        Whether bulk deletes and seals must wait for a replica whose disk is full.

        It would have to pull them as one delta, which takes room before it frees any.
        """
        now, waits = self._runtime.now(), False
        for name, state in self._states.items():
            # A replica has no place for a second after a commit has failed.
            is_full = state.place > TIER or (state.awaited and not state.place)
            if not (is_full and name in self._members.alive()):
                state.end_wait()
                continue
            has = sum(state.vv.values())
            if sum(self._replica.applied_vv.values()) - has <= LAG_MAX:
                state.begin_wait(-1, now)
            elif state.awaited is None or state.awaited[0] != has:
                state.begin_wait(has, now)
                waits = True
            else:
                waits |= now - state.awaited[1] < STALLED_S
        return waits

    def lacked_writes(self) -> dict[Name, int]:
        """Return how many of this node's writes each other replica may lack."""
        own = self._replica.writers.first
        return {
            name: own.counter - self.of(name).vv.get(own.actor, 0)
            for name in self._members.replicas()
            if name != self._members.me
        }

    def outruns_pushes(self) -> bool:
        """
        Whether a near replica will soon lack more of this node's writes than fit into
        one part of a delta.

        Gossip would then stage the writes that are being pushed, so that the replica
        stores them twice.  One that lacks more than a queue of pushes pulls anyway.
        """
        members, settings = self._members, self._runtime.settings
        return any(
            settings.delta_part_versions_max // 2
            < lag
            <= settings.push_queue_versions_max
            for name, lag in self.lacked_writes().items()
            if not (members.skipped(name) or members.sites.is_distant(name))
        )

    def bypassed_by(self) -> Name | None:
        """
        Return a live peer that may have dropped evictions which hide values of this
        node.  This node exchanges no deltas until it has evicted these values (R46).
        """
        members, vv = self._members, self._replica.durable.vv
        if not self._runtime.settings.evicts or self._committer.full or members.removed:
            return None
        for name, state in self._states.items():
            if (
                (bypass := state.bypass) is not None
                and bypass != state.purged
                and members.me in bypass.members
                and not leq(bypass.writes_in(vv), bypass.had)
                and name in members.alive()
            ):
                return name
        return None

    def serving_peers(self) -> list[Name]:
        """List the other live, serving replicas in view order, without skipped ones."""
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
        """Return the writes that a node, maybe this one, is known to have on disk."""
        return (
            self._replica.durable.vv if name == self._members.me else self.of(name).vv
        )

    def awaited_speculation(self) -> Dot | None:
        """
        Return the last write of a speculative push that the next primary should wait
        for: this node still commits it, and its sender, which has left the failover
        order, may have lost it (R38).
        """
        taken, limit_s = self.taken, 2 * self._runtime.settings.dead_after_s
        if taken is None or taken.commit <= self._replica.durable_commit:
            return None
        is_recent = self._runtime.now() < taken.at + limit_s
        return taken.last if is_recent and not self.of(taken.sender).place else None

    def note_shown(self, vector: VersionVector) -> None:
        """Record the writes that a peer has shown to a client in this node's place."""
        self._shown = join(self._shown, vector)

    def shown_by_peers(self) -> VersionVector:
        """Return those writes for as long as this node commits some of them."""
        if self._shown:
            replica = self._replica
            if leq(meet(self._shown, replica.applied_vv), replica.durable.vv):
                self._shown = EMPTY
        return self._shown

    def to_read_at(self, primary: Name | None) -> VersionVector:
        """
        Return the writes of this node's store that a read at the primary must see.

        Its own speculative push is left out, or all reads would wait for its disk.
        """
        has, taken = self._replica.durable.closed, self.taken
        is_last = taken and taken.sender == primary and has == taken.after
        return taken.before if taken and is_last else has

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
        self.of(peer).told(asked_at, stored, acknowledged, self._replica.durable.vv)

    def has_all_until(self, peer: Name) -> Moment:
        """
        Return the latest moment up to which this node has every write that a peer had
        acknowledged (R25).

        :returns: ``NEVER`` if that is unknown.
        """
        return self.of(peer).acknowledged.until(self._replica.durable.vv)

    def digest(self) -> bytes:
        """
        Return the hash that gossip compares: of the current view and K, and of the
        durable version vector, retired actors and cuts.
        """
        durable, view = self._replica.durable, self._members.reported_view
        count = self._replica.membership.replica_count if view.entries else None
        vv = durable.vv
        if self._replica.held_back is not None:
            # No peer may find this equal to its own, and so take it for a report (R12).
            vv = including(vv, (Actor(self._members.me), 1))
        vv = durable.retired.pack(vv, durable.retired.head)
        key = (vv, view, count, durable.retired.log, durable.cuts)
        if self._digest is None or self._digest[0] != key:
            made = digest(
                vv,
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
        Start to use the marker of the current generation in causal payloads (R20).

        That happens once every member has reported that it knows the generation.  A
        member never forgets a generation, unless it loses its disk: then it marks its
        answers as stale until it has learned the generation again.
        """
        head = self._replica.durable.retired.head
        if head != self._replica.shared_generation and all(
            self.of(peer).retired == head for peer in self._members.peers
        ):
            self._replica.share(head)
            self._committer.kick()

    def learn_report(self, peer: Name, vectors: Vectors) -> None:
        """
        Accept a peer's vectors as its report, if this node has all that they cover
        (R12).

        Otherwise writes that the peer made earlier may still be under way (hole H17).
        This node must also have the writes that the peer has dropped, because all
        replicas had them, while this node was away.
        """
        if self.keeps(vectors.vv) and self.keeps(vectors.dropped):
            state, report = self.of(peer), vectors.vv
            # Only a proxy that stores nothing reports its clock: one that stores writes
            # would build on them, however old they are (R34).
            if not state.holds_all and not vectors.vv:
                report = join(vectors.clock, vectors.vv)
            if vectors.held_back is not None:
                report = vectors.held_back
            state.reported(report, self._runtime.now())

    def keeps(self, vector: VersionVector) -> bool:
        """
        Return whether this node has the writes of ``vector`` on disk, and is not about
        to drop them.
        """
        replica = self._replica
        return leq(vector, replica.durable.vv) and leq(vector, replica.applied.vv)

    def notice_clash(self, peer: Name, vv: VersionVector) -> None:
        """
        Take a new incarnation if a peer has writes under the present one that this node
        never made, as after cloning a machine (R1).
        """
        clashes = self._replica.writers.clash(vv)
        if clashes:
            self._log.error(
                "{peer} has writes under this node's identity {actor} that this node "
                "never made; continuing under a new identity (this happens when a "
                "running machine is cloned or restored from a snapshot)",
                peer=peer,
                actor=self._replica.actor,
            )
            self._replica.take_incarnation(self._runtime.rng)
            # All nodes rewrite their versions above these cuts, so the writes of both
            # clones survive.
            self._replica.cuts.hear(clashes)
            self.clashed = True

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_hash_mismatches",
            "Times that a peer had received the same writes but had different data: a "
            "broken disk or a bug; see the log.",
            self.hash_mismatches,
        )
        yield gauge(
            "kvs_clock_ahead_seconds",
            "How far the wall clock of a member is ahead of this node's, about.",
            {peer: self.of(peer).clock_ahead_s for peer in sorted(self._members.peers)},
            "peer",
        )
