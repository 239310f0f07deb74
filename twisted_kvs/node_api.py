"""
The interface of a node for its ports: HTTP, Redis, links, and calls between groups.

``Node`` implements ``NodeApi`` without an adapter, so the interface adds no call to a
request.  mypy keeps the ports to the names below, and an import contract keeps them
from importing ``node``, ``replication`` or ``cluster``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from twisted.internet.defer import Deferred

from twisted_kvs.cluster.protocol import CommonProtocol
from twisted_kvs.cluster.sites import Sites
from twisted_kvs.commands.command import RedisCall
from twisted_kvs.commands.replies import Reply
from twisted_kvs.core.causality import Name
from twisted_kvs.core.cluster.view import View
from twisted_kvs.core.messages.peer import PeerAnswer, PeerRequest
from twisted_kvs.core.messages.requests import WatchOptions
from twisted_kvs.core.payload import Payload, PayloadCodec
from twisted_kvs.core.settings import Settings
from twisted_kvs.lua.process import LuaProcess
from twisted_kvs.operators.conflicts import Conflicts
from twisted_kvs.operators.key_counts import KeyCounter
from twisted_kvs.operators.peer_status import PeerStatus
from twisted_kvs.operators.reports import NodeStatus
from twisted_kvs.operators.sides import Side
from twisted_kvs.operators.store_status import StoreStatus
from twisted_kvs.runtime.clock import Stalls
from twisted_kvs.runtime.environment import Runtime

from .core.messages.exports import ExportOptions
from .metrics import Metric
from .operators.view_changes import ViewResult
from .requests.background.consumer_lag import ConsumerLag
from .requests.export.exports import Export
from .requests.feed.watching import CHECKPOINT_S, Watch
from .requests.from_peers.trial_commits import TrialCommits
from .requests.peers import Peers
from .requests.pubsub import PubSub
from .requests.queues.blocked import BlockedClients
from .requests.queues.confirmations import Confirmations
from .requests.read_state import Declined, ReadState
from .requests.reads import ReadRequests
from .requests.session.parts import RedisSession
from .requests.session_past import SessionPast
from .requests.site_rules import SiteRules
from .requests.steps.barriers import Barriers
from .requests.steps.http_steps import HttpSteps
from .requests.steps.node_steps import NodeSteps
from .requests.steps.routes import StepRoutes
from .requests.steps.running import StepRunner
from .requests.steps.step_requests import StepRequests
from .requests.tokens import ClientTokens
from .requests.write.writes import WriteRequests


class MembersApi(Protocol):
    """What a port may read of ``Members`` in ``cluster/members.py``."""

    sites: Sites

    @property
    def view(self) -> View:
        """
        The view: the ordered list of the cluster's members, as this node knows it.
        """

    @property
    def peers(self) -> frozenset[Name]:
        """All other members, including those believed dead."""

    @property
    def removed(self) -> bool:
        """Whether this node was removed from the cluster."""

    @property
    def joining(self) -> bool:
        """Whether this node still waits to be added to its cluster."""

    @property
    def is_replica(self) -> bool:
        """Whether this node is a replica, and not a proxy."""

    @property
    def replicas_wanted(self) -> int:
        """
        How many replicas the cluster should have: the replication factor K, or the
        number of members if that is smaller.  Sites may raise it, and it is at least 1.
        """

    def alive(self) -> frozenset[Name]:
        """Return the members that this node believes alive, itself included."""

    def replicas(self) -> tuple[Name, ...]:
        """Return the members that hold the data."""


class PrimaryApi(Protocol):
    """What a port may read of ``PrimaryOrder`` in ``replication/primary.py``."""

    @property
    def is_primary(self) -> bool:
        """Whether this node is the primary."""

    def of(self, site: str) -> PrimaryApi:
        """Return the failover order of a site, or of the ``WHOLE_CLUSTER``."""

    def queue(self) -> list[Name]:
        """List the replicas in the order in which they become the primary."""


class DoorApi(Protocol):
    """What the Redis port's shortcuts may ask of ``Door`` in ``door.py``."""

    has_shortcuts: bool

    def is_settable(self, key: str) -> bool:
        """Whether a SET of this key may take a shortcut."""

    def state_for_gets(
        self, session: SessionPast, *, readonly: bool = False
    ) -> ReadState | Declined:
        """Return the state from which a session's GETs may be answered in this turn."""

    def may_set(self, session: SessionPast) -> bool:
        """Whether a session's SETs may be written here as plain writes."""

    def state_for_call(
        self, call: RedisCall, session: SessionPast, *, readonly: bool
    ) -> ReadState | Declined:
        """Return the state that a single read of one key may show."""

    def show(self, key: str, wall_us: int, state: ReadState) -> bytes | Declined | None:
        """Return the stored value for a GET; None if the key has no value."""


