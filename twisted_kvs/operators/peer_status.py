"""What a node reports about each peer: whether it is alive, and how far it lags."""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from typing import Literal

from attrs import define

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import EMPTY, Name, VersionVector, join, leq
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.status import Peer
from twisted_kvs.metrics import Metric, gauge
from twisted_kvs.replication.replica_set import ReplicaSet
from twisted_kvs.runtime.environment import Runtime


@define(eq=False, repr=False, slots=False)
class PeerStatus:
    """Describes the peers of a node for operators; it changes nothing."""

    _runtime: Runtime
    _members: Members
    _replica_set: ReplicaSet
    _replica: Replica

    def lags_s(self) -> dict[str, float]:
        """
        Return the replication lag of each other replica: the age of this node's oldest
        write that it has not confirmed.
        """
        peers = sorted(self._members.peers)
        lags = {peer: self._replica_set.lag_s(peer) for peer in peers}
        return {peer: lag for peer, lag in lags.items() if lag is not None}

    def peers(self) -> dict[str, Peer]:
        """Return what this node knows of each peer, in the order of their names."""
        return {peer: self._peer(peer) for peer in sorted(self._members.peers)}

    def metrics(self) -> Iterator[Metric]:
        yield gauge(
            "kvs_replication_lag_seconds",
            "Age of the oldest write of this node that a replica has not confirmed.",
            self.lags_s(),
            "peer",
        )
        compared = map(self._compare_auth_file, self._members.peers)
        yield gauge(
            "kvs_auth_file_mismatches",
            "Members whose auth file has other secrets than this one, or is missing.",
            sum(one not in {"same", None} for one in compared),
        )

    def _peer(self, peer: Name) -> Peer:
        state, durable = self._replica_set.of(peer), self._replica.durable.vv
        liveness = self._members.liveness
        heard_s = liveness.last_heard_s(peer, self._runtime.now())
        heard_s = None if liveness.is_presumed(peer) else heard_s
        ahead_s = round(state.clock_ahead_s, 3) if state.wall_us else None
        lag_s = self._replica_set.lag_s(peer)
        return Peer(
            alive=peer in self._members.alive(),
            site=self._members.site_of(peer) or None,
            round_trip_s=round(self._members.sites.round_trip_s(peer), 6) or None,
            release=state.release,
            auth_file=self._compare_auth_file(peer),
            heard_s_ago=None if heard_s is None else round(heard_s, 3),
            clock_ahead_s=ahead_s,
            standing=state.standing.name.lower(),
            hindrance=state.hindrance.name.lower() if state.hindrance else None,
            lag_s=None if lag_s is None else round(lag_s, 3),
            writes_behind=_writes_behind(durable, state.vv)
            if state.holds_all
            else None,
            equal=leq(durable, state.vv) and leq(state.vv, durable),
            only_copies=_writes_behind(state.vv, self._at_other_replicas(peer)),
        )

    def _at_other_replicas(self, peer: Name) -> VersionVector:
        others = [name for name in self._members.replicas() if name != peer]
        return reduce(join, map(self._replica_set.vv_of, others), EMPTY)

    def _compare_auth_file(
        self, peer: Name
    ) -> Literal["same", "different", "missing"] | None:
        """
        Return whether a peer accepts the same access tokens as this node.

        :returns: ``missing`` if only this node has an auth file; None if the peer has
            not said it yet.
        """
        mark = self._replica_set.of(peer).auth
        if mark is None:
            return None
        if mark in self._runtime.auth_marks():
            return "same"
        return "different" if mark else "missing"


def _writes_behind(mine: VersionVector, theirs: VersionVector) -> int:
    return sum(max(0, n - theirs.get(a, 0)) for a, n in mine.items())
