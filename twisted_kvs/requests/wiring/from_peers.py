"""Creates the parts that answer peers, and lets each part register its messages."""

from __future__ import annotations

from collections.abc import Callable

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.eviction.wiring import EvictionParts
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.messaging.answerers import Answerers
from twisted_kvs.replication.wiring import ReplicationParts
from twisted_kvs.requests.early_answers.for_peers import AcknowledgedWrites
from twisted_kvs.requests.from_peers.dispatch import PeerDispatcher
from twisted_kvs.requests.from_peers.forwarded import ForwardedRequests
from twisted_kvs.requests.from_peers.gossip import IncomingHellos, IncomingPulls
from twisted_kvs.requests.from_peers.pushes import IncomingPushes
from twisted_kvs.requests.from_peers.trial_commits import TrialCommits

from .requests import RequestParts


class PeerParts(Parts):
    """The parts of ``from_peers/``."""

    def __init__(
        self,
        cluster: ClusterParts,
        replication: ReplicationParts,
        eviction: EvictionParts,
        requests: RequestParts,
        *,
        register_others: Callable[[Answerers], None],
    ) -> None:
        """:param register_others: adds the messages that higher packages answer."""
        routing, local, reading = requests.routing, requests.local, requests.reading
        writing, redis = requests.writing, requests.redis
        runtime, members = cluster.runtime, cluster.members
        replica, committer = cluster.replica, cluster.committer
        self.forwarded = ForwardedRequests(
            runtime,
            members,
            replica,
            replication.standing,
            replication.primary_order,
            replication.pushes,
            local.door,
            routing.router,
            reading.replica_reads,
            writing.replica_writes,
            routing.second_tries,
        )
        self.acknowledged = AcknowledgedWrites(runtime, committer, local.early_answers)

        # ``PeerDispatcher`` fails if a message has no answerer.
        answerers = Answerers(routing.in_flight.run)
        IncomingHellos(
            members,
            replica,
            replication.gossip,
            replication.peer_vectors,
            replication.exchanges,
            replication.takeover,
            routing.keepalive,
            self.forwarded,
            self.acknowledged,
        ).register(answerers)
        IncomingPulls(
            replica,
            replication.messenger,
            replication.delta_sender,
            replication.primary_copies,
            self.acknowledged,
        ).register(answerers)
        IncomingPushes(
            replication.push_receiver, replication.compactor, reading.events
        ).register(answerers)
        self.trials = TrialCommits(members, replica, committer, replication.probes)
        self.trials.register(answerers)
        replication.gossip.register(answerers)
        replication.delta_sender.register(answerers)
        replication.polls.register(answerers)
        replication.large_values.register(answerers)
        eviction.outdated.register(answerers)
        self.forwarded.register(answerers)
        reading.export_sources.register(answerers)
        routing.voter.register(answerers)
        writing.blocked.register(answerers)
        redis.confirmations.register(answerers)
        redis.pubsub.register(answerers)
        register_others(answerers)
        self.dispatcher = PeerDispatcher(
            runtime=runtime,
            replica=replica,
            committer=committer,
            in_flight=routing.in_flight,
            protocol=cluster.protocol,
            messenger=replication.messenger,
            problems=replication.problems,
            direct_answers=reading.direct_answers,
            answerers=answerers,
        )