class QueriesApi(Protocol):
    """What the Redis port may run with ``LocalQueries``, if the door allows it."""

    def reply(self, call: RedisCall, state: ReadState) -> Reply:
        """Run a simple read; raise ``RunLong`` if it needs more than one turn."""


class NodeApi(Protocol):
    """The whole interface that a port may use of ``Node`` in ``node.py``."""

    me: Name
    runtime: Runtime
    stalls: Stalls
    payloads: PayloadCodec
    tokens: ClientTokens
    reads: ReadRequests
    writes: WriteRequests
    steps: StepRunner
    step_requests: StepRequests
    step_routes: StepRoutes
    http_steps: HttpSteps
    node_steps: NodeSteps
    site_rules: SiteRules
    barriers: Barriers
    confirmations: Confirmations
    trial_commits: TrialCommits
    blocked: BlockedClients
    pubsub: PubSub
    key_counter: KeyCounter
    conflicts: Conflicts
    consumer_lag: ConsumerLag
    lua: LuaProcess
    peers: Peers
    side: Side
    reports: NodeStatus
    store_status: StoreStatus
    peer_status: PeerStatus
    protocol: CommonProtocol

    @property
    def settings(self) -> Settings:
        """The limits and timeouts of this node."""

    @property
    def members(self) -> MembersApi:
        """The members of the cluster and their roles."""

    @property
    def primary_order(self) -> PrimaryApi:
        """Which replica is the primary, and which ones would follow it."""

    @property
    def door(self) -> DoorApi:
        """Says whether a shortcut may use this node's store."""

    @property
    def queries(self) -> QueriesApi:
        """Runs the single reads that the door has allowed."""

    def metrics(self) -> Iterator[Metric]:
        """Yield the metrics of the node's parts, with their current values."""

    def open_session(self, on_lost: Callable[[], None]) -> RedisSession:
        """Return the session for the clients of a new Redis port."""

    def obstacle(self, *, draining: bool) -> str | None:
        """Return why clients should use another node; None if this one is ready."""

    def why_closed(self) -> str | None:
        """Return why this node must answer no client; None if it may."""

    def why_not_ready(self, *, draining: bool) -> str | None:
        """
        Return why clients should use another node, as ``obstacle`` does.  A new process
        is also not ready while it waits for its connections.
        """

    def watch(
        self,
        options: WatchOptions,
        payload: Payload,
        *,
        ends: bool,
        checkpoint_s: float = CHECKPOINT_S,
    ) -> Deferred[Watch]:
        """Open the change feed for one reader."""

    def export(self, options: ExportOptions, payload: Payload) -> Deferred[Export]:
        """Take the snapshot for a backup."""

    def update_view(
        self, kind: str, name: Name, *, force: bool = False
    ) -> Deferred[ViewResult]:
        """Add or remove a member of the cluster, or move it to the end of the view."""

    def answer_peer(
        self,
        sender: Name,
        boot_id: int,
        request: PeerRequest,
        *,
        version: int,
        asker_left: Callable[[], bool],
    ) -> Deferred[PeerAnswer]:
        """Answer a verified message of a peer; never fails: errors become refusals."""
