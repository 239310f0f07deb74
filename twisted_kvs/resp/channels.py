"""
Tells clients which keys change: Redis' keyspace notifications, from the feed (R26).

The node reads the feed once for all subscribers, and only while there are any.  So it
works at every node, also at a proxy.  As in Redis, a client that was not connected has
missed what has changed since.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.commands.globs import Matcher, check_length, fixed_beginning, matcher
from twisted_kvs.commands.replies import Pushed, RedisError, Reply
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.requests import NOW, Following
from twisted_kvs.node import Node
from twisted_kvs.requests.watching import Watch

from .pace import TimeSlice

OF_KEY, OF_EVENT = b"__keyspace@0__:", b"__keyevent@0__:"
CHANNELS_MAX = 1000
"""Limit for the channels and patterns of one client."""
NAMES_MAX, PATTERNS_MAX = 100_000, 5000
"""Limits for the different channels and patterns of a node.  Each change of a key is
compared with each pattern."""
NAME_BYTES_MAX = 1024
RETRY_S = 0.1
_OF_SENTINELS = (b"+", b"-", b"__sentinel__:")
"""Clients subscribe to these at a Sentinel.  Only ``+switch-master`` has messages."""

Deliver = Callable[[Reply], None]


class Channels:
    """The subscriptions at one node."""

    _log = Logger()

    def __init__(self, node: Node, pace: TimeSlice) -> None:
        """Begin without any."""
        self._node, self._pace = node, pace
        self._names: dict[bytes, dict[Deliver, None]] = {}
        self._patterns: dict[bytes, dict[Deliver, None]] = {}
        self._matchers: dict[bytes, Matcher] = {}
        self._since = NOW
        self._watch: Watch | None = None
        self._reading: Deferred[None] | None = None

    def __len__(self) -> int:
        """Return the number of channels and patterns."""
        return len(self._names) + len(self._patterns)

    def check(self, names: Collection[bytes], *, pattern: bool) -> None:
        """Raise an error unless a client may join all of these."""
        for name in names:
            _check(name, pattern=pattern)
        table = self._patterns if pattern else self._names
        most, what = (PATTERNS_MAX, "patterns") if pattern else (NAMES_MAX, "channels")
        if len(table) + sum(name not in table for name in names) > most:
            raise RedisError(f"ERR the limit is {most} {what} for a node")

    async def join(self, name: bytes, deliver: Deliver, *, pattern: bool) -> None:
        """
        Deliver what is said in a channel from now on.

        :raises KVSError: if the feed cannot be read.
        """
        await self._pace.keep()
        if self._watch is None and not is_of_sentinels(name):
            await self._open()
        table = self._patterns if pattern else self._names
        if name not in table:
            # Others may have joined since the check.
            self.check([name], pattern=pattern)
            table[name] = {}
            if pattern:
                self._matchers[name] = matcher(name)
        table[name][deliver] = None
        if self._reading is None and self._watch is not None:
            self._reading = ensureDeferred(self._read()).addErrback(self._failed)

    def leave(self, name: bytes, deliver: Deliver, *, pattern: bool) -> None:
        """Deliver nothing more from a channel."""
        table = self._patterns if pattern else self._names
        listeners = table.get(name, {})
        listeners.pop(deliver, None)
        if not listeners:
            table.pop(name, None)
            if pattern:
                self._matchers.pop(name, None)
        if not self:
            self.stop()

    def listeners(self, name: bytes) -> list[tuple[Deliver, list[bytes]]]:
        """List the subscribers of a channel, each with the beginning of a message."""
        found = [(one, [b"message", name]) for one in self._names.get(name, ())]
        for pattern, matches in self._matchers.items():
            if matches(name):
                beginning = [b"pmessage", pattern, name]
                found += [(one, beginning) for one in self._patterns[pattern]]
        return found

    def stop(self) -> None:
        """Read the feed no more."""
        if self._reading is not None:
            self._reading.cancel()
        self._close()
        self._since = NOW

    def _close(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()

    async def _open(self) -> None:
        following = Following(since=self._since, values=False)
        watch = await self._node.watch(following, EMPTY_PAYLOAD, ends=False)
        if self._watch is None:
            self._watch = watch
        else:
            watch.close()

    async def _read(self) -> None:
        """Read the feed; continue at its last checkpoint if it ends."""
        while self:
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
                continue
            self._since = page.checkpoint
            for entry in page.entries:
                key, event = (
                    entry.key.encode(),
                    b"del" if entry.value is None else b"set",
                )
                await self._say(OF_KEY + key, event)
                await self._say(OF_EVENT + event, key)

    def _failed(self, failure: Failure) -> None:
        self._reading = None
        self._close()
        if not failure.check(CancelledError):
            self._log.failure("internal error in notifications", failure)

    async def _say(self, name: bytes, message: bytes) -> None:
        for deliver in list(self._names.get(name, ())):
            deliver(Pushed([b"message", name, message]))
        for pattern, matches in list(self._matchers.items()):
            await self._pace.keep()
            if matches(name):
                for deliver in list(self._patterns.get(pattern, ())):
                    deliver(Pushed([b"pmessage", pattern, name, message]))
        await self._pace.keep()


def _check(name: bytes, *, pattern: bool) -> None:
    """Raise an error if a channel stays silent forever."""
    if len(name) > NAME_BYTES_MAX:
        raise RedisError(f"ERR the limit for a channel is {NAME_BYTES_MAX} bytes")
    if pattern:
        check_length(len(name))
    begins = fixed_beginning(name).encode() if pattern else name
    spoken = (OF_KEY, OF_EVENT)
    if begins.startswith((*spoken, *_OF_SENTINELS)):
        return
    if not pattern or not any(one.startswith(begins) for one in spoken):
        raise RedisError(
            "ERR this channel is not supported, because clients cannot publish: "
            f"expected {OF_KEY.decode()}KEY or {OF_EVENT.decode()}set or del"
        )


def is_of_sentinels(name: bytes) -> bool:
    """Return whether a channel or pattern is one that says nothing about keys."""
    return name.startswith(_OF_SENTINELS)


def keys_of(name: bytes, *, pattern: bool) -> str:
    """Return what all keys begin with that a channel or pattern may name."""
    if not name.startswith(OF_KEY):
        return ""
    key = name.removeprefix(OF_KEY)
    return fixed_beginning(key) if pattern else key.decode(errors="replace")
