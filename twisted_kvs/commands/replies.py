"""What commands return; ``resp/wire.py`` encodes it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, TypeAlias, Union

from twisted_kvs.core.errors import KVSError


class Status(NamedTuple):
    """A reply that only says how a command went."""

    text: str


class Verbatim(NamedTuple):
    """A text for people; RESP3 marks it."""

    text: bytes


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
    Verbatim,
    Pushed,
    NoArray,
    Deletions,
    Several,
    KVSError,
    "list[Reply]",
    "dict[bytes, Reply]",
    None,
]
"""What a command returns; None: there is no value."""

OK = Status("OK")


def settled(reply: Reply, statuses: Mapping[str, int]) -> Reply:
    """Return a reply when the status of each write is known."""
    if isinstance(reply, Deletions):
        # 201 created the key, and 404 did not find it.
        return reply.known + sum(statuses.get(key) == 200 for key in reply.keys)
    if isinstance(reply, list):
        return [settled(item, statuses) for item in reply]
    return reply
