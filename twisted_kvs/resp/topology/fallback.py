"""
Sends Redis clients from a fallback side to look for a better one, and then serves them.

A Sentinel or cluster client takes the master from the first node that names one::

    node 0 loses nodes 1 and 2; two clients reach all three
    SENTINEL GET-MASTER-ADDR-BY-NAME kvs    at node 0: node 0
    SENTINEL GET-MASTER-ADDR-BY-NAME kvs    at node 1: node 1, which has other data

If node 0 never named a master, a client that reaches only node 0 would not be served.
So node 0 names none at first, and the client asks its other nodes.  A client that comes
back has found none of them.  From then on node 0 answers all clients of that host.

Many clients open a new connection for each question, and then look like new clients
that have tried no other node.  So their host must keep asking for some time.

Clients with an open connection ask nothing.  So the node closes these connections, once
in a partition: a client that connects again reaches no better side.

``RedisPort.sweep`` closes the connections, and ``SENTINEL`` and ``CLUSTER`` call
``turns_away``.  The cases are in ``resp/test_sides.py``.

Rule: R23, the primary.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass

from twisted_kvs.core.lru_cache import LruCache
from twisted_kvs.node_api import NodeApi

MOVE_AFTER_S = 2.0
"""Connections close this long after the node has found itself on a fallback side.  By
then a balancer has checked the node again, and a short outage is over."""
RETURN_S = 0.25
"""For each rank of the side: a connection that asks again after so long has come back.
Before that, the question may be that of another thread.  A client that keeps asking
several fallback sides is thus answered by the best."""
INSIST_S = 5.0
"""For how long a host must ask on new connections, at least."""
ROUNDS_CLOSED, ROUNDS_ANY = 2, 30
"""
In how many further seconds it must ask.  A client that has found a better side keeps
its connection, so few are enough after closed connections.  The higher number is for a
client that leaks its connections.
"""
ASKERS_MAX = 4096
"""How many hosts, and how many connections, a node remembers."""


@dataclass(slots=True)
class _Host:
    """The questions of one client machine in this partition."""

    first_at: float
    last_at: float
    last_client: int
    """The number of the connection that has asked last."""
    rounds: int = 0
    rounds_closed: int = 0
    has_come_back: bool = False


class Fallback:
    """What the Redis port of a node on a fallback side remembers of its clients."""

    def __init__(self, node: NodeApi, open_clients: Container[int]) -> None:
        """:param open_clients: the numbers of the connections that are open."""
        self._node, self._open_clients = node, open_clients
        self._begin(None)

    def _begin(self, since: float | None) -> None:
        self._since = since
        self._hosts: LruCache[str, _Host] = LruCache(ASKERS_MAX, size=lambda *_: 1)
        self._asked_at: LruCache[int, float] = LruCache(ASKERS_MAX, size=lambda *_: 1)

    def _rivalled_since(self) -> float | None:
        if (since := self._node.side.rivalled_since) != self._since:
            self._begin(since)
        return since

    def moves_before(self) -> float | None:
        """Return a time if the connections that were opened before it must close."""
        since = self._rivalled_since()
        if since is None or self._node.runtime.now() < since + MOVE_AFTER_S:
            return None
        return since + MOVE_AFTER_S

    def turns_away(self, client: int, address: str) -> bool:
        """
        Note that a client asks for the master; return whether it must ask elsewhere.

        :param client: the number of its connection.
        :param address: its host and port.
        """
        if self._rivalled_since() is None:
            return False
        now, name = self._node.runtime.now(), address.rpartition(":")[0]
        host = self._hosts.get(name) or _Host(now, now, client)
        self._hosts.put(name, host)
        wait_s = RETURN_S * self._node.side.rank
        if (asked_at := self._asked_at.get(client)) is not None:
            host.has_come_back |= now - asked_at >= wait_s
        else:
            self._asked_at.put(client, now)
            if now - host.last_at >= 1:
                host.last_at, host.rounds = now, host.rounds + 1
                host.rounds_closed += host.last_client not in self._open_clients
                if host.rounds_closed >= ROUNDS_CLOSED or host.rounds >= ROUNDS_ANY:
                    host.has_come_back |= now - host.first_at >= INSIST_S + wait_s
            host.last_client = client
        return not host.has_come_back
