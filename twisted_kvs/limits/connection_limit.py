"""
The limit for open connections, and which to close when there are too many.

Invariant: clients never use up the file descriptors of the process.  So a node can
always connect to its peers, accept their connections and open its files.

Above the limit a new connection replaces the client's connection that has been idle
longest, as in nginx.  If no connection is idle, the new one stays above the limit: its
first request gets 503, unless a verified peer sends it or it needs no right
(``Right.NONE``).  Connections of peers do not count, and are never closed to make room
for a client.  At most ``OVER_LIMIT_MAX`` connections stay above the limit; then the
oldest of them is closed.
"""

from __future__ import annotations

import enum
from typing import Protocol

from twisted_kvs.core.errors import Overloaded

OVER_LIMIT_MAX = 128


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
    """
    The methods by which a port enforces its limits on an HTTP or Redis connection.
    """

    def check(self, now: float) -> None:
        """Close the connection if it exceeds a time limit."""

    def after_suspension(self) -> None:
        """
        React to a suspension of the process, after which requests may be outdated.

        The connection accepts no more writes, and closes after the request in progress.
        """

    def end_turn(self) -> None:
        """Send the answers buffered in this reactor turn, and resume reading."""

    def close(self) -> None:
        """Close now if idle, else after the answer to the request in progress."""

    def close_for_new(self) -> None:
        """Close this idle connection, to make room for a new one."""

    def close_over_limit(self) -> None:
        """Close this connection above the limit with an error, even in a request."""

    def abort(self) -> None:
        """Close now, without an answer."""


class ConnectionLimit:
    """Limits a port's client connections by closing idle ones; peers do not count."""

    def __init__(self, connections_max: int) -> None:
        self._connections_max = connections_max
        self._clients: dict[CountedConnection, None] = {}
        self._peers: dict[CountedConnection, None] = {}
        self.over_limit: dict[CountedConnection, None] = {}
        """The connections above the limit, the oldest first."""
        # The connection that has been idle longest comes first.
        self._idle: dict[CountedConnection, None] = {}

    @property
    def open_count(self) -> int:
        return len(self._clients) + len(self._peers) + len(self.over_limit)

    @property
    def clients(self) -> int:
        """The number of client connections within the limit."""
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
            longest_idle.close_for_new()
            return
        if len(self.over_limit) >= OVER_LIMIT_MAX:
            oldest = next(iter(self.over_limit))
            self.leave(oldest)
            oldest.close_over_limit()
        self.over_limit[connection] = None

    def leave(self, connection: CountedConnection) -> None:
        for connections in (self._clients, self._peers, self.over_limit, self._idle):
            connections.pop(connection, None)

    def set_idle(self, connection: CountedConnection, idle: bool) -> None:
        self._idle.pop(connection, None)
        if idle:
            self._idle[connection] = None

    def count_as_peer(self, connection: CountedConnection) -> None:
        """Exempt a connection from the clients' limit: a verified peer uses it."""
        if connection not in self._peers:
            self._clients.pop(connection, None)
            self.over_limit.pop(connection, None)
            self._peers[connection] = None

    def check(self, connection: CountedConnection) -> None:
        """Raise ``Overloaded`` if the connection is above the limit."""
        if connection in self.over_limit:
            raise Overloaded(
                f"overloaded: the limit of {self._connections_max} connections is "
                "reached"
            )
