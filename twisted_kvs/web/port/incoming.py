"""
The body of a request, for an operation that reads it while it arrives.

Invariant: at most ``BUFFER_BYTES_MAX`` and one read of the socket wait in memory.
Above that limit the port reads no more from the client until the operation has taken
the buffered bytes.
"""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer, IReactorTime

from twisted_kvs.core.errors import KVSError

BUFFER_BYTES_MAX = 256 * 1024


class IncomingBody:
    """A request body of any length that is read while it arrives, with backpressure."""

    def __init__(self, client: IPushProducer, clock: IReactorTime) -> None:
        """
        :param client: the connection's transport; paused while the buffer is full.
        """
        self._client, self._clock = client, clock
        self._pieces: list[bytes] = []
        self._buffered_bytes = 0
        self._is_paused = False
        self._wakeup: Deferred[None] | None = None
        self._waiting_since = clock.seconds()
        self.complete = False
        self.error: KVSError | None = None
        """The error that has ended the reading of the body; None if there is none."""

    async def next(self, *, limit_s: float | None = None) -> bytes | None:
        """
        Wait for the next bytes of the request body; return None at its end.

        :param limit_s: return empty bytes if nothing arrives for so long.
        :raises KVSError: if the node reads no more; buffered bytes are dropped.
        """
        if not (self._pieces or self.complete or self.error):
            self._waiting_since, self._wakeup = self._clock.seconds(), Deferred()
            if limit_s is not None:
                self._wakeup.addTimeout(limit_s, self._clock, lambda *_: None)
            await self._wakeup
            self._wakeup = None
        if self.error is not None:
            raise self.error
        if not self._pieces:
            return None if self.complete else b""
        data, self._pieces, self._buffered_bytes = b"".join(self._pieces), [], 0
        if self._is_paused:
            self._is_paused = False
            self._client.resumeProducing()
        return data

    def waited_s(self) -> float:
        """Return for how long the operation has waited for the client."""
        return self._clock.seconds() - self._waiting_since if self._wakeup else 0.0

    def feed(self, data: bytes) -> None:
        if self.error is not None:
            return
        self._pieces.append(data)
        self._buffered_bytes += len(data)
        if self._buffered_bytes > BUFFER_BYTES_MAX:
            self._is_paused = True
            self._client.pauseProducing()
        self._wake()

    def end(self) -> None:
        self.complete, self._is_paused = True, False
        self._wake()

    def fail(self, error: KVSError) -> None:
        """Stop reading the body; the endpoint gets the error from ``next``."""
        if self.error is None:
            self.error = error
            self._wake()

    def _wake(self) -> None:
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None:
            wakeup.callback(None)
