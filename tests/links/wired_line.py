"""The real service of a link and its dialler, on a ``Wire`` to real HTTP ports."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial, reduce
from operator import or_
from types import SimpleNamespace
from typing import Any, Protocol

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorPluggableNameResolver
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from twisted.web.http import datetimeToString
from zope.interface import directlyProvides

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.links.shop.service import LinkService
from twisted_kvs.node import Node
from twisted_kvs.peers.sockets.tls import TlsServer

from .wire import Proxy, Request, Socket, Wire

REPORT_S = 5
_CALLS = reduce(or_, ANSWERS)
_DATE = re.compile(rb"(?<=\r\nDate: )[^\r]+")


class Ends(Protocol):
    """What a line needs of its ``Chain``."""

    rules: LinkRules
    token: LinkToken
    allow: tuple[str, ...] | None
    wire: Wire
    machines: Any
    office: Any
    dials: int
    delay_s: float
    loses: Callable[[Call[Any]], float | None]
    late: set[Deferred[Any]]

    def is_cut(self, node: Node) -> bool:
        """Whether the line of a shop's node is down."""


class _AsPrimary:
    """A node whose link runs, whether it is the primary or not."""

    primary_order = SimpleNamespace(is_primary=True)

    def __init__(self, node: Node) -> None:
        self._node = node

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)


class _OfficeSocket(Socket):
    """Head office's end, whose answers have the date of its simulated clock."""

    node: Node
    host: str
    cluster: Any

    def write(self, data: bytes) -> None:
        if data.startswith(b"HTTP/"):
            date = datetimeToString(self.node.runtime.wall_us() // 10**6)
            data = _DATE.sub(date, data, 1)
        super().write(data)


class WiredLine:
    """The link of one node of a shop.  It is also the reactor of that link."""

    def __init__(self, chain: Ends, node: Node) -> None:
        self._chain, self._node = chain, node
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
            rules=chain.rules,
            office=[*chain.wire.in_file.office],
            ca=chain.wire.in_file.ca,
            token=chain.token.encode(NO_SECRET),
            report_s=REPORT_S,
            allow=chain.allow,
        )
        as_primary: Any = _AsPrimary(node)
        self.service = LinkService(as_primary, file, lambda: False)
        self.service.clock = self

    def resolveHostName(self, receiver: Any, host: str, portNumber: int = 0) -> None:
        receiver.resolutionBegan(None)
        if host not in self._hosts:
            self._hosts.append(host)
        address = f"192.0.2.{self._hosts.index(host)}"
        receiver.addressResolved(IPv4Address("TCP", address, portNumber))
        receiver.resolutionComplete()

    def connectTCP(self, host: str, port: int, factory: Any, **_: Any) -> Any:
        chain, clock = self._chain, self._chain.machines.clock
        up_s = chain.wire.up.enqueue(0, clock.seconds()) + chain.delay_s
        wait_s = up_s + chain.wire.down.enqueue(0, clock.seconds()) + chain.delay_s
        name = self._hosts[int(host.rpartition(".")[2])]
        call = self.callLater(wait_s, self._connect, name, factory)
        connector = SimpleNamespace(
            stopConnecting=lambda: call.cancel() if call.active() else None
        )
        factory.startedConnecting(connector)
        return connector

    def _cluster_at(self, host: str) -> Any:
        chain = self._chain
        return {"office.test": chain.office, **chain.wire.hosts}.get(host)

    def _connect(self, host: str, factory: Any) -> None:
        chain, wire, cluster = self._chain, self._chain.wire, self._cluster_at(host)
        is_cut, nodes = chain.is_cut(self._node), cluster.nodes() if cluster else []
        if is_cut and wire.is_silent:
            return
        if is_cut or not nodes:
            factory.clientConnectionFailed(
                None, Failure(error.ConnectionRefusedError())
            )
            return
        office = nodes[chain.dials % len(nodes)]
        port = cluster.http_port(office).buildProtocol(None)
        client = factory.buildProtocol(None)
        server: Any = Proxy(port, wire, lambda *request: self._passes(far, *request))
        if context := wire.certificates.get(host):
            server = TlsServer(server, lambda: context, refuse=None)
        timing = chain.machines.clock, lambda: chain.delay_s
        near = Socket(client, wire, wire.up, *timing)
        far = _OfficeSocket(server, wire, wire.down, *timing)
        near.other, far.other = far, near
        far.node, far.host, far.cluster = office, host, cluster
        self._open.append(far)
        server.makeConnection(far)
        client.makeConnection(near)

    def _passes(
        self, far: _OfficeSocket, proxy: Proxy, head: bytes, body: bytes
    ) -> bool:
        chain, clock = self._chain, self._chain.machines.clock
        has_token = b"\r\nauthorization:" in head.lower()
        chain.wire.requests.append(Request(far.host, far.cluster, has_token))
        if far.host in chain.wire.read_only and not head.startswith(b"GET "):
            proxy.transport.write(b"HTTP/1.1 403 No\r\nContent-Length: 0\r\n\r\n")
            return False
        if not body:  # The shop probes an address.
            return True
        [text] = gzip_messages.Splitter().feed(body)
        self.calls.append(call := gzip_messages.decode(text, _CALLS))
        if (late_s := chain.loses(call)) is None:
            return True
        self._open.remove(far)
        far.is_cut = far.other.is_cut = True
        clock.callLater(0.05, far.other.lose)
        clock.callLater(late_s, self._unless_dead, far.node, proxy.pass_on)
        late = deferLater(clock, late_s + 1, self._unless_dead, far.node, far.lose)
        chain.late.add(late)
        late.addCallback(partial(_forget, chain.late, late))
        return False

    def _unless_dead(self, office: Node, call: Any) -> None:
        if self._chain.machines.process(office) is not None:
            call()

    def look(self) -> None:
        """Break the connections that a cut or the end of a process has hit."""
        chain = self._chain
        is_cut = chain.is_cut(self._node)
        for far in [*self._open]:
            is_dead = chain.machines.process(far.node) is None
            if is_cut or is_dead or self._cluster_at(far.host) is not far.cluster:
                far.is_cut = far.other.is_cut = True
                if not (is_cut and chain.wire.is_silent):
                    far.other.lose()
                    self._unless_dead(far.node, far.lose)
                far.connected &= not is_dead
            if far.is_cut or not (far.connected or far.other.connected):
                self._open.remove(far)


def _forget(calls: set[Any], call: Any, _: object) -> None:
    calls.remove(call)
