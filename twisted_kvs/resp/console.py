"""
Runs one command of the web UI's console, over a connection in memory.

So the command has the rights, limits and reply that it has for any Redis client.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer

from twisted_kvs.core.errors import BadRequest, Unanswered

from .connection.connection import RedisConnection
from .port import RedisPort
from .wire import encode

REPLY_S = 5.0
"""Time limit for a command; shorter than the limit for relaying it to a group."""
NAME = b"web-ui"
_STATEFUL = frozenset(
    b"AUTH HELLO SELECT MULTI EXEC DISCARD WATCH UNWATCH SUBSCRIBE PSUBSCRIBE "
    b"SSUBSCRIBE MONITOR READONLY READWRITE QUIT RESET".split()
)


def run_command(
    port: RedisPort, words: Sequence[bytes], *, db: int, password: bytes, host: str
) -> Deferred[bytes]:
    """
    Run a command on a new connection, and return its reply in RESP2.

    :param host: the address of the user.
    :returns: fails with ``Unanswered`` after ``REPLY_S``.
    :raises BadRequest: if the command only affects later commands of its connection,
        or is about scripts.
    """
    if (name := words[0].upper()) in _STATEFUL:
        raise BadRequest(
            f"{name.decode()} needs a connection that lasts, and the console opens one "
            "for each command; use redis-cli"
        )
    if name.startswith((b"EVAL", b"SCRIPT", b"FCALL", b"FUNCTION")):
        # Refuse scripts: an operator may rely on a firewall around the Redis port to
        # keep strangers from running code, and the console uses the HTTP port.
        raise BadRequest("scripts run only over the Redis port; use redis-cli")
    connection = port.connect()
    transport = _Transport(port, connection, host)
    connection.makeConnection(transport)
    client = connection.client
    client.name, client.database, client.password = NAME, db, password
    connection.dataReceived(encode([*words], 2))
    return transport.reply


class _Transport:
    """Takes the first reply of a connection, and then closes the connection."""

    def __init__(self, port: RedisPort, connection: RedisConnection, host: str) -> None:
        self._connection, self._host = connection, host
        self._written = b""
        self._call_later = port.reactor.callLater
        self._timer = self._call_later(REPLY_S, self._close)
        self.reply: Deferred[bytes] = Deferred()

    def write(self, data: bytes) -> None:
        self._written += data
        self.loseConnection()

    def loseConnection(self) -> None:
        # Close in the next turn, because the connection is still running this call.
        if self._timer.active():
            self._timer.cancel()
            self._timer = self._call_later(0, self._close)

    abortConnection = loseConnection

    def _close(self) -> None:
        self._connection.connectionLost()
        if self._written:
            self.reply.callback(self._written)
        else:
            text = f"no reply within {REPLY_S:g} s; a write may still be executed"
            self.reply.errback(Unanswered(text))

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self._host, 0)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", "127.0.0.1", 0)

    def registerProducer(self, producer: IPushProducer, streaming: bool) -> None:
        """Do nothing: a reply never has to wait."""

    def unregisterProducer(self) -> None:
        """Do nothing."""

    def pauseProducing(self) -> None:
        """Do nothing: no input follows the command."""

    resumeProducing = pauseProducing
