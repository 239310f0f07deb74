"""
Merges the change feeds of all groups of a machine into one.

Each group sends its feed in batches (``GroupBatch``), which are interleaved whole.

Invariants: a checkpoint has a part for each group, and says ``live`` (the reader has
caught up) only if all parts do.  If the feed of one group resets, all feeds do, and the
reader sees one reset.  For each reader, at most one unread batch of each group is
buffered.

Rule: G6, several keys.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from attrs import define, field
from msgspec.structs import replace
from twisted.internet.defer import (
    CancelledError,
    Deferred,
    DeferredQueue,
    ensureDeferred,
)
from twisted.python.failure import Failure

from twisted_kvs.core.errors import NotServing
from twisted_kvs.core.messages.requests import NOW, WatchOptions
from twisted_kvs.node_api import NodeApi
from twisted_kvs.requests.feed.watching import CATCH_UP_S, CHECKPOINT_S, Watch
from twisted_kvs.web.messages.bodies import CheckpointLine, ResetLine, to_json
from twisted_kvs.web.messages.feed import FeedLines

from .connections import CALL_S, GroupConnections, Procedure, gather
from .parts import CHECKPOINT, GroupParts

BATCH_S = CHECKPOINT_S + 2 * CATCH_UP_S + CALL_S
"""The timeout for a group's next batch; a healthy group always answers within it."""


class OpenFeed(NamedTuple):
    """A request to open the change feed of one group for one reader."""

    reader: str
    """A random id of the reader, chosen by the process that has the client."""
    watch_options: WatchOptions
    token: str
    """The reader's encoded causal payload for this group."""
    ends: bool
    """Whether the feed ends when the reader has caught up."""


class GroupBatch(NamedTuple):
    """A batch of one group's change feed: its encoded lines and its checkpoint."""

    reset: bool
    lines: bytes
    end: CheckpointLine

    @property
    def lacks_writes(self) -> bool:
        """Whether the group may lack writes that the reader has received."""
        return self.reset and self.end.stale is True


OPEN: Procedure[OpenFeed, GroupBatch | None] = Procedure(
    "open feed", OpenFeed, GroupBatch | None, limit_s=BATCH_S
)
NEXT: Procedure[str, GroupBatch | None] = Procedure(
    "next page", str, GroupBatch | None, limit_s=BATCH_S
)
CLOSE: Procedure[str, None] = Procedure("close feed", str, None)


class GroupFeeds:
    """Serves this group's change feed to all processes of the machine."""

    def __init__(self, connections: GroupConnections, node: NodeApi) -> None:
        self._node, self._lines = node, FeedLines(node.tokens)
        self._watches: dict[str, Watch | None] = {}
        """The open feed of each reader; None while the feed is being opened."""
        self._pending_reads: dict[str, Deferred[GroupBatch | None]] = {}
        connections.serve(OPEN, self._open)
        connections.serve(NEXT, self._next)
        connections.serve(CLOSE, self._close)

    async def _open(self, request: OpenFeed) -> GroupBatch | None:
        reader, watch_options, encoded, ends = request
        self._watches[reader] = None
        payload = self._node.payloads.decode(encoded)
        watch = await self._node.watch(watch_options, payload, ends=ends)
        if reader not in self._watches:
            watch.close()
            return None
        self._watches[reader] = watch
        return await self._read(watch)

    def _next(self, reader: str) -> Deferred[GroupBatch | None]:
        watch = self._watches[reader]
        assert watch is not None
        self._pending_reads[reader] = ensureDeferred(self._read(watch))
        return self._pending_reads[reader]

    async def _read(self, watch: Watch) -> GroupBatch | None:
        try:
            batch = await watch.next()
        except CancelledError:
            return None
        if batch is None:
            return None
        parts = self._lines.parts_of(batch, is_backup=watch.is_backup)
        return GroupBatch(batch.reset, *parts)

    def _close(self, reader: str) -> None:
        watch = self._watches.pop(reader, None)
        if awaited := self._pending_reads.pop(reader, None):
            awaited.cancel()
        if watch is not None:
            watch.close()


