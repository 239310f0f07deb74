"""
Read HTTP/1.1 responses from bytes, in whatever pieces they arrive; no I/O.

The standard library reads responses from blocking sockets only.  h11 would be a
dependency, and would double the time of a request.
"""

from __future__ import annotations

import re

HEAD_BYTES_MAX = 2**17
BODY_BYTES_MAX = 2**27
"""Limit for a response body; it fits the largest value with each byte escaped."""

_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([1-5]\d\d)(?: |$)")
_LENGTH = re.compile(r"\d{1,12}")
_CHUNK = re.compile(rb"([0-9A-Fa-f]{1,12})[ \t]*(?:;[^\r\n]*)?\r\n")


class BadResponse(ValueError):
    """The bytes are not an HTTP response, or exceed a limit."""


class Response:
    """An incremental parser for one HTTP response; ``feed`` it until it is complete."""

    def __init__(self) -> None:
        self.status = 0
        self.headers: dict[str, str] = {}
        """The response headers by lower-case name; for a repeated name, the last."""
        self.body = b""
        self.keep_alive = False
        """Whether the connection can be used again."""
        self._received = bytearray()
        self._has_head = False
        self._offset = 0
        """Offset in the receive buffer at which the body, or its next chunk, begins."""
        self._length: int | None = None
        self._chunks: list[bytes] | None = None

    def feed(self, data: bytes) -> bool:
        """
        Parse more bytes; return whether the response is complete.

        :raises BadResponse: if the bytes are not a response, or follow its end.
        """
        self._received += data
        while not self._has_head:
            if not self._read_head():
                return False
            # Skip a 1xx head, which only announces the response.
            self._has_head = self.status >= 200
            del self._received[: self._offset]
            self._offset = 0
        if len(self._received) > BODY_BYTES_MAX:
            raise BadResponse(f"the response has more than {BODY_BYTES_MAX} bytes")
        if self._chunks is not None:
            return self._read_chunks(self._chunks)
        if self._length is None or len(self._received) < self._length:
            return False
        return self._complete(self._length, bytes(self._received))

    def end(self) -> bool:
        """
        Note that the connection has closed; return whether the response is complete.

        It is complete if the server has announced neither a length nor chunks.
        """
        if not self._has_head or self._length is not None or self._chunks is not None:
            return False
        self.body = bytes(self._received[self._offset :])
        self.keep_alive = False
        return True

    def take(self) -> bytes:
        """
        Remove and return the body bytes so far, if there is no ``Content-Length``.

        If the response is complete, ``body`` has the rest.
        """
        if self._length is not None or not self._has_head:
            return b""
        if self._chunks is None:
            self._offset = len(self._received)
            body = bytes(self._received)
        else:
            body = b"".join(self._chunks)
            self._chunks.clear()
        del self._received[: self._offset]
        self._offset = 0
        return body

    def _read_head(self) -> bool:
        end = self._received.find(b"\r\n\r\n")
        if end < 0:
            if len(self._received) > HEAD_BYTES_MAX:
                raise BadResponse("the response has no end of its headers")
            return False
        first, *lines = self._received[:end].decode("latin-1").split("\r\n")
        status = _STATUS_LINE.match(first)
        if status is None:
            raise BadResponse("this is not HTTP")
        self.status, self._offset = int(status[2]), end + 4
        self.headers = headers = {}
        for line in lines:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        connection = headers.get("connection", "").lower()
        self.keep_alive = "close" not in connection and (
            status[1] == "1" or "keep-alive" in connection
        )
        length = headers.get("content-length")
        if self.status in (204, 304):
            self._length = 0
        elif "transfer-encoding" in headers:
            self._chunks = []
        elif length is not None:
            if not _LENGTH.fullmatch(length):
                raise BadResponse(f"the response has the length {length[:20]!r}")
            self._length = int(length)
        return True

    def _read_chunks(self, chunks: list[bytes]) -> bool:
        while True:
            size = _CHUNK.match(self._received, self._offset)
            if size is None:
                if self._received.find(b"\n", self._offset) >= 0:
                    raise BadResponse("the response has a chunk without a size")
                return False
            length = int(size[1], 16)
            if not length:
                # The last size line ends the body, after optional trailers.
                end = self._received.find(b"\r\n\r\n", size.end() - 2)
                return end >= 0 and self._complete(end + 4, b"".join(chunks))
            end = size.end() + length + 2
            if len(self._received) < end:
                return False
            chunks.append(bytes(self._received[size.end() : end - 2]))
            self._offset = end

    def _complete(self, end: int, body: bytes) -> bool:
        if len(self._received) > end:
            raise BadResponse("the server sends more than it was asked for")
        self.body = body
        return True
