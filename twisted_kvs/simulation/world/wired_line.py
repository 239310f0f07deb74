"""The real service of a link and its dialler, on a ``Wire`` to real HTTP ports."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial, reduce
from operator import or_
from types import SimpleNamespace
from typing import Any

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.base import DelayedCall
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.interfaces import IReactorPluggableNameResolver
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.web.http import datetimeToString
from zope.interface import directlyProvides

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.causality import Name
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.links.node_links import NodeLinks
from twisted_kvs.links.shop.service import LinkService
from twisted_kvs.links.status import LinkStatus
from twisted_kvs.node import Node
from twisted_kvs.peers.sockets.tls import TlsServer
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.simulation.violation import Violation

from .ends import End
from .wire import Proxy, Request, Socket, Wire

REPORT_S = 5
_CALLS = reduce(or_, ANSWERS)
_DATE = re.compile(rb"(?<=\r\nDate: )[^\r]+")


@dataclass(eq=False)
class Branch:
    """A shop with its link file, and the state of its line to head office."""

    shop: End
    office: End
    rules: LinkRules
    token: LinkToken
    allow: tuple[str, ...] | None = ()
    """The field ``allow`` of the shop's file."""
    wire: Wire = field(default_factory=Wire)

    def __post_init__(self) -> None:
        self.machines = self.office.machines
        self.cut: set[Name] = set()
        """The shop's nodes whose line is down."""
        self.dials = 0
        """Which of head office's nodes the shop dials; 0 is the primary."""
        self.delay_s = 0.005
        self.loses: Callable[[Call[Any]], float | None] = lambda call: None
        """Returns for a call whose answer is lost after how long it arrives."""
        self.late: set[Deferred[Any]] = set()
        """Those of these calls that have not ended."""
        self.everywhere = False
        """Whether each node of the shop runs the link, so that two run at once."""
        self.shops = [self.shop]
        """The clusters that use this file and line."""
        self.running: set[Node] = set()
        self.wired_lines: dict[Node, WiredLine] = {}
        self._next_cut: DelayedCall | None = None

    def is_cut(self, node: Node) -> bool:
        return node.me in self.cut

    def cut_line(self) -> None:
        self.cut = set(self.shop.names)

    def heal(self) -> None:
        """End a cut, and repeated cuts."""
        self.cut = set()
        if self._next_cut is not None and self._next_cut.active():
            self._next_cut.cancel()

    def cut_repeatedly(self, *, up_s: float, down_s: float) -> None:
        """Let the line work for ``up_s`` and be cut for ``down_s``, until ``heal``."""
        later = self.machines.clock.callLater

        def cut() -> None:
            self.cut_line()
            self._next_cut = later(
                down_s, self.cut_repeatedly, up_s=up_s, down_s=down_s
            )

        self.heal()
        self._next_cut = later(up_s, cut)

    def on_time_step(self) -> None:
        """Break the connections that a fault has hit; run the link at each primary."""
        for line in self.wired_lines.values():
            line.look()
        for shop in self.shops:
            for node in filter(shop.is_awake, shop.nodes()):
                is_due = self.everywhere or node.primary_order.is_primary
                if not (is_due and node.settings.link) or node.obstacle(draining=False):
                    self.stop_link(node)
                elif node not in self.running:
                    self._start_link(node)

    def _start_link(self, node: Node) -> None:
        self.running.add(node)
        if node not in self.wired_lines:
            shop = next(one for one in self.shops if one.runs(node))
            self.wired_lines[node] = WiredLine(self, shop, node)
        self.wired_lines[node].service.startService()

    def stop_link(self, node: Node) -> None:
        """Stop the link of a node; if that is a primary, it starts again."""
        if node in self.running:
            self.running.remove(node)
            self._stop_link(node)

    def _stop_link(self, node: Node) -> None:
        self.wired_lines[node].service.stopService()

    def close(self) -> None:
        """Stop all links, or the collector would end their coroutines in any order."""
        for node in sorted(self.running, key=lambda node: node.me):
            self.stop_link(node)

    def status(self, end: End | None = None) -> LinkStatus | None:
        """Return the link as an end shows it, by default the shop."""
        links = NodeLinks((end or self.shop).nodes()[0], None)
        survey = ensureDeferred(links.status(shows_keys=True))
        found: list[Any] = self.machines.wait(survey, limit_s=5)
        return next((one for one in found if one.name == self.rules.name), None)


def without_spinning(now: Callable[[], float], end: End) -> Callable[[], float]:
    """Return a clock that ends a loop which never waits; that would hang a history."""
    last, reads = 0.0, 0

    def read() -> float:
        nonlocal last, reads
        last, reads = now(), reads + 1 if now() == last else 0
        if reads > 10_000:
            violation = Violation("lines", "the link spins, and blocks its node")
            end.machines.errors.append(violation)
            raise violation
        return last

    return read


class _LinkRuntime:
    def __init__(self, runtime: Runtime, end: End) -> None:
        self._runtime, self.now = runtime, without_spinning(runtime.now, end)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._runtime, name)


class _AsPrimary:
    """A node whose link runs, whether it is the primary or not."""

    primary_order = SimpleNamespace(is_primary=True)

    def __init__(self, node: Node, end: End) -> None:
        self._node, self.runtime = node, _LinkRuntime(node.runtime, end)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)


