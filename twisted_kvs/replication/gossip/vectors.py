"""
Records what gossip tells a node about a peer: which writes it has, its view, and which
writes it has given up as lost (its cuts).

Compaction, catch-up and the bound on staleness all rely on this knowledge.  Most
exchanges carry only a digest, a hash of the version vector and the view.  If a peer's
digest equals this node's own, the peer has the same writes.  Both should then have the
same data, too, so this module also compares their checksums and logs a difference.

Rules: R12, stable; R15, roles; R17, self-check; R28, lost writes;
R34, garbage collection in CRDTs.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from twisted.logger import Logger

from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.view_changes import ViewChanges
from twisted_kvs.core.causality import (
    Name,
    VersionVector,
)
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.gc.retired_actors import Retired
from twisted_kvs.core.messages.peer import (
    Header,
    Hello,
    HelloAnswer,
    Vectors,
)
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.metrics import Metric, counter
from twisted_kvs.replication.lost_writes import LostWrites
from twisted_kvs.replication.messaging.messenger import Messenger
from twisted_kvs.replication.messaging.peer_problems import PeerProblems
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Moment, Runtime
from twisted_kvs.storage.committer import Committer


class OwnState(NamedTuple):
    """The header of this node at one moment, and what went into its digest."""

    header: Header
    vv: VersionVector
    view: View
    at: Moment


@dataclass(eq=False, repr=False)
class PeerVectors:
    """Passes the vectors of peers to the parts that depend on them."""

    _log = Logger()

    runtime: Runtime
    members: Members
    replica_set: ReplicaSet
    replica: Replica
    committer: Committer
    standing: OwnStanding
    view_changes: ViewChanges
    messenger: Messenger
    lost_writes: LostWrites
    problems: PeerProblems

    def __post_init__(self) -> None:
        self.hash_mismatches = 0
        """How often the self-check found a peer with the same version vector but
        different data."""

    def own_state(self) -> OwnState:
        """Return the present state of this node, to compare a peer's digest with."""
        return OwnState(
            self.messenger.header(),
            self.replica.durable.vv,
            self.members.reported_view,
            self.runtime.moment(),
        )

    def learn_hello(self, peer: Name, hello: Hello) -> None:
        """Record that a peer has the same data as this node, if the digests say so."""
        mine = self.own_state()
        if hello.header.digest == mine.header.digest:
            self._learn_equal_digest(peer, mine, hello.header, asked_at=None)

    def learn_equal_answer(
        self, peer: Name, mine: OwnState, answer: HelloAnswer
    ) -> None:
        """Record that a peer had the same writes as this node in the state ``mine``."""
        self._learn_equal_digest(peer, mine, answer.header, asked_at=mine.at.steady_s)
        self.standing.heard_equal(peer, mine.vv, mine.at.steady_s)
        acked_vv = answer.acknowledged(mine.vv)
        self.replica_set.learn_writes(peer, mine.at, mine.vv, acked_vv)

    def learn_different_answer(
        self, peer: Name, mine: OwnState, answer: HelloAnswer
    ) -> None:
        """Record the vectors with which a peer has answered the digest of ``mine``."""
        assert answer.vectors is not None
        if self.learn(peer, answer.vectors):
            acked_vv = answer.acknowledged(mine.vv)
            self.replica_set.learn_writes(peer, mine.at, answer.vectors.vv, acked_vv)

    def is_wiped_ex_member(self, peer: Name, peer_view: View) -> bool:
        """
        Whether a peer is a removed member that has restarted with an empty store.

        Such a peer must not get this node's view, or it would take part in the cluster
        again.
        """
        members = self.members
        if peer in members.peers or peer_view.shares_name(members.view):
            return False
        members.record_view(peer, peer_view)
        return True

    def learn(self, peer: Name, vectors: Vectors) -> bool:
        """
        Record the view, the retired actors and the vectors that a peer has sent.

        :returns: whether the vectors say what the peer has: both nodes agree on which
            writes are lost.
        """
        replica_set, replica, view = self.replica_set, self.replica, View(vectors.view)
        known_view = self.members.peer(peer).view
        self.members.record_view(peer, view)
        if vectors.retired:
            known = replica.applied.retired
            replica.retire(Retired.decode(vectors.retired, known=known))
            self.committer.kick()
        self.standing.view_changed(self.view_changes.adopt(view, vectors.replica_count))
        if not self.lost_writes.learn(peer, vectors.cuts):
            if self.members.view.removed(peer):
                # Keep the peer's old view: its removal counts as confirmed only when
                # its last version vector is known.
                self.members.record_view(peer, known_view)
            return False
        replica_set.of(peer).heard_clock(vectors)
        self.standing.heard_dropped(peer, vectors.dropped)
        self.messenger.learn_vv(peer, vectors.vv)
        replica_set.learn_report(peer, vectors)
        if not replica.holds_all:
            # Record both vectors: the peer's version vector may cover a write without
            # the writes that it depends on.
            replica.hear_clock(vectors.clock)
            replica.hear_clock(vectors.vv)
        return True

    def _learn_equal_digest(
        self, peer: Name, mine: OwnState, theirs: Header, *, asked_at: float | None
    ) -> None:
        """
        Record that a peer's digest equals the digest of this node: the peer has exactly
        the writes ``mine.vv``, which counts as an empty delta.

        :param asked_at: when this node asked for the peer's digest, if it did.
        """
        replica_set, vv = self.replica_set, mine.vv
        # Take the view that went into the digest: the peer may not know a later one.
        self.members.record_view(peer, mine.view)
        self.messenger.learn_vv(peer, vv)
        # Check ``keeps``, because this node may have just begun to drop its data.
        if theirs.whole and replica_set.keeps(vv):
            replica_set.of(peer).reported(vv, self.runtime.now())
        self._check_same_data(peer, mine.header, theirs)
        # With K=1 accept a proxy, too: no other member stores the data, but every
        # member knows which node is first in the view.
        if self.replica.holds_all and (theirs.holds_all or self.members.k == 1):
            self.standing.delta_applied(peer, theirs.standing, asked_at)

    def _check_same_data(self, peer: Name, mine: Header, theirs: Header) -> None:
        """Report a peer that has the same writes, but other data."""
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

    def metrics(self) -> Iterator[Metric]:
        yield counter(
            "kvs_hash_mismatches",
            "Times that a peer had received the same writes but had different data: a "
            "broken disk or a bug; see the log.",
            self.hash_mismatches,
        )
