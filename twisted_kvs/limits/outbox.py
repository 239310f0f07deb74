"""
The answers that a connection has to send, and those that its client has not read.

All answers of one turn of the reactor are sent at its end: one system call for each
connection, and no further turn if the kernel takes them at once.

Invariant: the bytes of a client's answers count from ``put`` until the client has read
them all, or ``forget``.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import ITransport

from twisted_kvs.peers.tls import sender_of

from .admission import Limited

CLOSE_S = 15.0
"""Time limit for a client to read its answers, plus one second per
``BYTES_PER_S_MIN`` of them; then the connection is aborted."""
BYTES_PER_S_MIN = 64 * 1024


class Outbox:
    """What a connection sends."""

    def __init__(
        self, transport: ITransport, unread: Limited, *, now: Callable[[], float]
    ) -> None:
        """
        :param unread: counts the unread answers of all connections.
        :param now: monotonic seconds.
        """
        sender = sender_of(transport)
        self._send, self.closed_by_peer = sender.send, sender.closed_by_peer
        self._all, self._now = unread, now
        self._waiting: list[bytes] = []
        self._full_since = 0.0
        self.unread_bytes = 0
        """Of the answers that are counted."""
        self.full = False
        """Whether the kernel takes no more, because the client does not read."""

    def put(self, *pieces: bytes, counted: int = 0) -> bool:
        """
        Keep pieces for ``send``, and count so many bytes until they are read.

        :returns: whether nothing was waiting; then the caller must see to ``send``.
        """
        if counted:
            self.unread_bytes += counted
            self._all.used += counted
        first = not self._waiting
        self._waiting += pieces
        return first

    def send(self) -> None:
        if self._waiting:
            data, self._waiting = b"".join(self._waiting), []
            was_full = self.full
            self._send(data)
            if not self.full:
                self.forget()
            elif not was_full:
                self._full_since = self._now()

    def forget(self) -> None:
        """Count the answers no more: they were read, or the connection is lost."""
        if self.unread_bytes:
            self._all.used -= self.unread_bytes
            self.unread_bytes = 0

    def is_overdue(self, sent_bytes: int = 0) -> bool:
        """
        Return whether the client reads its answers too slowly.

        :param sent_bytes: what it has sent instead, which takes time, too.
        """
        if not (self.full and self.unread_bytes):
            return False
        limit_s = CLOSE_S + (self.unread_bytes + sent_bytes) / BYTES_PER_S_MIN
        return self._now() - self._full_since >= limit_s
