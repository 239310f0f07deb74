"""The network of ``kvs demo --shops``: each shop dials head office through a relay."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from twisted.protocols.policies import WrappingFactory
from twisted.protocols.portforward import ProxyFactory

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.auth.web_tokens import NO_SECRET
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links.link_file import LinkFile
from twisted_kvs.service.auth_file import read_auth_file
from twisted_kvs.service.configuration.env_values import find_path
from twisted_kvs.service.configuration.text_files import read_text

from .children import NodePlan
from .plan import HOST

REPORT_S = 1.0
"""Shops report this often, so that head office shows a partition within seconds."""


class _Relay(WrappingFactory):
    """Relays the connections of one shop, unless the shop is cut off."""

    is_cut = False

    def buildProtocol(self, addr: Any) -> Any:
        return None if self.is_cut else super().buildProtocol(addr)

    def set_cut(self, is_cut: bool) -> None:
        self.is_cut = is_cut
        for connection in [*self.protocols] if is_cut else []:
            connection.transport.abortConnection()


def start_relays(
    nodes: Sequence[NodePlan],
    shops: Sequence[LinkRules],
    reactor: Any,
    environ: Mapping[str, str],
    ca: str | None,
) -> Callable[[Collection[int]], None]:
    """
    Start a relay for each shop, and write its link file; node 0 is head office.

    :returns: a function that partitions the given nodes from the others.
    """
    secret, relays = NO_SECRET, dict[int, _Relay]()
    if shops and (auth_file := environ.get("KVS_AUTH_FILE")):
        secret = next(iter(read_auth_file(find_path(auth_file))), NO_SECRET)
    for node, rules in zip(nodes[1:], shops, strict=False):
        relays[node.number] = relay = _Relay(ProxyFactory(HOST, nodes[0].port))
        port = reactor.listenTCP(0, relay, interface=HOST).getHost().port
        file = LinkFile(
            rules=rules,
            office=[f"{'https' if ca else 'http'}://{HOST}:{port}"],
            token=LinkToken.issue(rules, days=1, now=time.time()).encode(secret),
            ca=read_text(ca) if ca else "",
            report_s=REPORT_S,
        )
        path = Path(node.settings["KVS_LINK"])
        path.touch(0o600)
        path.write_text(file.encode(), "utf-8")

    def cut(numbers: Collection[int]) -> None:
        for number, relay in relays.items():
            relay.set_cut((number in numbers) != (0 in numbers))

    return cut
