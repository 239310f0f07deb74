"""
The kinds of stored values.  Only this module tells them apart, by their first byte.

======== ==========================================================
text     a JSON string
JSON     any other JSON text, in UTF-8, as its client has sent it
binary   NUL, a media type, NUL, and any bytes
CRDT     the byte ``CRDT``, then what ``crdt/contents.py`` describes
freed    the byte ``FREED``, then what ``freed.py`` describes
======== ==========================================================

Rule: R32, join.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Sequence
from typing import Annotated, BinaryIO, NamedTuple, TypeAlias

import msgspec

from .errors import TooLarge, ValueDamaged
from .unread import START_BYTES, AnyValue, Unread

VALUE_BYTES_MAX = 16 * 2**20
"""Limit for the content of one value.  An option can lower it for clients."""
STORED_BYTES_MAX = VALUE_BYTES_MAX + 128
"""Limit of the protocol for one value with its quotes or its media type."""

NOT_SENT = b"null"
"""In a message between nodes: stands for a value that the receiver has already."""

JSON = "application/json"
TEXT = "text/plain; charset=utf-8"
OCTETS = "application/octet-stream"
MEDIA_TYPE_MAX = 100
"""Limit for the characters in the media type of a binary value."""
assert START_BYTES >= MEDIA_TYPE_MAX + 2
_BINARY = b"\0"
"""Begins a binary value and ends its media type.  JSON text never contains this
byte."""

CRDT = b"\1"
"""The first byte of a stored CRDT value."""
FREED = b"\xff"
"""The first byte of an expired value whose bytes were freed.  No client sees such a
value, and UTF-8 never contains this byte."""
EMPTIED = 1
"""The expiry time given to a CRDT without items, and to a value whose bytes were freed.
It lies in the past, so the key counts as deleted and compaction removes it."""

DAMAGED = _BINARY
"""Placeholder for a stored value that fails its checksum; equal to no valid value."""

_CONTROLS = bytes([*range(9), 11, 12, *range(14, 32), 127])
"""Control characters.  Text that has one is stored as binary: JSON would need six
characters for each."""
_CONTROL_PATTERN = re.compile(b"[%b]" % _CONTROLS)
_SHORT_BYTES, _PIECE_BYTES = 512, 128 * 1024
_to_json, _text_of = msgspec.json.encode, msgspec.json.Decoder(str).decode

Value: TypeAlias = Annotated[
    bytes, msgspec.Meta(min_length=1, max_length=STORED_BYTES_MAX)
]
Converted: TypeAlias = Sequence[tuple[bytes, bytes]]
"""Large arguments of commands, each with its ``to_stored`` form, made in advance."""


class Binary(NamedTuple):
    """A binary value: arbitrary bytes with their media type."""

    media_type: str
    content: bytes


def merges(value: AnyValue | None) -> bool:
    """Return whether a stored value is a CRDT, whose siblings merge."""
    return value is not None and value.startswith(CRDT)


def pack(binary: Binary) -> bytes:
    """Return a binary value as it is stored."""
    return _BINARY.join([b"", binary.media_type.encode(), binary.content])


def unpack(value: bytes) -> Binary | None:
    """
    Return the media type and content of a stored binary value; None if the value is
    JSON text.  The value must not be a CRDT.

    Call this before a value goes to a client, because it detects damaged values.

    :raises ValueDamaged: if this node cannot read the value.
    """
    if value[:1] != _BINARY:
        return None
    if value == DAMAGED:
        raise ValueDamaged("a value is damaged on the disk of this node")
    media_type, _, _ = value[1 : MEDIA_TYPE_MAX + 2].partition(_BINARY)
    return Binary(media_type.decode(), value[len(media_type) + 2 :])


def shown_bytes(value: AnyValue | None) -> int:
    """Estimate the bytes of a stored value in a JSON response, binary in base64."""
    if value is None:
        return 0
    if merges(value):
        # Escapes can double the size of its texts.
        return 2 * len(value)
    return len(value) * 4 // 3 if value.startswith(_BINARY) else len(value)


def is_readable(content: bytes) -> bool:
    """
    Return whether bytes are UTF-8 text without the control characters that JSON would
    escape with six characters, and without DEL.
    """
    try:
        content.decode()
    except UnicodeDecodeError:
        return False
    return not _has_controls(content)


def _has_controls(content: bytes) -> bool:
    if len(content) <= _SHORT_BYTES:
        return _CONTROL_PATTERN.search(content) is not None
    # A search for each character, in pieces that stay in the CPU's cache, is over ten
    # times as fast as the regular expression.
    return any(
        any(map(content[at : at + _PIECE_BYTES].__contains__, _CONTROLS))
        for at in range(0, len(content), _PIECE_BYTES)
    )


def check_size(size: int, bytes_max: int) -> None:
    """Raise ``TooLarge`` if a value of ``size`` bytes exceeds a limit."""
    if size > bytes_max:
        raise TooLarge(f"the value has {size} bytes; the limit is {bytes_max}")


def to_stored(content: bytes, bytes_max: int) -> bytes:
    """
    Return a value as it is stored: readable text as a JSON string, all else as binary.

    :raises TooLarge: if it has more than ``bytes_max`` bytes.
    """
    check_size(len(content), min(bytes_max, VALUE_BYTES_MAX))
    if not _has_controls(content):
        try:
            text = _to_json(content.decode())
        except UnicodeDecodeError:
            pass
        else:
            # Check the size again: escapes can double it.
            if len(text) <= STORED_BYTES_MAX:
                return text
    return pack(Binary(OCTETS, content))


def write_stored(content: bytes, stored: BinaryIO, step_bytes: int) -> Iterator[None]:
    """Write ``to_stored(content)`` into a buffer; yield after every ``step_bytes``."""
    starts = range(0, len(content), step_bytes)
    decode = codecs.getincrementaldecoder("utf-8")().decode
    stored.write(b'"')
    for at in starts:
        piece = content[at : at + step_bytes]
        try:
            stored.write(_to_json(decode(piece, at == starts[-1]))[1:-1])
        except UnicodeDecodeError:
            break
        if _has_controls(piece) or stored.tell() >= STORED_BYTES_MAX:
            break
        yield
    else:
        stored.write(b'"')
        stored.truncate()
        return
    stored.seek(0)
    stored.write(pack(Binary(OCTETS, b"")))
    for at in starts:
        stored.write(content[at : at + step_bytes])
        yield
    stored.truncate()


def from_stored(value: bytes) -> bytes:
    """
    Return a stored value, not a CRDT, as the bytes that clients get: text without JSON
    quoting, binary content without its media type, other JSON as it is.
    """
    if value.startswith(b'"'):
        return _text_of(value).encode() if b"\\" in value else value[1:-1]
    binary = unpack(value)
    return value if binary is None else binary.content


def is_text(value: AnyValue) -> bool:
    """Return whether a stored value is a JSON string."""
    return value.startswith(b'"')


def content_length(value: AnyValue) -> int | None:
    """
    Return the length of ``from_stored(value)``; None for an unread text, whose escapes
    are unknown.
    """
    if not isinstance(value, Unread):
        is_bare = is_text(value) and b"\\" not in value
        return len(value) - 2 if is_bare else len(content_view(value))
    if value.startswith(_BINARY):
        end = value.start.find(_BINARY, 1)
        return len(value) - end - 1 if end > 0 else None
    return None if is_text(value) else len(value)


def is_binary(value: bytes) -> bool:
    """Return whether a stored value is binary: neither JSON text nor a CRDT."""
    return value.startswith(_BINARY)


def content_view(value: bytes) -> memoryview:
    """Return ``from_stored(value)`` for an intact value, without copying binary."""
    if is_binary(value):
        return memoryview(value)[value.index(_BINARY, 1) + 1 :]
    return memoryview(from_stored(value))


def media_type_of(value: bytes) -> str:
    """Return the media type under which a stored value, not a CRDT, is sent raw."""
    if value.startswith(_BINARY):
        return value[1 : value.index(_BINARY, 1)].decode()
    return TEXT if value.startswith(b'"') else JSON
