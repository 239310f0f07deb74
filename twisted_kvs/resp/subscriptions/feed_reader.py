"""
Reads the change feed, the stream of all changes of keys, for Redis clients.

Keyspace notifications and client-side caching each have one reader.

Rules: R26, feed; R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.requests import NOW, ExpiryCursor, WatchOptions
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.feed.watching import Watch

RETRY_S = 0.1


@define(eq=False, repr=False, slots=False)
class FeedReader:
    """Follows the feed between ``start`` and ``stop``, at a replica or a proxy."""

    _log = Logger()

    _node: NodeApi
    _on_batch: Callable[[Watched], Awaitable[None]]
    """Takes each batch of the feed."""
    _all_changes: bool = False
    """Whether batches also list the changes that cause no keyspace notification."""

    def __attrs_post_init__(self) -> None:
        self._from_now = self._watch_options = WatchOptions(
            since=NOW, values=False, all=self._all_changes, events=ExpiryCursor()
        )
        self._is_wanted = False
        self._watch: Watch | None = None
        self._reading: Deferred[None] | None = None

    async def start(self) -> None:
        """
        Report all changes from now on, until ``stop``.

        :raises KVSError: if the feed cannot be read.
        """
        if self._watch is None:
            await self._open()
        self._is_wanted = True
        if self._reading is None:
            self._reading = ensureDeferred(self._read()).addErrback(self._failed)

    def stop(self) -> None:
        """Close the change feed."""
        self._is_wanted = False
        if self._reading is not None:
            self._reading.cancel()
        self._close()
        self._watch_options = self._from_now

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
                batch = await self._watch.next()
            except KVSError:
                batch = None
            if batch is None:
                self._close()
                await deferLater(self._node.runtime.clock, RETRY_S)
            else:
                cursor = batch.place or ExpiryCursor()
                self._watch_options = replace(
                    self._from_now, since=batch.checkpoint, events=cursor
                )
                await self._on_batch(batch)

    def _failed(self, failure: Failure) -> None:
        self._reading = None
        self._close()
        if not failure.check(CancelledError):
            self._log.failure("internal error in notifications", failure)
