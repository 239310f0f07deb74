"""
Turn the bytes of a connection into events: a request, and pieces of its body.

``SimpleReader`` reads nearly all requests of clients and peers.  twisted.web can read
any request, but takes ten times as long; ``WebReader`` uses it for all other requests.
A test sends the same requests through both.

Why two: httptools was slower than ``SimpleReader``, and a complete parser of our own
would have bugs in the rare forms of HTTP, which twisted.web has had years to find.

Readers know no route, and answer nothing.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import TypeAlias

from msgspec import Struct
from twisted.web.http import HTTPChannel, Request

from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge

from .request import HttpRequest

HEAD_BYTES_MAX = 64 * 1024
"""Limit for a request line and its headers; a causal payload fits into either."""
_FIRST_LINE = re.compile(
    rb"(GET|HEAD|PUT|DELETE|POST) (/[!->@-~]*)(?:\?([!-~]*))? HTTP/1\.1\r\n"
)
_HEADERS = re.compile(rb"(?:[!#$%&'*+.^_`|~0-9A-Za-z-]+:[\t -~]*+\r\n)*+")
_HEADERS_MAX = 100
_LENGTH = re.compile(rb"[0-9]{1,9}")
_UNUSUAL = frozenset({b"expect", b"transfer-encoding", b"upgrade"})
_CACHED_BYTES_MAX = 512


class BadInput(Struct, gc=False):
    """The parser event for invalid HTTP input, after which nothing more is read."""

    error: KVSError


Event: TypeAlias = HttpRequest | bytes | BadInput
"""A request up to its headers, a piece of its body, or invalid input."""

Events: TypeAlias = tuple[list[Event], bytes | None]
"""The events parsed from input up to the end of one request, and the input left over
after that end (None if the request has not ended)."""


class SimpleReader:
    """
    The fast path of the HTTP parser: reads unambiguous requests only.

    Their headers arrive in one piece, the method is a usual one, and the body is empty
    or has a ``Content-Length``.
    """

    _missing_bytes = 0
    """Bytes of the body that have not arrived yet."""

    def feed(self, data: bytes) -> Events | None:
        """Parse input into events; return None if the request needs ``WebReader``."""
        if self._missing_bytes:
            body = data[: self._missing_bytes]
            self._missing_bytes -= len(body)
            return [body], None if self._missing_bytes else data[len(body) :]
        first_line = _FIRST_LINE.match(data)
        if first_line is None:
            return None
        start = first_line.end()
        end = data.find(b"\r\n\r\n", start - 2) + 2
        if end < start:
            return None
        lines = data[start:end]
        # Most clients repeat the same headers in every request.
        read = (
            _read_headers_cached if len(lines) <= _CACHED_BYTES_MAX else _read_headers
        )
        parsed = read(lines)
        if parsed is None:
            return None
        headers, length = parsed
        method, path, query = first_line.groups(b"")
        start = end + 2
        end = start + length
        body = data[start:end]
        if len(data) >= end:
            return [HttpRequest(method, path, query, headers, length, body)], data[end:]
        self._missing_bytes = end - len(data)
        return [HttpRequest(method, path, query, headers, length), body], None


def _read_headers(lines: bytes) -> tuple[Mapping[bytes, bytes], int] | None:
    """
    Parse the header lines of a request on the fast path.

    :returns: values by name in lower case, and the length of the body; None if the
        request is not simple.
    """
    count = lines.count(b"\n")
    if count > _HEADERS_MAX or not _HEADERS.fullmatch(lines):
        return None
    headers = {}
    for line in lines.split(b"\r\n")[:-1]:
        name, _, value = line.partition(b":")
        headers[name.lower()] = value.strip(b" \t")
    if len(headers) < count or not _UNUSUAL.isdisjoint(headers):
        return None
    if headers.get(b"connection", b"keep-alive").lower() != b"keep-alive":
        return None
    length = headers.get(b"content-length", b"0")
    return (headers, int(length)) if _LENGTH.fullmatch(length) else None


_read_headers_cached = lru_cache(maxsize=1024)(_read_headers)


class _WebRequest(Request):
    """A twisted.web request that passes its body to ``WebReader`` as events."""

    channel: WebReader

    def handleContentChunk(self, data: bytes) -> None:
        self.channel.events.append(data)


class WebReader(HTTPChannel):
    """
    The slow path of the HTTP parser: reads any one request with twisted.web.

    ``_dataBuffer`` and ``_respondToBadRequestAndDisconnect`` are private names of
    Twisted; ``test_library_internals.py`` fails if they change.
    """

    # Set Twisted's limits; its own answer to longer headers has no body.
    totalHeadersSize = MAX_LENGTH = HEAD_BYTES_MAX
    requestFactory = _WebRequest
    _header_bytes = 0
    _request_line = b""

    def feed(self, data: bytes) -> Events:
        self.events: list[Event] = []
        self._remaining: bytes | None = None
        self.dataReceived(data)
        return self.events, self._remaining

    def lineReceived(self, line: bytes) -> None:
        self._header_bytes += len(line)
        if self._header_bytes > HEAD_BYTES_MAX:
            self.lineLengthExceeded(line)
        else:
            self._request_line = self._request_line or line
            super().lineReceived(line)

    def headerReceived(self, line: bytes) -> bool:
        """Read a header; shorten a huge length, which ``int`` would refuse."""
        name, _, value = line.partition(b":")
        digits = value.strip(b" \t")
        if name.lower() == b"content-length" and digits.isdigit() and len(digits) > 18:
            line = b"Content-Length: " + b"9" * 18
        return bool(super().headerReceived(line))

    def allHeadersReceived(self) -> None:
        parsed: Request = self.requests[-1]
        method, target, version = self._request_line.split()
        request = HttpRequest.of(method, target, parsed.requestHeaders, self.length)
        request.keep_alive = self.checkPersistence(parsed, version)
        request.is_http_10 = version != b"HTTP/1.1"
        expect = request.headers.get(b"expect", b"").lower()
        request.expects_continue = expect == b"100-continue" and not request.is_http_10
        self.events.append(request)

    def allContentReceived(self) -> None:
        self._remaining = b"".join(self._dataBuffer) + self.clearLineBuffer()

    def lineLengthExceeded(self, line: bytes) -> None:
        error = f"the headers are too large; the limit is {HEAD_BYTES_MAX} bytes"
        self._refuse(TooLarge(error))

    def _respondToBadRequestAndDisconnect(self) -> None:
        self._refuse(BadRequest("the request is not valid HTTP/1.1"))

    def _refuse(self, error: KVSError) -> None:
        self.clearLineBuffer()
        self.events.append(BadInput(error))

    def getPeer(self) -> None:
        """Return None: twisted.web's request asks, but this parser has no socket."""

    getHost = getPeer
