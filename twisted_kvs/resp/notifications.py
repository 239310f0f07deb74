"""
Tells subscribers which keys change: Redis' keyspace notifications (R36).

The node reads the change feed (R26) once for all subscribers, and only while there are
any.  So notifications work at every node, also at a proxy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.commands.channel_names import event_channels
from twisted_kvs.commands.replies import RedisError
from twisted_kvs.core.databases import database_and_name
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import NOW, ExpiryPlace, WatchOptions
from twisted_kvs.core.messages.results import EventName, KeyEvent, Watched
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.requests.api import NodeApi
from twisted_kvs.requests.feed.watching import Watch

RETRY_S = 0.1
_FROM_NOW = WatchOptions(since=NOW, values=False, events=ExpiryPlace())
_ALL, _FLAGS = "g$lshzxetd", "g$lshzxetdnKEm"
"""The letters of ``notify-keyspace-events`` that ``A`` stands for, and all of them."""
_CLASSES: dict[EventName, frozenset[str]] = {
    "new": frozenset("n"),
    "set": frozenset("$lshzt"),
    "expire": frozenset("g"),
    "persist": frozenset("g"),
    "del": frozenset("g"),
    "expired": frozenset("x"),
    "evicted": frozenset("e"),
}


def read_flags(text: bytes) -> frozenset[str]:
    """Return the letters of a value of ``notify-keyspace-events``, ``A`` expanded."""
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

    _log = Logger()

    def __init__(
        self, node: NodeApi, say: Callable[[bytes, bytes, Payload], Awaitable[int]]
    ) -> None:
        """:param say: delivers a message to the subscribers at this node."""
        self._node, self._say = node, say
        self.flags = read_flags(b"AKE")
        """The letters of ``notify-keyspace-events``: which events are published."""
        self._watch_options = _FROM_NOW
        self._is_wanted = False
        self._watch: Watch | None = None
        self._reading: Deferred[None] | None = None

    def choose(self, flags: frozenset[str]) -> None:
        """Set ``notify-keyspace-events``: publish only these events from now on."""
        self.flags = flags

    async def start(self) -> None:
        """
        Publish keyspace notifications for all changes from now on, until ``stop``.

        :raises KVSError: if the feed cannot be read.
        """
        if self._watch is None:
            await self._open()
        self._is_wanted = True
        if self._reading is None:
            self._reading = ensureDeferred(self._read()).addErrback(self._failed)

    def stop(self) -> None:
        """Stop publishing keyspace notifications, and close the change feed."""
        self._is_wanted = False
        if self._reading is not None:
            self._reading.cancel()
        self._close()
        self._watch_options = _FROM_NOW

    def _close(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()

    async def _open(self) -> None:
        watch = await self._node.watch(self._watch_options, EMPTY_PAYLOAD, ends=False)
        if self._watch is None:
            self._watch = watch
        else:
            watch.close()

    async def _read(self) -> None:
        """Read the feed; continue at its last checkpoint if it ends."""
        while self._is_wanted:
            try:
                if self._watch is None:
                    await self._open()
                assert self._watch is not None
                page = await self._watch.next()
            except KVSError:
                page = None
            if page is None:
                self._close()
                await deferLater(self._node.runtime.clock, RETRY_S)
            else:
                self._watch_options = WatchOptions(
                    since=page.checkpoint,
                    values=False,
                    events=page.place or ExpiryPlace(),
                )
                await self._tell(page)

    async def _tell(self, page: Watched) -> None:
        # Replicas send a proxy only entries until all members are updated (R29).
        plain = [
            KeyEvent(entry.key, "del" if entry.value is None else "set")
            for entry in page.entries
        ]
        for event in page.events or plain:
            if self.flags.isdisjoint(_CLASSES[event.name]):
                continue
            (database, name), word = database_and_name(event.key), event.name.encode()
            of_key, of_event = event_channels(database, name, word)
            if "K" in self.flags:
                await self._say(of_key, word, page.payload)
            if "E" in self.flags:
                await self._say(of_event, name, page.payload)

    def _failed(self, failure: Failure) -> None:
        self._reading = None
        self._close()
        if not failure.check(CancelledError):
            self._log.failure("internal error in notifications", failure)
