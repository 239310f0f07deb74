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
from twisted_kvs.core.messages.key_events import NEVER_SENT
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.core.payload import Payload
from twisted_kvs.node_api import NodeApi

from .feed_reader import FeedReader

_ALL, _FLAGS = "g$lshzxetd", "g$lshzxetdnKE"
"""The letters of ``notify-keyspace-events`` that ``A`` stands for, and all of them."""
_LETTERS_MAX = 100


def read_flags(text: bytes) -> frozenset[str]:
    """Return the letters of a value of ``notify-keyspace-events``, ``A`` expanded."""
    if len(text) > _LETTERS_MAX:
        raise TooLarge(
            f"the limit for notify-keyspace-events is {_LETTERS_MAX} letters"
        )
    flags = frozenset(text.decode("latin-1").replace("A", _ALL))
    for letter in sorted(flags & NEVER_SENT.keys()):
        raise RedisError(
            f"ERR this store sends no {NEVER_SENT[letter]} events; leave the letter "
            f"{letter} out of notify-keyspace-events"
        )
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
        self._peers, self._publish = node.peers, publish
        self.flags = read_flags(b"AKE")
        """The letters of ``notify-keyspace-events``: which events are published."""
        self._feed = FeedReader(node, self._notify)
        self._is_announced = False

    async def start(self) -> None:
        """
        Publish the events of all later changes, until ``stop``.

        :raises KVSError: if the feed cannot be read.
        """
        while True:
            if not self._is_announced:
                await self._peers.announce_listener()
            await self._feed.start()
            # Begin again if the last other subscriber has left meanwhile.
            self._is_announced = self._peers.listeners.is_here
            if self._is_announced:
                return

    def stop(self) -> None:
        """Publish no more events, and let the members stop recording them."""
        self._feed.stop()
        self._peers.listeners.set_here(listens=False)
        self._is_announced = False

    def choose(self, flags: frozenset[str]) -> None:
        """Set ``notify-keyspace-events``: publish only these events from now on."""
        self.flags = flags

    async def _notify(self, batch: Watched) -> None:
        for event in batch.events:
            if not event.is_chosen_by(self.flags):
                continue
            (database, name), word = database_and_name(event.key), event.name.encode()
            of_key, of_event = event_channels(database, name, word)
            if "K" in self.flags:
                await self._publish(of_key, word, batch.payload)
            if "E" in self.flags:
                await self._publish(of_event, name, batch.payload)
