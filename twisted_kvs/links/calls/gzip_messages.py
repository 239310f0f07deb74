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
from twisted_kvs.core.keys.link_rules import MESSAGE_BYTES_MAX
from twisted_kvs.core.values import STORED_BYTES_MAX

from .pieces import Piece, PutPiece

assert MESSAGE_BYTES_MAX > STORED_BYTES_MAX * 4 // 3, "the largest value, in base64"
_GZIP_WBITS = 31
_SLICE_BYTES = 4096
"""zlib copies the input that follows a member.  It gets the input in slices, or the
time for many short members would grow with the square of their number."""


class Refusal(msgspec.Struct, frozen=True):
    """The body of an error, and the last message of a stream that has failed."""

    code: str
    msg: str


def encode(message: object) -> bytes:
    """Return a message as one gzip member."""
    text = msgspec.json.encode(message) + b"\n"
    if isinstance(message, Piece | PutPiece):
        # Compressed bytes in base64 have no repeats; do not search for any.
        deflater = zlib.compressobj(1, wbits=_GZIP_WBITS, strategy=zlib.Z_HUFFMAN_ONLY)
        return deflater.compress(text) + deflater.flush()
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


def only_message(body: bytes, bytes_max: int = MESSAGE_BYTES_MAX) -> bytes:
    """
    Return the JSON of a body that has exactly one message.

    :raises TooLarge: as soon as more than ``bytes_max`` are decompressed.
    :raises BadRequest: for any other body; a second member is not decompressed.
    """
    inflater = zlib.decompressobj(_GZIP_WBITS)
    text = _inflate(inflater, body, bytes_max + 1)
    if len(text) > bytes_max:
        raise _too_large(bytes_max)
    if not inflater.eof or inflater.unused_data:
        raise BadRequest("expected one call of a link, as JSON compressed with gzip")
    return text


class Splitter:
    """Decompresses a body that arrives in pieces, and splits it into messages."""

    def __init__(self) -> None:
        self._inflater, self._text = zlib.decompressobj(_GZIP_WBITS), bytearray()

    def feed(self, data: bytes) -> list[bytes]:
        """Return the JSON of the messages that end in ``data``."""
        texts, bytes_left = [], MESSAGE_BYTES_MAX - len(self._text)
        for start in range(0, len(data), _SLICE_BYTES):
            rest = data[start : start + _SLICE_BYTES]
            while rest:
                self._text += (text := _inflate(self._inflater, rest, bytes_left + 1))
                if (bytes_left := bytes_left - len(text)) < 0:
                    raise _too_large(MESSAGE_BYTES_MAX)
                rest = self._inflater.unused_data
                if self._inflater.eof:
                    texts.append(bytes(self._text))
                    self._inflater = zlib.decompressobj(_GZIP_WBITS)
                    self._text = bytearray()
        return texts


def _inflate(inflater: zlib._Decompress, data: bytes, bytes_max: int) -> bytes:
    try:
        return inflater.decompress(data, bytes_max)
    except zlib.error as error:
        raise BadRequest(f"the body is no gzip: {error}") from None


def _too_large(bytes_max: int) -> TooLarge:
    return TooLarge(f"a message has more than {bytes_max} bytes")
