"""Assembles a node's HTTP server from its endpoints, routes and authentication."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.defer import Deferred

from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import Traffic
from twisted_kvs.peers.certificates import Certificates
from twisted_kvs.peers.gate import PeerGate
from twisted_kvs.requests.api import NodeApi
from twisted_kvs.service.auth_file import AuthFile
from twisted_kvs.service.group_counts import GroupCounts
from twisted_kvs.service.turns import TurnProbe

from .activity_api import ActivityApi
from .answers import Answers
from .api import Answer
from .backlog_metrics import BacklogCollector
from .bodies import to_json
from .client_api import ClientApi
from .console_api import RunCommand, answer_console
from .health_api import HealthApi
from .metrics_api import MetricsApi, NodeCollector
from .other_groups import OtherGroups, TokenParts
from .parsing import parse_group
from .peer_api import PeerApi
from .port.client_gate import ClientGate
from .port.request import HttpRequest
from .port.site import Site
from .routes import Operators, Routes
from .status_api import describe_groups, describe_sites


def make_port(
    node: NodeApi,
    *,
    gate: PeerGate,
    traffic: tuple[Traffic, ...],
    turns: TurnProbe,
    activity: ActivityApi,
    counts: GroupCounts,
    auth_file: AuthFile | None = None,
    origins: Sequence[str] = (),
    logs_requests: bool = False,
    certificates: Certificates | None = None,
    parts: TokenParts | None = None,
    other_groups: OtherGroups | None = None,
    run_command: RunCommand | None = None,
) -> Site:
    """
    Return the site that listens on a node's port.

    After ``state.drain()`` the node reports that it is not ready.

    :param traffic: the counters of messages between nodes, including ``gate.traffic``.
    :param turns: measures the turns of the reactor.
    :param activity: serves ``/kvs/activity``; the caller schedules its samples.
    :param counts: this machine's and the members' numbers of groups; the caller keeps
        it up to date.
    :param certificates: for TLS; None: the port speaks plain HTTP only.
    :param origins: web origins whose pages may use the node; ``*``: all.
    :param auth_file: verifies the access tokens of clients; None: they need none.
    :param parts: with ``other_groups``, as for ``ClientApi``.
    :param run_command: serves ``/kvs/console``; None: the node has no Redis port.
    """
    state = PortState(node.settings, node.runtime.clock)

    answers = Answers(node)

    def obstacle() -> str | None:
        return node.obstacle(draining=state.draining)

    def status(request: HttpRequest) -> Answer:
        """Return the state of this node, for operators."""
        parse_group(request.query, counts.own)
        fields = node.reports.status() | describe_groups(counts)
        return Answer(200, to_json(fields | describe_sites(fields)))

    collector = NodeCollector(
        node,
        port=state,
        traffic=traffic,
        turns=turns,
        answers=answers,
        counts=counts,
        ready=lambda: obstacle() is None,
        certificates=certificates,
    )
    client_gate = None
    if auth_file is not None:
        client_gate = ClientGate(auth_file.decode, wall_us=node.runtime.wall_us)
    backlogs = BacklogCollector(node.backlogs)
    metrics_api = MetricsApi(collector, backlogs, slot_range=counts.slot_range)

    def metrics(request: HttpRequest) -> Answer:
        """Return all metrics, in the format that the client accepts."""
        backlogs.shows_names = client_gate is None or client_gate.reads_all(request)
        return metrics_api.answer(request)

    def recent(request: HttpRequest) -> Deferred[Answer]:
        """Return recent requests and lag, the number of keys, and refused commands."""
        return activity.answer(request, state.refused_commands.refusals())

    def console(request: HttpRequest) -> Deferred[Answer]:
        """Run one Redis command for the console of the web UI."""
        parse_group(request.query, counts.own)
        return answer_console(request, run_command)

    health = HealthApi(obstacle)
    operators = Operators(
        live=health.live,
        ready=health.ready,
        metrics=metrics,
        status=status,
        activity=recent,
        console=console,
    )
    routes = Routes(
        ClientApi(
            node,
            answers,
            node.runtime.clock,
            wall_us=node.runtime.wall_us,
            parts=parts,
            other_groups=other_groups,
            counts=counts,
        ),
        PeerApi(node, gate=gate),
        operators,
    )
    return Site(
        routes.match,
        state=state,
        gate=gate,
        client_gate=client_gate,
        certificates=certificates,
        origins=origins,
        reactor=node.runtime.clock,
        logs_requests=logs_requests,
    )
