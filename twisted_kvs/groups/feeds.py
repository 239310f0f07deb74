"""
Merges the change feeds of all groups of a machine into one (G6).

Invariants: pages are interleaved whole.  A checkpoint has a part for each group, and is
live only if all of them are.  If one group resets, all do, and the reader sees one
reset.  A reader has at most one page of each group that it has not taken.

Rule: G6, several keys.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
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
from twisted_kvs.requests.api import NodeApi
from twisted_kvs.requests.feed.watching import CATCH_UP_S, CHECKPOINT_S, Watch
from twisted_kvs.web.messages.bodies import CheckpointLine, ResetLine, to_json
from twisted_kvs.web.messages.feed import FeedLines

from .connections import CALL_S, GroupConnections, Procedure, gather
from .parts import CHECKPOINT, GroupParts

PAGE_S = CHECKPOINT_S + 2 * CATCH_UP_S + CALL_S
"""The timeout for a group's next page; a serving group always answers within it."""


class Opening(NamedTuple):
    """A request to open the change feed of one group for one reader."""

    reader: str
    """A random id of the reader, chosen by the process that has the client."""
    watch_options: WatchOptions
    token: str
    ends: bool


class GroupPage(NamedTuple):
    """A page of one group's change feed: its encoded lines and its checkpoint."""

    reset: bool
    lines: bytes
    end: CheckpointLine


OPEN: Procedure[Opening, GroupPage | None] = Procedure(
    "open feed", Opening, GroupPage | None, limit_s=PAGE_S
)
NEXT: Procedure[str, GroupPage | None] = Procedure(
    "next page", str, GroupPage | None, limit_s=PAGE_S
)
CLOSE: Procedure[str, None] = Procedure("close feed", str, None)


class GroupFeeds:
    """Serves this group's change feed to all processes of the machine."""

    def __init__(self, connections: GroupConnections, node: NodeApi) -> None:
        self._node, self._lines = node, FeedLines(node.tokens)
        self._watches: dict[str, Watch | None] = {}
        """The open feed of each reader; None while the feed is being opened."""
        self._awaited: dict[str, Deferred[GroupPage | None]] = {}
        connections.serve(OPEN, self._open)
        connections.serve(NEXT, self._next)
        connections.serve(CLOSE, self._close)

    async def _open(self, opening: Opening) -> GroupPage | None:
        reader, watch_options, token, ends = opening
        self._watches[reader] = None
        payload = self._node.payloads.decode(token)
        watch = await self._node.watch(watch_options, payload, ends=ends)
        if reader not in self._watches:
            watch.close()
            return None
        self._watches[reader] = watch
        return await self._read(watch)

    def _next(self, reader: str) -> Deferred[GroupPage | None]:
        watch = self._watches[reader]
        assert watch is not None
        self._awaited[reader] = ensureDeferred(self._read(watch))
        return self._awaited[reader]

    async def _read(self, watch: Watch) -> GroupPage | None:
        try:
            page = await watch.next()
        except CancelledError:
            return None
        if page is None:
            return None
        return GroupPage(page.reset, *self._lines.parts_of(page))

    def _close(self, reader: str) -> None:
        watch = self._watches.pop(reader, None)
        if awaited := self._awaited.pop(reader, None):
            awaited.cancel()
        if watch is not None:
            watch.close()


class MergedFeed:
    """One client's change feed stream, interleaved from the feeds of all groups."""

    def __init__(
        self,
        connections: GroupConnections,
        parts: GroupParts,
        watch_options: WatchOptions,
        *,
        tokens: Sequence[str],
        ends: bool,
    ) -> None:
        """:raises KVSError: if a causal payload is invalid, or has too many groups."""
        self._connections, self._parts = connections, parts
        self._watch_options, self._ends = watch_options, ends
        self._groups = range(connections.slot_range.groups)
        self._given = parts.cut(tokens)
        self._reader = ""
        self._pages: DeferredQueue[tuple[int, GroupPage | Failure | None]]
        self._last: dict[int, CheckpointLine] = {}
        self._ended = 0
        self._resets = False

    async def begin(self) -> None:
        """Read the first page of each group; raise a ``KVSError`` if one has none."""
        since, prefix = self._watch_options.since, self._watch_options.prefix
        places = dict.fromkeys(self._groups, since)
        if since not in ("", NOW):
            places = self._parts.split_checkpoint(since, prefix=prefix)
        await self._open(places if len(places) == len(self._groups) else {})

    async def _open(self, places: dict[int, str]) -> None:
        self.close()
        self._reader, self._pages = secrets.token_hex(8), DeferredQueue()
        self._last, self._ended, self._resets = {}, 0, not any(places.values())
        calls = []
        for group in self._groups:
            watch_options = replace(self._watch_options, since=places.get(group, ""))
            token = self._given.get(group, "")
            opening = Opening(self._reader, watch_options, token, self._ends)
            calls.append(self._connections.call(group, OPEN, opening))
        try:
            pages = await gather(calls)
        except BaseException:
            self.close()
            raise
        for group, page in enumerate(pages):
            if page is None:
                self.close()
                raise NotServing(f"the feed of group {group} has ended; try again")
            # The reader gets one reset for all.
            self._pages.put(
                (group, page._replace(reset=False) if self._resets else page)
            )

    async def next(self) -> bytes | None:
        while True:
            if self._resets:
                self._resets = False
                return to_json(ResetLine())
            group, page = await self._pages.get()
            if isinstance(page, Failure):
                page.raiseException()
            elif page is None:
                self._ended += 1
                is_complete = self._ends and self._last[group].live
                if not is_complete or self._ended == len(self._groups):
                    return None
            elif page.reset:
                await self._open({})
            elif piece := self._take(group, page):
                return piece

    def _take(self, group: int, page: GroupPage) -> bytes:
        pages, self._last[group] = self._pages, page.end
        asked = self._connections.call(group, NEXT, self._reader)
        asked.addBoth(lambda found: pages.put((group, found)))
        if len(self._last) < len(self._groups):
            return page.lines
        last, glue = self._last.items(), self._parts.glue
        end = CheckpointLine(
            checkpoint=glue({n: one.checkpoint for n, one in last}, CHECKPOINT),
            live=all(one.live for _, one in last),
            causal_payload=glue({n: one.causal_payload for n, one in last}),
            stale=any(one.stale is True for _, one in last) or msgspec.UNSET,
        )
        return page.lines + to_json(end)

    def close(self) -> None:
        reader, self._reader = self._reader, ""
        for group in self._groups if reader else ():
            self._connections.notify(group, CLOSE, reader)
