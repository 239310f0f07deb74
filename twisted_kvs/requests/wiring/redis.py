"""Creates the parts that send Redis commands as reads and writes."""

from __future__ import annotations

from functools import partial

from twisted_kvs.cluster.wiring import ClusterParts
from twisted_kvs.commands.table import DROP_EXPIRED, RESTORE
from twisted_kvs.metrics import Parts
from twisted_kvs.replication.wiring import ReplicationParts
from twisted_kvs.requests.background.active_expiry import ActiveExpiry
from twisted_kvs.requests.pattern_report import PatternReport
from twisted_kvs.requests.peers import Peers
from twisted_kvs.requests.pubsub import PubSub
from twisted_kvs.requests.queues.confirmations import Confirmations
from twisted_kvs.requests.queues.redelivery import Redelivery
from twisted_kvs.requests.steps.barriers import Barriers
from twisted_kvs.requests.steps.crossings import Crossings
from twisted_kvs.requests.steps.http_steps import HttpSteps
from twisted_kvs.requests.steps.node_steps import NodeSteps
from twisted_kvs.requests.steps.pop_barrier import PopBarrier
from twisted_kvs.requests.steps.receipt_removal import ReceiptRemover
from twisted_kvs.requests.steps.resending import StepResender
from twisted_kvs.requests.steps.routes import StepRoutes
from twisted_kvs.requests.steps.running import StepRunner
from twisted_kvs.requests.steps.sending import StepSender
from twisted_kvs.requests.steps.step_requests import StepRequests

from .local import LocalParts
from .reading import ReadingParts
from .routing import RoutingParts
from .writing import WritingParts


class RedisParts(Parts):
    """The parts of ``steps/``, the confirmation of pops, and pub/sub."""

    def __init__(
        self,
        *,
        cluster: ClusterParts,
        replication: ReplicationParts,
        routing: RoutingParts,
        local: LocalParts,
        reading: ReadingParts,
        writing: WritingParts,
    ) -> None:
        runtime, members = cluster.runtime, cluster.members
        replica, storage = cluster.replica, cluster.storage
        self.pattern_report = PatternReport(runtime, members, replication.replica_set)
        self.crossings = Crossings(
            runtime.key_rules, members.sites, replication.primary_order
        )
        sites = members.sites
        self.barriers = Barriers(
            runtime, sites, replication.primary_order, reading.reads
        )
        self.resender = StepResender(
            runtime, writing.writes, self.barriers, reading.settler
        )
        self.step_sender = StepSender(
            runtime,
            replication.primary_order,
            local.site_rules,
            self.crossings,
            reading.reads,
            writing.writes,
            self.resender.finish,
        )
        self.step_routes = StepRoutes(
            replication.primary_order, local.door, runtime.key_rules
        )
        self.step_requests = StepRequests(
            runtime,
            routing.forwarder,
            self.step_sender,
            self.barriers,
            reading.settler,
        )
        self.node_steps = NodeSteps(runtime, sites, self.step_requests)
        self.receipt_remover = ReceiptRemover(
            runtime,
            replication.primary_order,
            routing.forwarder,
            self.step_sender,
            reading.settler,
        )
        self.confirmations = Confirmations(
            runtime, replica, self.receipt_remover.remove
        )

        # Pops that were answered early are confirmed after they are settled, and
        # again if a failover has lost them.
        local.unsettled.call_when_settled(self.confirmations.come_after)
        local.unsettled.call_when_lost(self.confirmations.remember_orphans)

        # Clients' steps, and the node's own.
        self.pop_barrier = PopBarrier(
            runtime,
            members,
            replication.primary_order,
            replica,
            replication.standing,
            reading.settler,
            self.barriers,
            reading.reads,
        )
        self.steps = StepRunner(runtime, self.confirmations, self.pop_barrier)
        self.http_steps = HttpSteps(
            runtime,
            sites,
            local.site_rules,
            routing.forwarder,
            self.step_sender,
            self.steps,
        )
        self.redelivery = Redelivery(
            runtime,
            members,
            replica,
            replication.primary_order,
            replication.messenger,
            self.confirmations,
            undo=partial(self.node_steps.run, RESTORE, recent=True),
            pop_server=writing.pop_server,
        )
        self.active_expiry = ActiveExpiry(
            runtime,
            replica,
            storage,
            replication.primary_order,
            drop=partial(self.node_steps.run, DROP_EXPIRED),
        )
        self.pubsub = PubSub(
            runtime, members, replication.messenger, self.barriers, reading.settler
        )
        self.peers = Peers(
            runtime,
            members,
            replication.replica_set,
            replica,
            replication.messenger,
            replication.probes,
            replication.pushes,
            replication.exchanges,
            cluster.listeners,
        )
