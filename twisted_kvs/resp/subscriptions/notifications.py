"""
Tells subscribers which keys change: Redis' keyspace notifications.

The node reads the change feed once for all subscribers, and only while there are
any.  So notifications work at every node, also at a proxy.

Rules: R26, feed; R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from twisted_kvs.commands.channel_names import event_channels
from twisted_kvs.commands.replies import RedisError
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.messages.results import EventName, Watched
from twisted_kvs.core.payload import Payload
from twisted_kvs.node_api import NodeApi

from .feed_reader import FeedReader

_ALL, _FLAGS = "g$lshzxetd", "g$lshzxetdnKEm"
"""The letters of ``notify-keyspace-events`` that ``A`` stands for, and all of them."""
_LETTERS_MAX = 100
_CLASSES: dict[EventName, frozenset[str]] = {
    "new": frozenset("n"),
    "set": frozenset("$lshzt"),
    "expire": frozenset("g"),
    "persist": frozenset("g"),
    "del": frozenset("g"),
    "expired": frozenset("x"),
    "evicted": frozenset("e"),
    "hexpired": frozenset("h"),
}


def read_flags(text: bytes) -> frozenset[str]:
    """Return the letters of a value of ``notify-keyspace-events``, ``A`` expanded."""
    if len(text) > _LETTERS_MAX:
        raise TooLarge(
            f"the limit for notify-keyspace-events is {_LETTERS_MAX} letters"
        )
    flags = frozenset(text.decode("latin-1").replace("A", _ALL))
    if not flags.issubset(_FLAGS):
        raise RedisError(
            f"ERR expected notify-keyspace-events of the letters A{_FLAGS}"
        )
    return flags


def write_flags(flags: frozenset[str]) -> bytes:
    """Return the value of ``notify-keyspace-events``, as Redis writes it."""
    text = "".join([flag for flag in _FLAGS if flag in flags])
    return text.replace(_ALL, "A").encode()


class Notifications:
    """Turns the change feed into keyspace notifications for pub/sub subscribers."""

    def __init__(
        self, node: NodeApi, publish: Callable[[bytes, bytes, Payload], Awaitable[int]]
    ) -> None:
        """:param publish: delivers a message to the subscribers at this node."""
        self._publish = publish
        self.flags = read_flags(b"AKE")
        """The letters of ``notify-keyspace-events``: which events are published."""
        self.feed = FeedReader(node, self._notify)

    def choose(self, flags: frozenset[str]) -> None:
        """Set ``notify-keyspace-events``: publish only these events from now on."""
        self.flags = flags

    async def _notify(self, batch: Watched) -> None:
        for event in batch.events:
            if self.flags.isdisjoint(_CLASSES[event.name]):
                continue
            (database, name), word = database_and_name(event.key), event.name.encode()
            of_key, of_event = event_channels(database, name, word)
            if "K" in self.flags:
                await self._publish(of_key, word, batch.payload)
            if "E" in self.flags:
                await self._publish(of_event, name, batch.payload)