@define(eq=False, repr=False, slots=False)
class MergedFeed:
    """One client's change feed stream, interleaved from the feeds of all groups."""

    _connections: GroupConnections
    _parts: GroupParts
    _watch_options: WatchOptions
    _tokens: Sequence[str] = field(kw_only=True)
    _ends: bool = field(kw_only=True)

    def __attrs_post_init__(self) -> None:
        """:raises KVSError: if a causal payload is invalid, or has too many groups."""
        self._groups = self._connections.groups
        self._client_payloads = self._parts.split_payloads(self._tokens)
        self._reader = ""
        self._batches: DeferredQueue[tuple[int, GroupBatch | Failure | None]]
        self._checkpoints: dict[int, CheckpointLine] = {}
        self._ended_count = 0
        self._must_send_reset = False
        self._lacks_writes = False
        """Whether the next checkpoint is stale because of the reset before it."""

    async def begin(self) -> None:
        """
        Read the first batch of each group; raise ``KVSError`` if a group has none.
        """
        since, prefix = self._watch_options.since, self._watch_options.prefix
        cursors = dict.fromkeys(self._groups, since)
        if since not in ("", NOW):
            cursors = self._parts.split_checkpoint(since, prefix=prefix)
        self._lacks_writes = len(cursors) != len(self._groups)
        await self._open({} if self._lacks_writes else cursors)

    async def _open(self, cursors: dict[int, str]) -> None:
        self.close()
        self._reader, self._batches = secrets.token_hex(8), DeferredQueue()
        self._checkpoints, self._ended_count = {}, 0
        self._must_send_reset = not any(cursors.values())
        calls = []
        for group in self._groups:
            watch_options = replace(self._watch_options, since=cursors.get(group, ""))
            encoded = self._client_payloads.get(group, "")
            request = OpenFeed(self._reader, watch_options, encoded, self._ends)
            calls.append(self._connections.call(group, OPEN, request))
        try:
            batches = await gather(calls)
        except BaseException:
            self.close()
            raise
        for group, batch in enumerate(batches):
            if batch is None:
                self.close()
                raise NotServing(f"the feed of group {group} has ended; try again")
            self._lacks_writes |= batch.lacks_writes
            # The reader gets one reset for all groups.
            reset = batch.reset and not self._must_send_reset
            self._batches.put((group, batch._replace(reset=reset)))

    async def next(self) -> bytes | None:
        while True:
            if self._must_send_reset:
                self._must_send_reset = False
                return to_json(ResetLine())
            group, batch = await self._batches.get()
            if isinstance(batch, Failure):
                batch.raiseException()
            elif batch is None:
                self._ended_count += 1
                is_complete = self._ends and self._checkpoints[group].live
                if not is_complete or self._ended_count == len(self._groups):
                    return None
            elif batch.reset:
                self._lacks_writes |= batch.lacks_writes
                await self._open({})
            elif piece := self._take_batch(group, batch):
                return piece

    def _take_batch(self, group: int, batch: GroupBatch) -> bytes:
        """Return the lines of a batch, and ask its group for the next batch."""
        batches, self._checkpoints[group] = self._batches, batch.end
        call = self._connections.call(group, NEXT, self._reader)
        call.addBoth(lambda result: batches.put((group, result)))
        if len(self._checkpoints) < len(self._groups):
            return batch.lines
        latest, combine = self._checkpoints.items(), self._parts.combine
        is_stale = self._lacks_writes or any(line.stale is True for _, line in latest)
        self._lacks_writes = False
        end = CheckpointLine(
            checkpoint=combine({n: line.checkpoint for n, line in latest}, CHECKPOINT),
            live=all(line.live for _, line in latest),
            causal_payload=combine({n: line.causal_payload for n, line in latest}),
            stale=is_stale or msgspec.UNSET,
        )
        return batch.lines + to_json(end)

    def close(self) -> None:
        reader, self._reader = self._reader, ""
        for group in self._groups if reader else ():
            self._connections.notify(group, CLOSE, reader)
