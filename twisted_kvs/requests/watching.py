"""
Answers readers of the feed (R26): a stream of lines, each a JSON object.

A node that serves reads the pages itself.  Any other node fetches each page from one
that serves, and asks such a node which keys have changed, once for all of its readers.

A stream may end at any time: its reader continues with its last checkpoint, at any
node.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import msgspec
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twisted_kvs.cluster.runtime import Runtime
from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.errors import NotServing, Overloaded, ValueDamaged
from twisted_kvs.core.feed import Feed, FeedPage, Place, from_reader
from twisted_kvs.core.forwards import ForwardAnswer
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Checkpoint, Payload, join_payloads
from twisted_kvs.core.recent import Recent
from twisted_kvs.core.requests import NOW, Following, Operation, RequestOptions
from twisted_kvs.replication.group import Group
from twisted_kvs.replication.standing import OwnStanding

from .api import Stream
from .bodies import CheckpointLine, KeyLine, ResetLine
from .causal_fetch import CausalFetch
from .forwarding import Forwarder, KeyRequest
from .live import Live
from .lookups import Lookups
from .pace import Pace
from .results import Rejected
from .tokens import ClientTokens

LINES = "application/x-ndjson"
OK = 200
PIECE_BYTES = 64 * 1024
CHECKPOINT_S = 10.0
"""A reader gets a checkpoint at least this often."""
CATCH_UP_S = 5.0
"""How long to look for writes that a reader has received and this node lacks."""
RETRY_S = 0.1
RELAY_WAIT_S = 0.15
"""How long another node waits for a change before it answers.  Less than
``read_hedge_s``, or a second node would be asked, too."""

SHARED_S = 1.0
"""Readers share a page that was read so long ago."""
SHARED_BYTES_MAX = 4 * PIECE_BYTES
"""Larger pages are not kept for others."""
PAGES_BYTES_MAX = 8 * 1024 * 1024
"""Limit for all pages that are kept."""
PAGE_BYTES = 4096
"""About what a kept page takes beside its text."""

_encode = msgspec.json.Encoder().encode
_last = msgspec.json.Decoder(CheckpointLine).decode
RESET = _encode(ResetLine())


class PageText(NamedTuple):
    """A page as it is sent."""

    text: bytes
    lines: int
    """Without the last one."""
    end: CheckpointLine
    payload: Payload
    """What ``causal_payload`` says."""


class SharedPage(NamedTuple):
    """A page that readers share who are at the same place."""

    begin: Place
    """Keeps the vectors whose identity names the place."""
    end: Place
    written: PageText
    until: float


class Watches:
    """The readers of this node."""

    _log = Logger()

    def __init__(
        self,
        runtime: Runtime,
        group: Group,
        *,
        standing: OwnStanding,
        forwarder: Forwarder,
        fetch: CausalFetch,
        tokens: ClientTokens,
        lookups: Lookups,
        pace: Pace,
    ) -> None:
        """Read the replica of ``group``, or pages of other nodes."""
        self.runtime = runtime
        self.group = group
        self.live = Live(runtime.clock, group.replica, pace)
        self._standing = standing
        self._forwarder = forwarder
        self._fetch = fetch
        self._tokens = tokens
        self._lookups = lookups
        self._relaying = False
        self.heard: Payload = EMPTY_PAYLOAD
        """Covers the changes that other nodes have reported to wake readers here."""
        self.readers: set[Watch] = set()
        self.lines = self.resets = 0
        """How many lines were sent, and how many resets among them."""
        self._pages: Recent[object, SharedPage] = Recent(
            PAGES_BYTES_MAX, size=lambda _, page: len(page.written.text) + PAGE_BYTES
        )
        """By where they begin."""

    async def open(
        self, following: Following, payload: Payload, *, ends: bool
    ) -> Stream:
        """
        Answer a client.

        :param ends: whether the stream ends when the reader has received everything.
        :raises NotServing: if neither this node nor one that it reaches serves.
        :raises BadCheckpoint: if it cannot continue there.
        """
        if following.since not in {"", NOW}:
            self._tokens.read_checkpoint(following.since, prefix=following.prefix)
        payload = self.group.replica.durable.expand(payload)
        watch = Watch(self, following, payload, ends=ends)
        await self._forwarder.ready()
        if self.serves and self.group.replica.lacks("", payload.vector):
            deadline = self.runtime.now() + self.runtime.settings.request_s
            await self._fetch.for_read("", payload.vector, deadline)
        first = await watch.next()
        if first is None:
            raise NotServing("no replica has what this reader has received; try again")
        self.readers.add(watch)
        return Stream(_Begun(first, watch), LINES)

    @property
    def serves(self) -> bool:
        """Whether this node reads pages itself."""
        return self._standing.serves

    # Pages of this node.

    def begin(self, following: Following) -> Feed:
        """Return the feed of a reader, from where it continues."""
        since: Checkpoint | None = None
        if following.since == NOW:
            vv = self.group.replica.durable.vv
            since = Checkpoint(following.prefix, vv, vv)
        elif following.since:
            token, prefix = following.since, following.prefix
            since = self._tokens.read_checkpoint(token, prefix=prefix)
            since = from_reader(since, self.group.replica.durable)
        return Feed(
            following.prefix, since, values=following.values, bytes_max=PIECE_BYTES
        )

    async def catch_up(self, feed: Feed, until: float) -> bool:
        """Pull what a reader has received; return whether this node has it then."""
        replica, now = self.group.replica, self.runtime.now
        while feed.lacks(replica.durable.vv):
            if now() >= until:
                return False
            assert feed.checkpoint is not None
            await self._fetch.for_read("", feed.checkpoint.seen, until)
            if feed.lacks(replica.durable.vv):
                await deferLater(self.runtime.clock, RETRY_S)
        return True

    def read(self, feed: Feed, payload: Payload, *, values: bool) -> PageText:
        """Return the next page, which readers at the same place share."""
        now, begin = self.runtime.now(), feed.place
        key = feed.prefix, values, _identity(begin)
        replica, shared = self.group.replica, self._pages.get(key)
        if (
            shared is not None
            and now <= shared.until
            and _covers(shared.written.payload, payload)
        ):
            vv, since = replica.durable.vv, shared.end.since
            # A page that says "live" must show what the node shows now.
            if not shared.written.end.live or (since and leq(vv, since.done)):
                feed.go_on(shared.end)
                return shared.written
        page = feed.read(replica.chains, replica.durable)
        written = self._write(page, payload, values=values)
        end = feed.place
        if (
            # Without progress, a reader would get the same page again.
            _identity(end) != key[-1]
            and len(written.text) <= SHARED_BYTES_MAX
            # Others must not depend on writes that only this reader knows.
            and leq(payload.vector, replica.durable.clock)
        ):
            self._pages.put(key, SharedPage(begin, end, written, now + SHARED_S))
        return written

    def lag_s(self) -> float:
        """Return how long ago the slowest reader had received everything."""
        now, vv = self.runtime.now(), self.group.replica.durable.vv
        return max((reader.lag_s(vv, now) for reader in self.readers), default=0.0)

    def _write(self, page: FeedPage, payload: Payload, *, values: bool) -> PageText:
        """
        Write a page.

        :param payload: of the request.
        """
        replica = self.group.replica
        lines: list[bytes] = [RESET] if page.reset else []
        for key, chain in page.keys:
            line = _encode(self._lookups.state(KeyLine, key, chain, values=values))
            # Only between the parts of a stored value: in texts they are escaped.
            lines.append(line.replace(b"\n", b" ").replace(b"\r", b" "))
        # The clock is closed, and covers everything that was ever reported here.
        vector = join(replica.durable.clock, payload.vector)
        seen = replica.seen((), Payload(vector, payload.lamport))
        stale = bool(replica.lacks("", vector))
        end = CheckpointLine(
            checkpoint=self._tokens.checkpoint(page.checkpoint),
            live=page.live,
            causal_payload=self._tokens.encode(seen),
            stale=True if stale else msgspec.UNSET,
        )
        lines.append(_encode(end))
        return PageText(b"%b\n" % b"\n".join(lines), len(lines) - 1, end, seen)

    async def page(self, request: KeyRequest) -> ForwardAnswer | Rejected:
        """Answer another node with one page; this node serves."""
        following = request.options.following
        feed, vv = self.begin(following), self.group.replica.durable.vv
        until = request.deadline - self.runtime.settings.answer_reserve_s
        if not await self.catch_up(feed, until) and not following.may_reset:
            return Rejected(NotServing("this node lacks what the reader has received"))
        if following.wait_s and feed.is_live(vv):
            await self.live.wait(following.prefix, feed, following.wait_s)
        written = self.read(feed, request.payload, values=following.values)
        return ForwardAnswer(
            status=OK,
            body=written.text,
            headers=[],
            vector={},
            lamport=self.group.replica.applied.lamport,
            content_type=LINES,
        )

    # Pages of other nodes.

    async def ask(self, following: Following, payload: Payload) -> PageText | None:
        """
        Return a page that another node has read; None if it lacks writes for that.

        :raises NotServing: if this node reaches no replica that serves.
        """
        request = KeyRequest(
            operation=Operation.WATCH,
            writes=(),
            options=RequestOptions(following=following),
            payload=payload,
            deadline=self.runtime.now() + self.runtime.settings.request_s,
        )
        try:
            answer = await self._forwarder.forward(request, self._forwarder.targets())
        except Overloaded:
            answer = None
        if answer is None:
            raise NotServing("this node reaches no replica that serves: ask another")
        if answer.status != OK:
            return None
        end = _last(answer.body[answer.body.rfind(b"\n", 0, -1) + 1 :])
        payload = self._tokens.decode(end.causal_payload)
        return PageText(answer.body, answer.body.count(b"\n") - 1, end, payload)

    def wait_for_others(self, prefix: str, limit_s: float) -> Deferred[None]:
        """Wait until another node reports a change, or time is up."""
        waiting = self.live.wait(prefix, None, limit_s)
        if not self._relaying:
            self._relaying = True
            ensureDeferred(self._relay()).addErrback(
                lambda failure: self._log.failure("internal error", failure=failure)
            )
        return waiting

    async def _relay(self) -> None:
        """Ask which keys have changed, as long as readers wait for that."""
        since = NOW
        try:
            while len(self.live) and not self.serves:
                following = Following(since=since, values=False, wait_s=RELAY_WAIT_S)
                try:
                    found = await self.ask(following, EMPTY_PAYLOAD)
                except NotServing:
                    found = None
                if found is None:
                    self.live.changed(None)
                    await deferLater(self.runtime.clock, RETRY_S)
                    continue
                self.heard = join_payloads([self.heard, found.payload])
                if found.lines or since == NOW:
                    # Readers may have missed what has changed before the first page.
                    self.live.changed(None if since == NOW else _keys(found.text))
                since = found.end.checkpoint
        finally:
            self._relaying = False
            self.live.changed(None)


class Watch:
    """One reader; implements ``Pieces``."""

    def __init__(
        self, owner: Watches, following: Following, payload: Payload, *, ends: bool
    ) -> None:
        """
        Begin where the reader has ended.

        :param ends: whether the stream ends when the reader has received everything.
        """
        self._owner = owner
        self._ends = ends
        self._following = following
        self._payload = payload
        self._feed: Feed | None = None
        """Its place, while this node serves."""
        self._is_live = self._ended = False
        self._told_at = -math.inf
        self._live_at = owner.runtime.now()
        self._behind_until: float | None = None
        """While no node has what the reader has received: how long to look."""

    async def next(self) -> bytes | None:
        """Return the next lines, which end with a checkpoint; None at the end."""
        piece: bytes | None = None
        while piece is None and not self._ended:
            if self._owner.serves:
                piece = await self._read_here()
            else:
                piece = await self._read_elsewhere()
        return piece

    def close(self) -> None:
        """End the stream."""
        self._ended = True
        self._owner.readers.discard(self)

    def lag_s(self, vv: VersionVector, now: float) -> float:
        """Return how long ago the reader had received everything."""
        if self._feed is None or self._feed.is_live(vv):
            return 0.0
        return max(now - self._live_at, 0.0)

    async def _read_here(self) -> bytes | None:
        owner = self._owner
        if self._feed is None:
            self._feed = owner.begin(self._following)
        feed = self._feed
        if self._is_live:
            left_s = self._told_at + CHECKPOINT_S - owner.runtime.now()
            await owner.live.wait(self._following.prefix, feed, left_s)
        else:
            await owner.live.turn()
        await owner.catch_up(feed, owner.runtime.now() + CATCH_UP_S)
        if not owner.serves:
            return None
        try:
            written = owner.read(feed, self._payload, values=self._following.values)
        except ValueDamaged as damaged:
            try:
                return await self._read_elsewhere()
            except NotServing:
                raise damaged from None
        return self._told(written)

    async def _read_elsewhere(self) -> bytes | None:
        owner, following, now = self._owner, self._following, self._owner.runtime.now
        self._feed = None
        if self._is_live and (left_s := self._told_at + CHECKPOINT_S - now()) > 0:
            await owner.wait_for_others(following.prefix, left_s)
        found = await owner.ask(following, join_payloads([self._payload, owner.heard]))
        if found is None:
            if self._behind_until is None:
                self._behind_until = now() + CATCH_UP_S
            elif now() >= self._behind_until:
                if following.may_reset:
                    self._ended = True
                self._following = msgspec.structs.replace(following, may_reset=True)
            await deferLater(owner.runtime.clock, RETRY_S)
            return None
        self._behind_until = None
        return self._told(found)

    def _told(self, page: PageText) -> bytes | None:
        """Return a page for the reader, unless it says nothing new."""
        now, end = self._owner.runtime.now(), page.end
        self._following = msgspec.structs.replace(
            self._following, since=end.checkpoint, may_reset=False
        )
        due = now >= self._told_at + CHECKPOINT_S
        if self._is_live and end.live and not page.lines and not due:
            return None
        self._is_live, self._told_at = end.live, now
        if end.live:
            self._live_at = now
        self._ended = self._ends and end.live
        self._owner.lines += page.lines + 1
        self._owner.resets += page.text.startswith(RESET)
        return page.text


class _Begun:
    """A stream whose first piece is already there."""

    def __init__(self, first: bytes, watch: Watch) -> None:
        self._first: bytes | None = first
        self._watch = watch

    async def next(self) -> bytes | None:
        """Return the next piece."""
        first, self._first = self._first, None
        return first if first is not None else await self._watch.next()

    def close(self) -> None:
        """End the stream."""
        self._watch.close()


def _identity(place: Place) -> object:
    """Return what tells a place from all others while its vectors exist."""
    since, upto = place
    if since is None:
        return None
    return since.after, id(since.done), id(since.seen), id(upto)


def _covers(given: Payload, wanted: Payload) -> bool:
    """Return whether a reader with one payload may get a page with another one."""
    return leq(wanted.vector, given.vector) and wanted.lamport < given.lamport


def _keys(page: bytes) -> list[str] | None:
    """Return the keys on a page; None if it begins with a reset."""
    found = []
    for line in page.splitlines()[:-1]:
        fields = msgspec.json.decode(line)
        if fields["type"] == "reset":
            return None
        found.append(fields["key"])
    return found
