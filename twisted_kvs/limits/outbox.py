"""
The output buffer of a connection, with limits for clients that read slowly.

All answers of one turn of the reactor are sent at its end: one system call for each
connection, and no further turn if the kernel takes them at once.

Invariant: the bytes of a client's answers count against the limit from ``put`` until
the client has read them all, or until ``release_unread``.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import ITransport

from twisted_kvs.peers.sockets.tls import TlsConnection, sender_of

from .admission import BoundedCounter

CLOSE_S = 15.0
"""Time limit for a client to read its answers, plus one second per
``BYTES_PER_S_MIN`` of them; then the connection is aborted."""
BYTES_PER_S_MIN = 64 * 1024
"""The lowest rate at which a client must read its answers; see ``CLOSE_S``."""


def reading_limit_s(size: int) -> float:
    """Return the time limit for a client to read answers of so many bytes."""
    return CLOSE_S + size / BYTES_PER_S_MIN


class Outbox:
    """Buffers a connection's answers for one reactor turn, and counts unread bytes."""

    def __init__(
        self, transport: ITransport, unread: BoundedCounter, *, now: Callable[[], float]
    ) -> None:
        """
        :param unread: counts the unread answers of all connections.
        :param now: monotonic seconds.
        """
        sender = sender_of(transport)
        self._send, self.closed_by_peer = sender.send, sender.closed_by_peer
        self.socket = sender.sender if isinstance(sender, TlsConnection) else sender
        """The sender below TLS, which knows how much TCP has delivered."""
        self._all_unread, self._now = unread, now
        self._waiting: list[bytes] = []
        self._full_since = 0.0
        self._progress = -1, 0.0
        self.unread_bytes = 0
        """Bytes of this connection's answers that count against the limit for unread
        answers."""
        self.full = False
        """Whether the socket's send buffer is full, because the client does not
        read."""
        self.is_paused = False
        """Whether ``send`` must leave the answers in the buffer for now."""

    def put(self, *pieces: bytes, counted: int = 0) -> bool:
        """
        Buffer an answer for ``send``.

        :param counted: the bytes that count against the limit until the client has read
            them.
        :returns: whether the buffer was empty; then the caller must schedule ``send``.
        """
        if counted:
            self.unread_bytes += counted
            self._all_unread.used += counted
        was_empty = not self._waiting
        self._waiting += pieces
        return was_empty

    def send(self) -> None:
        if self._waiting and not self.is_paused:
            data, self._waiting = b"".join(self._waiting), []
            was_full = self.full
            self._send(data)
            if not self.full:
                self.release_unread()
            elif not was_full:
                self._full_since = self._now()

    def send_now(self, answer: bytes) -> None:
        """
        Send an answer without buffering it; all earlier answers must have been sent.
        """
        self._send(answer)
        if self.full:
            self.unread_bytes += len(answer)
            self._all_unread.used += len(answer)
            self._full_since = self._now()

    def socket_filled(self) -> None:
        self.full = True

    def socket_emptied(self) -> None:
        """Note that the send buffer is empty: the client has read all, or is gone."""
        self.full = False
        self.release_unread()

    def connection_lost(self) -> None:
        """Free the unread answers, and stop counting them."""
        self._waiting = []
        self.socket.drop_buffer()
        self.release_unread()

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        """End a pause, so that the next ``send`` sends the buffered answers."""
        self.is_paused = False

    def release_unread(self) -> None:
        """Release the unread bytes: the client has read them, or has disconnected."""
        if self.unread_bytes:
            self._all_unread.used -= self.unread_bytes
            self.unread_bytes = 0

    def count_in(self, unread: BoundedCounter) -> None:
        """Count the unread bytes against another limit from now on."""
        self._all_unread.used -= self.unread_bytes
        self._all_unread = unread
        unread.used += self.unread_bytes

    def progress(self) -> tuple[int, float]:
        """
        Return how many bytes TCP has delivered, and for how many seconds that number
        has not changed, as far as the calls of this method have seen.
        """
        delivered = self.socket.written - self.socket.undelivered_bytes()
        if self._progress[0] != delivered:
            self._progress = delivered, self._now()
        return delivered, self._now() - self._progress[1]

    def is_overdue(self, sent_bytes: int = 0) -> bool:
        """
        Return whether the client reads its answers too slowly.

        :param sent_bytes: the bytes that the client has sent meanwhile; they extend its
            time.
        """
        if not (self.full and self.unread_bytes):
            return False
        limit_s = reading_limit_s(self.unread_bytes + sent_bytes)
        return self._now() - self._full_since >= limit_s
