"""
Gets a value of any size across a slow network line that is often cut.

A shop has 16 kbit/s, and its line is cut every half minute.  It runs ``SET sale:1``
with a photo of 150 kB, which its link must bring to head office.  As one request the
photo needs 75 s, so it would never arrive.  A small fixed size for all requests would
cost a fast line a round trip for every few kB.

So the line measures its window: the bytes that it carries in about 2.5 s
(``throughput.py``).  Nothing longer travels at once:

- A long call is uploaded in pieces, and a last call runs it.  Head office stores the
  pieces as keys, so any of its nodes takes the next one (``ends/pieces.py``).
- A long answer is downloaded in pieces (``downloads.py``).
- A stream of changes ends before it runs ahead of the shop (``paced_feeds.py``).

A cut then costs only the piece that is under way.  The photo arrives after a few cuts.

Because pieces survive an outage, a call may run hours after it was made.  That is safe:
each write names the progress record that it expects at its target, and fails if the
record has changed.  The line never runs a call twice.

``Link`` (``link.py``) gives its mirrors and queues one ``Line`` in place of head
office, and they call ``ask`` and ``follow``.  This module does no I/O.

The case is ``test_a_pushed_value`` in ``links/test_slow_lines.py``.  See
``docs/reference/links.md#the-line``.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar, cast

import msgspec
from msgspec.structs import replace

from twisted_kvs.core.errors import (
    CapReached,
    ConditionFailed,
    KVSError,
    Overloaded,
    PeerError,
    RequestTimedOut,
    Unauthorized,
)
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Answer, Call, RuleCall
from twisted_kvs.links.calls.downloads import Download
from twisted_kvs.links.calls.ends import (
    ANSWERS,
    AnswerTooLong,
    End,
    Feed,
    RequestTooLarge,
)
from twisted_kvs.links.calls.mirrors import Follow
from twisted_kvs.links.calls.pieces import (
    REQUEST_BYTES_MAX,
    BeginUpload,
    Piece,
    PutPiece,
    RunUpload,
)
from twisted_kvs.links.shop.transfer import Terms, World

from .paced_feeds import PacedFeed
from .throughput import WINDOW_BYTES_MIN, Throughput
from .upload_room import beginning_of

BATCH_BYTES_MAX = 2**20
BATCH_SHARE = 0.7
"""A batch should take this share of a window, since it ends with a whole page."""
DOWN_BYTES_MAX = 4 * 2**20
"""Limit for the window towards the shop; a line may become slow at any time."""
REFUSAL_S = 900.0
"""How long the line remembers the size that a proxy has refused.  Then it tries again,
since an operator may have raised the limit."""
RETRIES_S = 0.5, 1, 2, 4, 8, 15, 15, 15
"""The pauses before a piece is sent again to a head office that is busy or fails over.
After the last the rule gets the error, which costs the pieces so far."""
_RATIO_MAX, _USUAL_RATIO = 16.0, 4.0
"""By how much gzip shortens a batch: at most, for this estimate, and usually."""
_ID_BYTES = 64
_PUT_BYTES = 600
"""The most that a ``PutPiece`` has besides its content."""
_FAILURES = PeerError, RequestTimedOut
_T = TypeVar("_T")


@dataclass(eq=False)
class Line:
    """Head office as an ``End`` that takes calls and gives answers of any size."""

    office: End
    world: World
    terms: Terms
    sit_out: Callable[[KVSError], Awaitable[None]]
    """Tells the link that head office is unreachable, and waits until it is back."""

    def __post_init__(self) -> None:
        self.up, self.down = Throughput(REQUEST_BYTES_MAX), Throughput(DOWN_BYTES_MAX)
        self.downloads: dict[tuple[Rule, type], Download] = {}
        """The incomplete answers, by the rule and the kind of call."""
        self._ratio = _USUAL_RATIO
        self._refused_bytes, self._refused_until = 0, -math.inf
        self._busy_since: dict[Rule, float] = {}
        self._feeds: dict[Rule, PacedFeed] = {}
        self.publish()

    def busy_s(self, rule: Rule) -> float:
        """Return for how long the line has been holding up the changes of a rule."""
        now, feed = self.world.now(), self._feeds.get(rule)
        behind_since = feed.behind_since if feed else math.inf
        return now - min(self._busy_since.get(rule, now), behind_since)

    def forget(self, rule: Rule) -> None:
        """Drop the feed and the incomplete downloads of a rule that was dropped."""
        self._feeds.pop(rule, None)
        for key in [key for key in self.downloads if key[0] == rule]:
            del self.downloads[key]

    def publish(self) -> None:
        """Set the size of batches by the slower of the directions that are in use."""
        sizes = {
            self.up: self._request_bytes * self._ratio * BATCH_SHARE,
            self.down: self.down.window_bytes * _USUAL_RATIO,
        }
        in_use = [size for direction, size in sizes.items() if direction.is_measured]
        self.terms.batch_bytes = int(min(BATCH_BYTES_MAX, *(in_use or sizes.values())))

    @property
    def _refused(self) -> float:
        """The size of the shortest request that a proxy has refused lately."""
        is_recent = self.world.now() < self._refused_until
        return self._refused_bytes if is_recent else math.inf

    @property
    def _request_bytes(self) -> int:
        return int(max(min(self.up.window_bytes, self._refused / 2), WINDOW_BYTES_MIN))

    async def follow(self, call: Follow) -> Feed:
        self._feeds[call.rule] = feed = PacedFeed(self, call)
        await feed.open()
        return feed

    async def ask(self, call: Call[Answer]) -> Answer:
        if not isinstance(call, RuleCall):
            return await self.office.ask(call)
        if not call.is_repeatable:
            return await self._send(call)
        with suppress(AnswerTooLong):
            limited = replace(call, answer_bytes_max=self.down.window_bytes)
            answer = await self._send(limited)
            self.downloads.pop((call.rule, type(call)), None)
            return cast(Answer, answer)
        download = self.begin_download(call)
        with self._busy(call.rule):
            while True:
                text = await self._persist(partial(self.fetch_piece, download))
                if text is not None:
                    return cast(Answer, gzip_messages.decode(text, ANSWERS[type(call)]))

    @contextmanager
    def _busy(self, rule: Rule) -> Iterator[None]:
        is_outermost = rule not in self._busy_since
        self._busy_since.setdefault(rule, self.world.now())
        try:
            yield
        finally:
            if is_outermost:
                del self._busy_since[rule]

    async def _persist(self, step: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat a harmless step through outages, and while head office is busy."""
        pauses_s = iter(RETRIES_S)
        while True:
            try:
                return await step()
            except (PeerError, Unauthorized) as error:
                await self.sit_out(error)
            except KVSError as error:
                if not _may_pass(error) or (pause_s := next(pauses_s, None)) is None:
                    raise
                await self.world.sleep(pause_s * self.world.rng.uniform(0.5, 1))

    # One request.

    async def _send(self, call: RuleCall[Answer]) -> Answer:
        """Return the answer to a call, which travels whole if it fits."""
        text = msgspec.json.encode(call)
        body = gzip_messages.encode(msgspec.Raw(text))
        if len(body) >= WINDOW_BYTES_MIN:
            self._ratio = min(len(text) / len(body), _RATIO_MAX)
        if len(body) <= self._request_bytes:
            try:
                return await self._exchange(call, len(body))
            except RequestTooLarge:
                if len(body) <= self._request_bytes:
                    raise
        with self._busy(call.rule):
            answer = await self._upload(beginning_of(call, body, len(text)), body)
        return cast(Answer, gzip_messages.decode(bytes(answer), ANSWERS[type(call)]))

    async def _exchange(self, call: RuleCall[Answer], size: int = 0) -> Answer:
        """
        Make one request, and adjust the windows by its duration or failure.

        :param size: the bytes of the request; 0 for a short one.
        """
        # The same call has another id at its next try, so gzip may make it shorter.
        if size > WINDOW_BYTES_MIN and size + _ID_BYTES >= self._refused:
            raise self._proxy_refusal(size)
        began = self.world.now()
        try:
            answer = await self.office.ask(call)
        except RequestTooLarge:
            if size > WINDOW_BYTES_MIN:
                self._refused_bytes = size
                self.up.refused()
                self._refused_until = self.world.now() + REFUSAL_S
            raise self._proxy_refusal(size) from None
        except _FAILURES:
            self.up.failed(size)
            is_slow = self.world.now() - began > self.down.window_s
            if is_slow and size <= WINDOW_BYTES_MIN:
                self.down.failed(self.down.window_bytes)
            raise
        else:
            self._learn(size, _size_of(answer), self.world.now() - began)
            return answer
        finally:
            self.publish()

    def _learn(self, up_bytes: int, down_bytes: int, took_s: float) -> None:
        for direction, size in (self.up, up_bytes), (self.down, down_bytes):
            if max(up_bytes, down_bytes) < WINDOW_BYTES_MIN / 2:
                direction.answered(took_s)
            direction.carried(size, took_s)

    def _proxy_refusal(self, size: int) -> RequestTooLarge:
        refused = int(min(size, self._refused))
        request = f"requests of {refused} bytes" if refused else "even short requests"
        return RequestTooLarge(
            f"a proxy in front of head office refuses {request} (413); raise its limit"
        )

    # Uploads.

    async def _upload(self, begin: BeginUpload, body: bytes) -> msgspec.Raw:
        offset = await self._exchange(begin)
        while offset < len(body):
            offset = await self._persist(partial(self._put, begin, body, offset))
        run = RunUpload(begin.rule, begin.digest)
        # Repeat the last call only if head office says that it has done nothing.  After
        # any other error the rule decides, since a dead member may have run the call.
        for pause_s in RETRIES_S:
            with suppress(Overloaded):
                return await self._exchange(run)
            await self.world.sleep(pause_s * self.world.rng.uniform(0.5, 1))
        return await self._exchange(run)

    async def _put(self, begin: BeginUpload, body: bytes, offset: int) -> int:
        """Upload the next piece; return how many bytes head office has then."""
        size_max = self._request_bytes
        # Base64 in gzip is some percent longer than its content.
        content = body[offset : offset + int(0.95 * size_max) - _PUT_BYTES]
        call = PutPiece(begin.rule, begin.digest, offset, content)
        size = min(int(len(content) / 0.95) + _PUT_BYTES, size_max)
        try:
            return await self._exchange(call, size)
        except RequestTooLarge:
            if self._request_bytes >= size:
                raise
            return offset

    # Downloads.

    def begin_download(self, call: RuleCall[Any]) -> Download:
        """Return a new download, with the pieces of the last if that is incomplete."""
        download = Download(call, self.world.new_id(), self.world.now())
        if earlier := self.downloads.get((call.rule, type(call))):
            download.versions = earlier.versions
        self.downloads[call.rule, type(call)] = download
        return download

    async def fetch_piece(self, download: Download) -> bytes | None:
        """Download the next piece; after the last, return the JSON of the answer."""
        piece = await self._send(download.next_call(self.down.window_bytes))
        if (text := download.add(piece)) is not None:
            self.downloads.pop((download.call.rule, type(download.call)), None)
        return text


def _size_of(answer: object) -> int:
    """Return about how many bytes an answer has had on the line."""
    if isinstance(answer, Piece):
        return len(answer.deflated)
    return len(gzip_messages.encode(answer))


def _may_pass(error: KVSError) -> bool:
    """Whether the cause of an error usually ends within a minute."""
    if isinstance(error, CapReached | RequestTooLarge):
        return False
    return error.status >= 500 or isinstance(error, ConditionFailed | RequestTimedOut)
