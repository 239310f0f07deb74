"""Writes replies in RESP2 and RESP3, and converts values between clients and store."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple, TypeAlias, Union

import msgspec

from twisted_kvs.core.errors import (
    Forbidden,
    KVSError,
    NotServing,
    Overloaded,
    Removed,
    StorageFull,
    TooLarge,
    Unanswered,
    Unauthorized,
)
from twisted_kvs.core.values import Binary, pack, unpack

OCTETS = "application/octet-stream"
_UNREADABLE = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
"""Text with these is stored as bytes: JSON would need six characters for each."""
_to_json, _text_of = msgspec.json.encode, msgspec.json.Decoder(str).decode


class Status(NamedTuple):
    """A reply that only says how a command went."""

    text: str


class Pushed(NamedTuple):
    """A message that no command has asked for; RESP3 marks it."""

    items: list[Reply]


class NoArray(NamedTuple):
    """A missing array, which RESP2 tells from a missing value."""


class Deletions(NamedTuple):
    """How many keys a command has deleted; see ``settled``."""

    known: int
    keys: list[str]
    """Those of which only the result of the write says whether they had a value."""


class Several(NamedTuple):
    """Replies to one command, each on its own."""

    replies: list[Reply]


class RedisError(KVSError):
    """An error of this protocol; its text begins with the code that clients know."""

    code = "redis"
    status = 400


Reply: TypeAlias = Union[
    bytes,
    int,
    Status,
    Pushed,
    NoArray,
    Deletions,
    Several,
    RedisError,
    "list[Reply]",
    "dict[bytes, Reply]",
    None,
]
"""What a command returns; None: there is no value."""

OK = Status("OK")
NIL = {2: b"$-1\r\n", 3: b"_\r\n"}


def wrong_count(name: bytes) -> RedisError:
    """Return the error for a command with too few or too many arguments."""
    shown = name[:100].decode("latin-1").lower()
    return RedisError(f"ERR wrong number of arguments for '{shown}' command")


def settled(reply: Reply, statuses: Mapping[str, int]) -> Reply:
    """Return a reply when the status of each write is known."""
    if isinstance(reply, Deletions):
        # 201 created the key, and 404 did not find it.
        return reply.known + sum(statuses.get(key) == 200 for key in reply.keys)
    if isinstance(reply, list):
        return [settled(item, statuses) for item in reply]
    return reply


def encode(reply: Reply, protocol: int) -> bytes:
    """Return a reply as it is sent; ``protocol`` is 2 or 3."""
    match reply:
        case None:
            return NIL[protocol]
        case bytes():
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
        case int():
            return b":%d\r\n" % reply
        case Status(text):
            return b"+%b\r\n" % text.encode()
        case NoArray():
            return b"*-1\r\n" if protocol == 2 else b"_\r\n"
        case Pushed(items):
            mark = b">" if protocol == 3 else b"*"
            return _many(mark, len(items), items, protocol)
        case Several(replies):
            return b"".join([encode(one, protocol) for one in replies])
        case RedisError():
            return encode_error(reply)
        case dict():
            parts = [part for pair in reply.items() for part in pair]
            if protocol == 3:
                return _many(b"%", len(reply), parts, protocol)
            return _many(b"*", len(parts), parts, protocol)
        case list():
            return _many(b"*", len(reply), reply, protocol)
    raise AssertionError(f"{reply} must be settled first")


def _many(mark: bytes, count: int, items: list[Reply], protocol: int) -> bytes:
    parts = [encode(item, protocol) for item in items]
    return b"%b%d\r\n%b" % (mark, count, b"".join(parts))


def encode_error(error: KVSError) -> bytes:
    """Return an error; clients decide by its first word."""
    text = " ".join(str(error).split())
    match error:
        case RedisError():
            return b"-%b\r\n" % text.encode("utf-8", "replace")
        case Unauthorized():
            word = "NOAUTH"
        case Forbidden():
            word = "NOPERM"
        case StorageFull():
            word = "MISCONF"
        case Unanswered():
            word = "UNKNOWN"
        case Overloaded() | NotServing():
            word = "TRYAGAIN"
        case Removed():
            word = "CLUSTERDOWN"
        case _:
            word = "ERR"
    return b"-%b %b\r\n" % (word.encode(), text.encode("utf-8", "replace"))


def to_stored(content: bytes, bytes_max: int) -> bytes:
    """
    Return a value as it is stored: readable text as a JSON string, the rest as bytes.

    :raises TooLarge: if it has more than ``bytes_max`` bytes.
    """
    if len(content) > bytes_max:
        raise TooLarge(f"the value has {len(content)} bytes; the limit is {bytes_max}")
    if not _UNREADABLE.search(content):
        try:
            return _to_json(content.decode())
        except UnicodeDecodeError:
            pass
    return pack(Binary(OCTETS, content))


def from_stored(value: bytes) -> bytes:
    """Return a stored value as clients get it: text and bytes as they are, or JSON."""
    if value.startswith(b'"'):
        return _text_of(value).encode() if b"\\" in value else value[1:-1]
    binary = unpack(value)
    return value if binary is None else binary.content
