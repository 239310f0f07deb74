"""Parse node addresses, and keep the order in which a client tries the nodes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from twisted_kvs.client.arguments import env_variable
from twisted_kvs.core.errors import BadName

from .group_ports import GroupPorts

_LABEL = "[A-Za-z0-9_-]{1,63}"
_NODE = re.compile(
    rf"(?:(https?)://)?(?:\[([0-9A-Fa-f:.]+)\]|({_LABEL}(?:\.{_LABEL})*\.?))"
    r"(?::(\d{1,5}))?/?"
)
_IPV4 = re.compile(r"[0-9.]+")
_PORTS = {"http": 80, "https": 443}
_FORMS = "host:port, as in 10.0.0.21:8080, or a URL with http or https"
MAIN = 0
"""The rank of the side of a partition that has the majority."""
FALLBACK_S = 30.0
"""For how long a client uses a fallback side before it looks for a better one again.
Each look delays a call, since the other nodes are probably silent."""
DEMO_NODES = 4
DEMO_PORT = 8081
NODES_DEFAULT = ",".join(
    f"127.0.0.1:{port}" for port in (8080, *range(DEMO_PORT, DEMO_PORT + DEMO_NODES))
)
"""The default addresses: a local node without configuration, then the demo's nodes."""


class NodeAddress(NamedTuple):
    """One address of a node."""

    url: str
    """The URL of the node: scheme, host as the program gave it, and port."""
    host: str
    port: int
    ip: str
    """IP address; empty if the name has not been looked up."""

    @property
    def tls(self) -> bool:
        """Whether the node is asked over TLS."""
        return self.url.startswith("https:")

    def at_port(self, port: int) -> NodeAddress:
        """Return this address with another port."""
        url = f"{self.url.rpartition(':')[0]}:{port}"
        return NodeAddress(url, self.host, port, self.ip)


def parse_nodes(
    given: str | Sequence[str] | None, *, tls: bool
) -> tuple[NodeAddress, ...]:
    """
    Parse the ``nodes`` argument of a client into addresses.

    :param given: ``host:port`` or URLs, as a list or separated by commas; None: the
        nodes in the variable ``KVS_NODE``, else ``NODES_DEFAULT``.
    :param tls: whether nodes without a scheme are asked over TLS.
    :raises BadName: if there is no node, or a node is invalid.
    """
    if given is None:
        given = env_variable("KVS_NODE") or NODES_DEFAULT
    texts: object = given.split(",") if isinstance(given, str) else given
    if isinstance(texts, bytes) or not isinstance(texts, Iterable):
        texts = [texts]
    nodes = tuple(_parse_node(text, tls=tls) for text in texts)
    if not nodes:
        raise BadName("got no node to ask, expected one at least")
    return nodes


def _parse_node(given: object, *, tls: bool) -> NodeAddress:
    if not isinstance(given, str):
        raise BadName(f"got {type(given).__name__} as a node, expected a str: {_FORMS}")
    text = given.strip()
    if text.startswith(("redis:/", "rediss:/", "valkey:/", "valkeys:/")):
        # Leave the URL out of the message: it may contain a password.
        raise BadName(f"got a Redis URL as a node, expected its HTTP port: {_FORMS}")
    match = _NODE.fullmatch(text)
    if match and (match[1] or match[4]):
        scheme = match[1] or ("https" if tls else "http")
        host = match[2] or match[3]
        port = int(match[4] or _PORTS[scheme])
        if 0 < port < 65536:
            name = f"[{host}]" if match[2] else host
            is_address = match[2] or _IPV4.fullmatch(host)
            url = f"{scheme}://{name}:{port}"
            return NodeAddress(url, host, port, host if is_address else "")
    raise BadName(f"got {text[:100]!r} as a node, expected {_FORMS}")


class Nodes:
    """
    The nodes of one cluster in the order in which they are tried.

    Threads share it without a lock: each change replaces the whole order, and a lost
    update only costs a useless try.
    """

    def __init__(self, given: tuple[NodeAddress, ...]) -> None:
        self._given = self._order = given
        self.has_answered = False
        """Whether any node has ever answered this client."""
        self._timed_out_at: dict[NodeAddress, float] = {}
        self._fallback = MAIN, 0.0
        self.group_ports = {node.url: GroupPorts(node.url) for node in given}

    def note_answer(self) -> None:
        """Note that a node has answered."""
        self.has_answered = True

    @property
    def first(self) -> NodeAddress:
        """The node to try next."""
        return self._order[0]

    def __iter__(self) -> Iterator[NodeAddress]:
        return iter(self._order)

    def accepted_rank(self, now: float) -> int:
        """Return the rank of the worst side of a partition that may answer."""
        rank, until = self._fallback
        return rank if now < until else MAIN

    def accept_rank(self, rank: int, now: float) -> None:
        """Use a side of this rank for ``FALLBACK_S``: no better one was reached."""
        self._fallback = rank, now + FALLBACK_S

    def __len__(self) -> int:
        return len(self._order)

    def set_addresses(self, node: NodeAddress, addresses: Iterable[str]) -> NodeAddress:
        """Replace a host name by its IP addresses, at the front; return the first."""
        new_entries = [node._replace(ip=ip) for ip in addresses]
        # Also remove the resolved addresses: a concurrent call may have added them.
        old_entries = {node, *new_entries}
        others = [other for other in self._order if other not in old_entries]
        self._order = (*new_entries, *others)
        return new_entries[0]

    def mark_failed(self, node: NodeAddress) -> None:
        """Move a failed node to the end of the order, if it is still the first."""
        if self.first == node:
            self._order = (*self._order[1:], node)

    def prefer(self, node: NodeAddress) -> None:
        """Move a node to the front of the order in which nodes are tried."""
        self._order = (node, *(other for other in self._order if other != node))

    def mark_timed_out(self, node: NodeAddress, now: float) -> None:
        """Remember that a node has not answered in time."""
        self._timed_out_at[node] = now

    def has_timed_out(self, node: NodeAddress, since: float) -> bool:
        """Whether a request to a node has timed out after the time ``since``."""
        return self._timed_out_at.get(node, since) > since

    def look_up_again(self) -> None:
        """
        Forget the resolved IP addresses; call it when no node answers, since they may
        have changed.
        """
        if any(not node.ip for node in self._given):
            self._order = self._given
            self._timed_out_at = {}
