"""
Records which writes each peer has, so that compaction forgets no delete too early.

Compaction removes a tombstone once every member has reported that it has the delete.
It is not enough to take a peer's version vector as that report::

    B    PUT k x     at time 1; this write has not reached A yet
    A    DELETE k    at time 10; B receives it, and its version vector says so
    A    takes that vector as B's report, and compacts the tombstone
    A    receives x, which the tombstone would have beaten: k is back

So ``learn_report`` accepts a vector only when this node has every write in it.  A then
has ``x`` before it compacts, and ``k`` stays deleted.

This is A's ``PeerState`` for B in a cluster of two, while B makes its second write::

                             A has     vv        report    standing    place
    before                   {B: 1}    {B: 1}    {B: 1}    SERVING     1
    B's vector arrives       {B: 1}    {B: 2}    {B: 1}    SERVING     1
    the write has arrived    {B: 2}    {B: 2}    {B: 2}    SERVING     1
    B restarts               {B: 2}    {}        None      LAGGING     0

``vv`` is what B has said last, and ``report`` what compaction may rely on.
``standing`` says whether B has caught up, and ``place`` is its rank in the failover
order, 0 for none.  A restart voids the reports of all peers: B may have lost its disk,
and its last writes are then only at other members, whose reports may be older.

Gossip calls ``learn_report``, and ``Messenger`` records the other fields.
``Compactor`` reads the reports, a write counts its ``copies``, and a read bounds its
staleness with ``has_all_until``.

The case is ``test_h17_a_digest_is_no_report``, and the check is
``test_h17_a_node_takes_for_a_report_only_what_it_has``, both in
``protocol/test_compaction.py``.  All cases:
``docs/internals/protocol/compaction.md``.

Rules: R12, stable; R25, staleness; R34, garbage collection in CRDTs;
R46, absent members.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import (
    Dot,
    Name,
    VersionVector,
    covers,
    join,
    leq,
)
from twisted_kvs.core.messages.peer import (
    Standing,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, WriteAges, gauge
from twisted_kvs.runtime.environment import Moment, Runtime
from twisted_kvs.storage.committer import Committer

from .peer_state import PeerState


@define(eq=False, repr=False, slots=False)
class ReplicaSet:
    """Holds the ``PeerState`` of each peer, and answers questions about all peers."""

    _runtime: Runtime
    _members: Members
    _replica: Replica
    _committer: Committer

    def __attrs_post_init__(self) -> None:
        self._states: dict[Name, PeerState] = {}
        self.write_ages = WriteAges()
        self.write_ages.load_stored(
            self._replica.durable.vv, self._runtime.me, self._runtime.now()
        )

    def of(self, peer: Name) -> PeerState:
        """Return the state of a peer; created on first use."""
        state = self._states.get(peer)
        if state is None:
            state = self._states[peer] = PeerState()
        return state

    def forget_non_members(self) -> None:
        """Forget peers that were never in the view."""
        for name in [n for n in self._states if not self._members.view.knows(n)]:
            del self._states[name]

    def restarted(self, peer: Name) -> None:
        """
        Forget what a restarted peer may have lost, and the reports of all peers.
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

    def bypassed_by(self) -> Name | None:
        """
        Return a live peer that has dropped the tombstones of evictions while this node
        was away, so that this node may have outdated writes.  This node exchanges no
        deltas until it has evicted these writes.
        """
        members, vv = self._members, self._replica.durable.vv
        if (
            not self._runtime.settings.evicts
            or self._committer.is_failing
            or members.removed
        ):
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
        """
        List the other replicas that are alive and have caught up (are serving), in view
        order.  Leave out replicas that are avoided after a failed message.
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
        """Return the writes that a node, maybe this one, is known to have on disk."""
        return (
            self._replica.durable.vv if name == self._members.me else self.of(name).vv
        )

    def learn_writes(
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
        self.of(peer).learn_writes(
            asked_at, stored, acknowledged, self._replica.durable.vv
        )

    def has_all_until(self, peer: Name) -> Moment:
        """
        Return the latest moment up to which this node has every write that a peer had
        acknowledged.

        :returns: ``NEVER`` if that is unknown.
        """
        return self.of(peer).acknowledged.until(self._replica.durable.vv)

    def last_lease(self, peer: Name) -> Moment:
        """Like ``has_all_until``, for the last moment at which a peer gave a lease."""
        return self.of(peer).leased.until(self._replica.durable.vv)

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

    def learn_report(self, peer: Name, vectors: Vectors) -> None:
        """
        Accept a peer's vectors as its report for compaction, if this node has all
        writes that they cover.

        Without this condition, an earlier write of the peer could arrive after the
        tombstone that beats it is gone.  This node must also have the writes that the
        peer has dropped on becoming a proxy.  All replicas had these writes, but this
        node may have been away then.
        """
        if self.keeps(vectors.vv) and self.keeps(vectors.dropped):
            state, report = self.of(peer), vectors.vv
            # Only a proxy that stores nothing reports its causal clock, the writes that
            # it has heard of.  A proxy that stores writes would build on them, however
            # old they are.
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

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_clock_ahead_seconds",
            "How far the wall clock of a member is ahead of this node's, about.",
            {peer: self.of(peer).clock_ahead_s for peer in sorted(self._members.peers)},
            "peer",
        )
