"""
An answer that leaves in pieces, for as long as its client reads them.

An operation returns a ``Stream`` instead of an ``Answer``.  ``Connection`` starts and
ends it, and applies the limits; ``OpenStream`` asks for one piece after another.

Invariants: a stream has at most one piece that its client has not read.  Its
``Chunks`` are closed once, whether the stream was complete, was ended by the node, or
its client disconnected.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.errors import KVSError
from twisted_kvs.web.api import Stream

TOKEN_CHECK_S = 5.0
"""How often the access token of a stream or bulk load is checked, as it may expire."""


@define(eq=False, repr=False, slots=False)
class OpenStream:
    """A streamed HTTP answer in progress: fetches and sends one piece at a time."""

    _log = Logger()

    _stream: Stream
    _chunked: bool = field(kw_only=True)
    _send: Callable[[bytes], None] = field(kw_only=True)
    """Sends bytes.  The connection calls ``fetch_next`` for the first piece, and
    whenever there is room for more."""
    _end: Callable[[bool], None] = field(kw_only=True)
    """Called at the end, with True if the stream is complete, False after an error."""

    def __attrs_post_init__(self) -> None:
        self.status = self._stream.status
        self._pieces = self._stream.pieces
        self._next_piece: Deferred[bytes | None] | None = None
        self._is_closed = False

    def fetch_next(self) -> None:
        """Fetch and send the next piece, unless a fetch is in progress."""
        if self._next_piece is None and not self._is_closed:
            self._next_piece = ensureDeferred(self._pieces.next())
            self._next_piece.addCallbacks(self._send_piece, self._fail)

    def _send_piece(self, piece: bytes | None) -> None:
        self._next_piece = None
        if self._is_closed:
            return
        if piece is None:
            self.end()
        elif piece and self._chunked:
            self._send(b"%x\r\n%b\r\n" % (len(piece), piece))
        else:
            # Do not encode an empty piece as a chunk, which would end the answer.
            self._send(piece)

    def _fail(self, failure: Failure) -> None:
        if self._is_closed:
            return
        if not failure.check(KVSError):
            self._log.failure("internal error in a stream", failure)
        self._end(False)

    def end(self) -> None:
        """End the streamed answer cleanly, as if there were no more pieces."""
        if self._chunked:
            self._send(b"0\r\n\r\n")
        self._end(True)

    def close(self) -> None:
        """Close the ``Chunks``, and cancel the wait for the next piece."""
        self._is_closed = True
        if self._next_piece is not None:
            self._next_piece.cancel()
        try:
            self._pieces.close()
        except Exception:
            # Only log the error: the connection must still be released.
            self._log.failure("internal error while closing a stream")
