"""
The bodies of ``POST /v1/link``: JSON, compressed with gzip.

Each message is a gzip member of its own, and a stream is a sequence of members.  So
head office compresses each ``Page`` once for all shops, and keeps no compressor per
shop.
"""

from __future__ import annotations

import zlib
from typing import Any

import msgspec

from twisted_kvs.core.errors import BadRequest, TooLarge
from twisted_kvs.web.link_api import BODY_BYTES_MAX

_GZIP_WBITS = 31


class Refusal(msgspec.Struct, frozen=True):
    """The body of an error, and the last message of a stream that has failed."""

    code: str
    msg: str


def encode(message: object) -> bytes:
    """Return a message as one gzip member."""
    text = msgspec.json.encode(message) + b"\n"
    # The fastest level compresses five times as fast, but its output is a third larger.
    return zlib.compress(text, 6 if len(text) < 2**20 else 1, _GZIP_WBITS)


def decode(text: bytes, kind: Any) -> Any:
    """Return a message of a type, or raise ``BadRequest``."""
    try:
        return msgspec.json.decode(text, type=kind)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        raise BadRequest(
            f"invalid message of a link: {error}; is the other end much newer?"
        ) from None


class Splitter:
    """Decompresses a body that arrives in pieces, and splits it into messages."""

    def __init__(self) -> None:
        self._inflater, self._text = zlib.decompressobj(_GZIP_WBITS), bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the JSON of the messages that end in ``data``."""
        texts, bytes_left = [], BODY_BYTES_MAX - len(self._text)
        while data:
            try:
                self._text += (text := self._inflater.decompress(data, bytes_left + 1))
            except zlib.error as error:
                raise BadRequest(f"the body is no gzip: {error}") from None
            if (bytes_left := bytes_left - len(text)) < 0:
                raise TooLarge(f"a message has more than {BODY_BYTES_MAX} bytes")
            data = self._inflater.unused_data
            if self._inflater.eof:
                texts.append(bytes(self._text))
                self._inflater = zlib.decompressobj(_GZIP_WBITS)
                self._text = bytearray()
        return texts
