"""
What a merging value shows.

It is stored as ``CRDT``, a byte for its kind, and a MessagePack array of its items
and its history.  A read decodes only the items.  A value that a client has sent whole
has no history yet.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec

from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.values import CRDT, merges

ONLY = b""
"""The name of the only item of a string."""

Items: TypeAlias = dict[bytes, bytes]
"""The fields of a hash; the members of a set, each with an empty content; those of a
sorted set with their scores as text; or ``ONLY`` with a plain value as it is stored."""


class ValueKind(enum.Enum):
    """The kinds of values, each with the byte that stands for it in the store."""

    STRING = b"s"
    """Any plain value.  It is stored as a merging one if it has replaced one."""
    COUNTER = b"c"
    HASH = b"h"
    SET = b"e"
    ZSET = b"z"

    def __init__(self, byte: bytes) -> None:
        self.head = CRDT + byte
        self.type = "string" if byte == b"c" else self.name.lower()
        """As Redis names it: a counter is a string."""
        self.is_string = self.type == "string"


class Content(msgspec.Struct, gc=False):
    """What a value shows."""

    kind: ValueKind
    items: Items


_BY_HEAD = {kind.head: kind for kind in ValueKind}
_encode = msgspec.msgpack.Encoder().encode
_decode_items = msgspec.msgpack.Decoder(tuple[Items, msgspec.Raw]).decode
_skip_items = msgspec.msgpack.Decoder(tuple[msgspec.Raw, msgspec.Raw]).decode


def kind_of(value: bytes) -> ValueKind:
    """Return the kind of any stored value."""
    return _BY_HEAD.get(value[:2], ValueKind.STRING)


def pack_content(content: Content, history: object = None) -> bytes:
    """Return a merging value as it is stored."""
    return content.kind.head + _encode((content.items, history))


def unpack_content(value: bytes) -> tuple[Content, msgspec.Raw]:
    """
    Return what a merging value shows, and its packed history.

    :raises ValueDamaged: if it cannot be decoded.
    """
    try:
        items, history = _decode_items(memoryview(value)[2:])
        return Content(_BY_HEAD[value[:2]], items), history
    except (msgspec.DecodeError, KeyError):
        raise ValueDamaged("a value cannot be decoded") from None


def packed_history(value: bytes) -> msgspec.Raw:
    """Do what ``unpack_content`` does, but skip the items."""
    try:
        return _skip_items(memoryview(value)[2:])[1]
    except msgspec.DecodeError:
        raise ValueDamaged("a value cannot be decoded") from None


def content_of(value: bytes) -> Content:
    """Return what any stored value shows."""
    if merges(value):
        return unpack_content(value)[0]
    return Content(ValueKind.STRING, {ONLY: value})


def plain_of(value: bytes) -> bytes | None:
    """Return a string or a counter as a plain value; None for any other kind."""
    if not merges(value):
        return value
    return content_of(value).items.get(ONLY) if kind_of(value).is_string else None
