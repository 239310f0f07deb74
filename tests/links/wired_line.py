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
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.ends import ANSWERS
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.links.service import LinkService
from twisted_kvs.node import Node

from .wire import Proxy, Socket, Wire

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
        clock = node.runtime.clock
        self.seconds, self.callLater = clock.seconds, clock.callLater
        self.nameResolver = self
        directlyProvides(self, IReactorPluggableNameResolver)
        file = LinkFile(
            rules=chain.rules,
            office=["http://office.test:8080"],
            token=chain.token.encode(b""),
            report_s=REPORT_S,
            allow=chain.allow,
        )
        as_primary: Any = _AsPrimary(node)
        self.service = LinkService(as_primary, file, lambda: False)
        self.service.clock = self

    def resolveHostName(self, receiver: Any, host: str, portNumber: int = 0) -> None:
        receiver.resolutionBegan(None)
        receiver.addressResolved(IPv4Address("TCP", "192.0.2.1", portNumber))
        receiver.resolutionComplete()

    def connectTCP(self, host: str, port: int, factory: Any, **_: Any) -> Any:
        chain, clock = self._chain, self._chain.machines.clock
        up_s = chain.wire.up.enqueue(0, clock.seconds()) + chain.delay_s
        wait_s = up_s + chain.wire.down.enqueue(0, clock.seconds()) + chain.delay_s
        call = self.callLater(wait_s, self._connect, factory)
        connector = SimpleNamespace(
            stopConnecting=lambda: call.cancel() if call.active() else None
        )
        factory.startedConnecting(connector)
        return connector

    def _connect(self, factory: Any) -> None:
        chain, wire = self._chain, self._chain.wire
        is_cut, nodes = chain.is_cut(self._node), chain.office.nodes()
        if is_cut and wire.is_silent:
            return
        if is_cut or not nodes:
            factory.clientConnectionFailed(
                None, Failure(error.ConnectionRefusedError())
            )
            return
        office = nodes[chain.dials % len(nodes)]
        port = chain.office.http_port(office).buildProtocol(None)
        client, proxy = factory.buildProtocol(None), Proxy(port, wire, self._passes)
        timing = chain.machines.clock, lambda: chain.delay_s
        near = Socket(client, wire, wire.up, *timing)
        far = _OfficeSocket(proxy, wire, wire.down, *timing)
        near.other, far.other, far.node = far, near, office
        self._open.append(far)
        proxy.makeConnection(far)
        client.makeConnection(near)

    def _passes(self, proxy: Proxy, body: bytes) -> bool:
        chain, clock = self._chain, self._chain.machines.clock
        [text] = gzip_messages.Splitter().feed(body)
        self.calls.append(call := gzip_messages.decode(text, _CALLS))
        if (late_s := chain.loses(call)) is None:
            return True
        far = proxy.transport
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
            if is_cut or is_dead:
                far.is_cut = far.other.is_cut = True
                if not (is_cut and chain.wire.is_silent):
                    far.other.lose()
                    self._unless_dead(far.node, far.lose)
                far.connected &= not is_dead
            if far.is_cut or not (far.connected or far.other.connected):
                self._open.remove(far)


def _forget(calls: set[Any], call: Any, _: object) -> None:
    calls.remove(call)
