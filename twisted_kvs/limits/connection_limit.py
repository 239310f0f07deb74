"""
The limit for open connections, and which one is closed when there are too many.

Invariant: clients never use up the file descriptors of the process.  So a node can
always connect to its peers, accept their connections and open its files.

Above the limit a new connection replaces the client's connection that has been idle
longest, as in nginx.  If none is idle, the new one is *surplus*: its first request gets
503, unless a verified peer sends it or it needs no right (``Right.NONE``).  Connections
of peers do not count, and are never closed to make room for a client.  Surplus
connections have a limit, too; above it the oldest is closed.
"""

from __future__ import annotations

import enum
from typing import Protocol

from twisted_kvs.core.errors import Overloaded

SURPLUS_MAX = 128


class Activity(enum.Enum):
    """The state of an incoming connection, from idle to closing."""

    IDLE = "idle"
    """No request is in progress."""
    RECEIVING = "receiving"
    """From the first byte of a request to its last."""
    ANSWERING = "answering"
    """From the last byte of a request to its answer."""
    LINGERING = "lingering"
    """The last answer is sent.  Input is dropped, so that no TCP reset destroys it."""
    CLOSING = "closing"
    """Input is dropped; the last answers are being sent."""


class CountedConnection(Protocol):
    """What a port calls on its HTTP or Redis connections to enforce its limits."""

    def check(self, now: float) -> None:
        """Close the connection if it exceeds a time limit."""

    def outlive_pause(self) -> None:
        """
        React to a suspension of the process, after which requests may be outdated.

        The connection accepts no more writes, and closes after the request in progress.
        """

    def end_turn(self) -> None:
        """Send the answers buffered in this reactor turn, and resume reading."""

    def close(self) -> None:
        """Close now if idle, else after the answer to the request in progress."""

    def give_way(self) -> None:
        """Close this idle connection, to make room for a new one."""

    def turn_away(self) -> None:
        """Close this surplus connection with an error, even during a request."""

    def abort(self) -> None:
        """Close now, without an answer."""


class ConnectionLimit:
    """Limits a port's client connections by closing idle ones; peers do not count."""

    def __init__(self, connections_max: int) -> None:
        self._connections_max = connections_max
        self._clients: dict[CountedConnection, None] = {}
        self._peers: dict[CountedConnection, None] = {}
        self.surplus: dict[CountedConnection, None] = {}
        """The surplus connections, the oldest first."""
        # The one that has been idle longest comes first.
        self._idle: dict[CountedConnection, None] = {}

    @property
    def taken(self) -> int:
        return len(self._clients) + len(self._peers) + len(self.surplus)

    @property
    def clients(self) -> int:
        """The number of connections that count: neither peers' nor surplus ones."""
        return len(self._clients)

    @property
    def peers(self) -> int:
        return len(self._peers)

    def arrive(self, connection: CountedConnection) -> None:
        """Add a new connection; above the limit this may close another one."""
        if len(self._clients) < self._connections_max:
            self._clients[connection] = None
            return
        longest_idle = next((one for one in self._idle if one in self._clients), None)
        if longest_idle is not None:
            self.leave(longest_idle)
            self._clients[connection] = None
            longest_idle.give_way()
            return
        if len(self.surplus) >= SURPLUS_MAX:
            oldest = next(iter(self.surplus))
            self.leave(oldest)
            oldest.turn_away()
        self.surplus[connection] = None

    def leave(self, connection: CountedConnection) -> None:
        for among in (self._clients, self._peers, self.surplus, self._idle):
            among.pop(connection, None)

    def idles(self, connection: CountedConnection, idle: bool) -> None:
        self._idle.pop(connection, None)
        if idle:
            self._idle[connection] = None

    def count_as_peer(self, connection: CountedConnection) -> None:
        """Exempt a connection from the clients' limit: a verified peer uses it."""
        if connection not in self._peers:
            self._clients.pop(connection, None)
            self.surplus.pop(connection, None)
            self._peers[connection] = None

    def check(self, connection: CountedConnection) -> None:
        """Raise ``Overloaded`` if the connection is surplus."""
        if connection in self.surplus:
            raise Overloaded(
                f"overloaded: the limit of {self._connections_max} connections is "
                "reached"
            )
