"""The HTTP endpoints for operators: status, metrics, and the web UI."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred

from twisted_kvs.limits.admission import PortState
from twisted_kvs.metrics import Kind
from twisted_kvs.node_api import NodeApi
from twisted_kvs.service.configuration.site_names import similar_sites
from twisted_kvs.service.group_counts import GroupCounts
from twisted_kvs.web.api import Answer
from twisted_kvs.web.app import answers, app
from twisted_kvs.web.messages.bodies import to_json
from twisted_kvs.web.messages.listings import listed_names, parse_losses
from twisted_kvs.web.messages.parsing import parse_group, parse_query
from twisted_kvs.web.port.client_gate import ClientGate
from twisted_kvs.web.port.request import HttpRequest, Right
from twisted_kvs.web.web_ui import CONTENT_TYPE, build_web_ui

from .activity_api import ActivityApi
from .conflicts_api import answer_conflicts
from .console_api import RunCommand, answer_console
from .metrics_api import MetricsApi


@dataclass
class OperatorApi:
    """The endpoints that show a node to its operators."""

    app = app

    node: NodeApi
    port: PortState
    counts: GroupCounts
    activity_api: ActivityApi
    metrics_api: MetricsApi
    metrics_with_names: MetricsApi
    """For a client that may read all keys: it names streams, consumer groups and
    shops."""
    client_gate: ClientGate | None
    """None if clients need no access token."""
    run_command: RunCommand | None
    """None if the node has no Redis port."""

    @app.route("/kvs/status", methods=["GET"])
    @answers(Kind.STATUS, Right.ADMIN)
    def status(self, request: HttpRequest) -> Answer:
        """Return the state of this node, for operators."""
        parse_group(request.query, self.counts.own)
        status, (number, groups) = self.node.reports.status(), self.counts.slot_range
        sizes = {name: len(site.members) for name, site in status.sites.items()}
        status = replace(
            status,
            group=number if groups > 1 else None,
            group_count=groups,
            other_group_counts=self.counts.others,
            similar_sites=similar_sites(sizes),
        )
        return Answer(200, to_json(status))

    @app.route("/metrics", methods=["GET"])
    @answers(Kind.METRICS, Right.NONE)
    def metrics(self, request: HttpRequest) -> Answer:
        """Return all metrics, in the format that the client accepts."""
        gate = self.client_gate
        if gate.reads_all(request) if gate else not self.node.why_closed():
            return self.metrics_with_names.answer(request)
        return self.metrics_api.answer(request)

    @app.route("/", methods=["GET"])
    @answers(Kind.OTHER, Right.NONE)
    def index(self, request: HttpRequest) -> Answer:
        """Redirect a browser to the web UI."""
        return Answer(302, b"", (("Location", "/ui"), ("Vary", "Accept")))

    @app.route("/ui", methods=["GET"])
    @answers(Kind.OTHER, Right.NONE)
    def page(self, request: HttpRequest) -> Answer:
        """Return the page that shows this cluster in a browser."""
        parse_query(request.query)
        page = build_web_ui()
        return Answer(200, page.body, page.headers, CONTENT_TYPE)

    @app.route("/kvs/activity", methods=["GET"])
    @answers(Kind.STATUS, Right.ADMIN)
    def activity(self, request: HttpRequest) -> Deferred[Answer]:
        """Return recent requests and lag, the number of keys, and refused commands."""
        return self.activity_api.answer(request, self.port.refused_commands.refusals())

    @app.route("/kvs/conflicts", methods=["GET"])
    @answers(Kind.STATUS, Right.READ, names=listed_names)
    def conflicts(self, request: HttpRequest) -> Deferred[Answer]:
        """List the writes that have lost to concurrent ones, without their values."""
        return ensureDeferred(answer_conflicts(self.node, parse_losses(request.query)))

    @app.route("/kvs/console", methods=["POST"])
    @answers(Kind.STATUS, Right.KNOWN)  # The Redis port checks the command's rights.
    def console(self, request: HttpRequest) -> Deferred[Answer]:
        """Run one Redis command for the console of the web UI."""
        parse_group(request.query, self.counts.own)
        return answer_console(request, self.run_command)
