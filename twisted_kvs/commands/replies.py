"""What commands return; ``resp/wire.py`` encodes it."""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import NamedTuple, NewType, TypeAlias, Union

from msgspec.msgpack import Decoder, Encoder, Ext, decode, encode

from twisted_kvs.core.errors import KVSError, Unanswered, error_of

Status = NewType("Status", str)
"""A reply that only says how a command went."""


class Verbatim(NamedTuple):
    """A text for people; RESP3 marks it."""

    text: bytes


class Pushed(NamedTuple):
    """A message that no command has asked for; RESP3 marks it."""

    items: list[Reply]


class NoArray(NamedTuple):
    """A missing array, which RESP2 tells from a missing value."""


class Several(NamedTuple):
    """Replies to one command, each on its own."""

    replies: list[Reply]


class Encoded(NamedTuple):
    """A part of a long reply that is written already."""

    wire: bytes


class Shape(enum.IntEnum):
    """How a list is sent; 0 marks an error between nodes."""

    SET = 1
    PAIRS = 2
    """RESP3 makes a list of every two items."""
    MISSING = 3
    """As ``NoArray``."""
    # Only scripts return the others.
    MAP = 4
    """Keys of any type, each before its value."""
    BOOLEAN = 5
    BIG_NUMBER = 6
    VERBATIM = 7
    """A format of three letters, and a text."""


class Shaped:
    """A list with a shape.  It is no tuple, since that would be packed as a list."""

    __slots__ = ("items", "shape")

    def __init__(self, shape: Shape, items: list[Reply]) -> None:
        self.shape, self.items = shape, items


class RedisError(KVSError):
    """An error of this protocol; its text begins with the code that clients know."""

    code = "redis"
    status = 400


Reply: TypeAlias = Union[
    bytes,
    int,
    float,
    Shaped,
    Status,
    Verbatim,
    Pushed,
    NoArray,
    Several,
    Encoded,
    KVSError,
    "list[Reply]",
    "dict[bytes, Reply]",
    None,
]
"""What a command returns; None: there is no value.  A float is a score."""

OK = Status("OK")


def score_text(score: float) -> bytes:
    """Return a score with the digits that Redis sends."""
    return b"%.17g" % score


def _pack_other(other: KVSError | Shaped) -> Ext:
    if isinstance(other, Shaped):
        return Ext(other.shape.value, encode(other.items, enc_hook=_pack_other))
    return Ext(0, encode((other.code, str(other))))


def _unpack_other(shape: int, packed: memoryview) -> KVSError | Shaped:
    if shape:
        return Shaped(Shape(shape), _unpack(packed))
    code, message = decode(packed, type=tuple[str, str])
    return error_of(code)(message)


_unpack = Decoder(ext_hook=_unpack_other).decode
pack_reply: Callable[[Reply], bytes] = Encoder(enc_hook=_pack_other).encode
"""Returns what a command that uses keys has replied, for another node."""


def unpack_reply(packed: bytes) -> Reply:
    """Return a packed reply; an error if ``packed`` is empty, as in ``Executed``."""
    if not packed:
        return Unanswered("the command was executed, but its reply was lost")
    reply: Reply = _unpack(packed)
    return reply