class _OfficeSocket(Socket):
    """Head office's end, whose answers have the date of its simulated clock."""

    node: Node
    host: str
    cluster: End

    def unless_dead(self, call: Callable[[], None]) -> None:
        if self.cluster.runs(self.node):
            self.deliver(call)

    def write(self, data: bytes) -> None:
        if data.startswith(b"HTTP/"):
            date = datetimeToString(self.node.runtime.wall_us() // 10**6)
            data = _DATE.sub(date, data, 1)
        super().write(data)


class WiredLine:
    """The link of one node of a shop.  It is also the reactor of that link."""

    def __init__(self, branch: Branch, shop: End, node: Node) -> None:
        self._branch, self._shop, self._node = branch, shop, node
        self.calls: list[Call[Any]] = []
        """The calls that have reached the proxy whole."""
        self._open: list[_OfficeSocket] = []
        self._hosts: list[str] = []
        """The names that were resolved; each has its index in its IP address."""
        clock = node.runtime.clock
        self.seconds, self.callLater = clock.seconds, clock.callLater
        self.nameResolver = self
        directlyProvides(self, IReactorPluggableNameResolver)
        file = LinkFile(
            rules=branch.rules,
            office=[*branch.wire.in_file.office],
            ca=branch.wire.in_file.ca,
            token=branch.token.encode(NO_SECRET),
            report_s=REPORT_S,
            allow=branch.allow,
        )
        as_primary: Any = _AsPrimary(node, shop)
        self.service = LinkService(as_primary, file, lambda: False)
        self.service.clock = self

    def resolveHostName(self, receiver: Any, host: str, portNumber: int = 0) -> None:
        receiver.resolutionBegan(None)
        if host not in self._hosts:
            self._hosts.append(host)
        address = f"192.0.2.{self._hosts.index(host)}"
        receiver.addressResolved(IPv4Address("TCP", address, portNumber))
        receiver.resolutionComplete()

    def connectTCP(self, host: str, port: int, factory: Any, **more: Any) -> Any:
        branch, clock = self._branch, self._branch.machines.clock
        up_s = branch.wire.up.enqueue(0, clock.seconds()) + branch.delay_s
        wait_s = up_s + branch.wire.down.enqueue(0, clock.seconds()) + branch.delay_s
        network, _, number = host.rpartition(".")
        name = self._hosts[int(number)] if network == "192.0.2" else host
        call = self.callLater(wait_s, self._connect, name, factory)
        connector = SimpleNamespace(
            stopConnecting=lambda: call.cancel() if call.active() else None,
            getDestination=lambda: IPv4Address("TCP", host, port),
        )
        factory.startedConnecting(connector)
        return connector

    def _cluster_at(self, host: str) -> Any:
        branch = self._branch
        return {"office.test": branch.office, **branch.wire.hosts}.get(host)

    def _connect(self, host: str, factory: Any) -> None:
        branch, wire, cluster = self._branch, self._branch.wire, self._cluster_at(host)
        is_cut, nodes = branch.is_cut(self._node), cluster.nodes() if cluster else []
        if is_cut and wire.is_silent:
            return
        if is_cut or not nodes:
            factory.clientConnectionFailed(
                None, Failure(error.ConnectionRefusedError())
            )
            return
        office = nodes[branch.dials % len(nodes)]
        port = cluster.http_port(office).buildProtocol(None)
        client = factory.buildProtocol(None)
        server: Any = Proxy(port, wire, lambda *request: self._passes(far, *request))
        if context := wire.certificates.get(host):
            server = TlsServer(server, lambda: context, refuse=None)
        timing = branch.machines.clock, lambda: branch.delay_s
        near = Socket(client, wire, wire.up, *timing)
        far = _OfficeSocket(server, wire, wire.down, *timing)
        near.other, far.other = far, near
        far.node, far.host, far.cluster = office, host, cluster
        near.deliver = partial(self._shop.deliver, self._node)
        far.deliver = partial(cluster.deliver, office)
        self._open.append(far)
        server.makeConnection(far)
        client.makeConnection(near)

    def _passes(
        self, far: _OfficeSocket, proxy: Proxy, head: bytes, body: bytes
    ) -> bool:
        branch, clock = self._branch, self._branch.machines.clock
        has_token = b"\r\nauthorization:" in head.lower()
        branch.wire.requests.append(Request(far.host, far.cluster, has_token))
        if far.host in branch.wire.read_only and not head.startswith(b"GET "):
            proxy.transport.write(b"HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n")
            return False
        if not body:  # The shop probes an address.
            return True
        [text] = gzip_messages.Splitter().feed(body)
        self.calls.append(call := gzip_messages.decode(text, _CALLS))
        if observe := branch.machines.network.observe:
            rule = getattr(call, "rule", "")
            observe(f"{self._node.me} -> head office: {type(call).__name__} {rule}")
        if (late_s := branch.loses(call)) is None:
            return True
        self._open.remove(far)
        far.is_cut = far.other.is_cut = True
        clock.callLater(0.05, far.other.deliver, far.other.lose)
        clock.callLater(late_s, far.unless_dead, proxy.pass_on)
        late = deferLater(clock, late_s + 1, far.unless_dead, far.lose)
        branch.late.add(late)
        late.addCallback(partial(_forget, branch.late, late))
        return False

    def look(self) -> None:
        """Break the connections that a cut or the end of a process has hit."""
        branch = self._branch
        is_cut = branch.is_cut(self._node)
        for far in [*self._open]:
            is_dead = not far.cluster.runs(far.node)
            if is_cut or is_dead or self._cluster_at(far.host) is not far.cluster:
                far.is_cut = far.other.is_cut = True
                if not (is_cut and branch.wire.is_silent):
                    far.other.deliver(far.other.lose)
                    far.unless_dead(far.lose)
                far.connected &= not is_dead
            if far.is_cut or not (far.connected or far.other.connected):
                self._open.remove(far)


def _forget(calls: set[Any], call: Any, _: object) -> None:
    calls.remove(call)
