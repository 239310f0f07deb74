"""A Redis client of a simulated node: one connection, without a socket."""

from __future__ import annotations

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IAddress
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from twisted_kvs.resp.port import RedisPort

from .cluster import SimulatedCluster


class RefusedCommand(Exception):
    """An error reply."""


class SimulatedRedisClient:
    """A connection to the Redis port of one node."""

    def __init__(
        self, cluster: SimulatedCluster, port: RedisPort, *, at: IAddress | None = None
    ) -> None:
        self._cluster = cluster
        self.transport = StringTransport(hostAddress=at)
        self.protocol = port.buildProtocol(None)
        self.protocol.makeConnection(self.transport)
        self._offset = 0
        self._has_hung_up = False

    @property
    def closed(self) -> bool:
        """Whether the node has closed the connection."""
        return bool(self.transport.disconnecting or self.transport.disconnected)

    def is_readable(self) -> bool:
        """Return whether new bytes have come, or the connection is closed."""
        return self.closed or self._offset < len(self.transport.value())

    def write(self, data: bytes) -> None:
        self.protocol.dataReceived(data)

    def send(self, *args: str | bytes | int) -> None:
        self.write(encode_command(*args))

    def received(self) -> list[object]:
        """Return the complete replies that have come since the last call."""
        data, replies = self.transport.value(), []
        while self._offset < len(data):
            try:
                reply, self._offset = read_reply(data, self._offset)
            except ValueError:
                break
            replies.append(reply)
        return replies

    def discard_received(self) -> None:
        """Free the bytes of the replies, unless some have not been returned yet."""
        if self._offset == len(self.transport.value()):
            self.transport.clear()
            self._offset = 0

    def ask(self, *args: str | bytes | int, limit_s: float | None = None) -> object:
        """Send a command and wait for its reply; an error is returned, not raised."""
        self.send(*args)
        return self.answer(limit_s=limit_s)

    def answer(self, *, limit_s: float | None = None) -> object:
        """
        Let time pass until a reply comes.  Exactly one must, within ``limit_s``.

        :param limit_s: by default 1.5 s, or the time of a failover if a line is cut.
        """
        if limit_s is None:
            limit_s = 8.0 if self._cluster.network.faults.cuts else 1.5
        replies: list[object] = []

        def has_reply() -> bool:
            replies.extend(self.received())
            return bool(replies)

        if not has_reply():
            self._cluster.advance(limit_s, until=has_reply)
        assert len(replies) == 1, f"replies in {limit_s} s: {replies}"
        return replies[0]

    def hang_up(self) -> None:
        """Close the connection; safe to call twice."""
        if not self._has_hung_up:
            self._has_hung_up = True
            self.protocol.connectionLost(Failure(ConnectionDone()))


def encode_command(*args: str | bytes | int) -> bytes:
    """Encode a command in the Redis protocol, as an array of bulk strings."""
    raw = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
    parts = [b"$%d\r\n%b\r\n" % (len(one), one) for one in raw]
    return b"*%d\r\n%b" % (len(raw), b"".join(parts))


def read_reply(data: bytes, at: int = 0) -> tuple[object, int]:
    """
    Parse the Redis reply at offset ``at``; return it and the offset of the next one.

    :raises ValueError: if the reply is not complete.
    """
    end = data.index(b"\r\n", at)
    kind, text, at = data[at : at + 1], data[at + 1 : end], end + 2
    match kind:
        case b"+":
            return text.decode(), at
        case b"-":
            return RefusedCommand(text.decode()), at
        case b",":
            return float(text), at
        case b":":
            return int(text), at
        case b"_":
            return None, at
        case b"$" | b"=":
            end = at + int(text)
            if end < at:
                return None, at
            if len(data) < end + 2:
                raise ValueError("incomplete")
            return data[at:end], end + 2
    if int(text) < 0:
        return None, at
    items = []
    for _ in range(int(text) * (2 if kind == b"%" else 1)):
        item, at = read_reply(data, at)
        items.append(item)
    if kind == b"%":
        return dict(zip(items[::2], items[1::2], strict=True)), at
    return items, at
