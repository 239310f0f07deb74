"""
Answers the requests of shops at head office, and keeps each shop to its own rules.

A rule is one mirrored prefix or moved list.  All shops with ``--send orders`` add to
one list, so a stolen shop that could read this list would see the orders of all others.
An ordinary access token would not do, since ``LPUSH`` needs the right to read.  So a
shop sends no commands, but the calls of ``calls/``, each of which names its rule.

Invariant: a shop gets only the calls that a rule in head office's record of that shop
needs, and each only for the keys of that rule.  ``Accept`` for ``send orders`` adds
elements; ``Offer`` for the same rule would read them, and gets 403.  For a queue that
the record lacks, such as a dropped one, the shop can only settle the last batch: find
out whether it has arrived, and remove it from its source.

``NodeLinks.answer_shop`` calls ``Office.answer`` for each ``POST /v1/link``.
``test_each_call_needs_its_rule`` in ``links/test_office.py`` tries the calls with
each kind of rule.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from functools import reduce
from operator import or_
from typing import Any
from weakref import WeakKeyDictionary

import msgspec
from attrs import define
from msgspec.structs import replace

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import (
    BadConfiguration,
    BadRequest,
    Forbidden,
    KVSError,
    Overloaded,
    Unauthorized,
)
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.limits.admission import BoundedCounter
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call, RuleCall
from twisted_kvs.links.calls.downloads import TEXT_BYTES_MAX, LongAnswers
from twisted_kvs.links.calls.ends import ANSWERS, AnswerTooLong
from twisted_kvs.links.calls.mirrors import Follow, Page
from twisted_kvs.links.calls.pieces import (
    WINDOW_S,
    BeginUpload,
    FetchPiece,
    Piece,
    PutPiece,
    RunUpload,
)
from twisted_kvs.links.calls.queues import Accept, Confirm, LastReceived
from twisted_kvs.links.calls.reports import Report, Reported, RulePause
from twisted_kvs.links.ends.feeds import Pages
from twisted_kvs.links.ends.local import LocalEnd
from twisted_kvs.links.ends.parts import Snapshots
from twisted_kvs.links.ends.pieces import UploadEnd
from twisted_kvs.links.ends.reports import LinkReports
from twisted_kvs.links.ends.store import LinkStore, record_key, shielded
from twisted_kvs.links.fleet.addresses import observed, untagged
from twisted_kvs.links.fleet.setup_ids import SetupIds, unsigned
from twisted_kvs.links.fleet.shops import OUTDATED, Shop
from twisted_kvs.links.status import StoredReport
from twisted_kvs.runtime.turn_budget import TurnBudget
from twisted_kvs.service.auth_file import AuthFile
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.link_api import GZIP

from .call_shapes import check_shape
from .presence import Heartbeats, Presence
from .quotas import store_for
from .registry import Registry

CALLS_MAX = 256
"""Limit for the calls of all shops at once, so that other clients keep most of the
node's limit for requests."""
RECONNECT_INTERVAL_S, RECONNECTS_AT_ONCE = 0.04, 10
"""After an outage, ``RECONNECTS_AT_ONCE`` shops may start their rules at once, and then
one shop per ``RECONNECT_INTERVAL_S``.  If all started at once, their calls would time
out, and they would dial again and again."""
UNANNOUNCED_BYTES_MAX = 8 * 1024
"""
A longer page of a feed is announced first, so that the shop knows that it is behind.
The slowest line carries a page of this size before its rule counts as behind.
"""
_NOTICE = gzip_messages.encode(Page([], "", live=False))
"""A page without a checkpoint tells the shop that a long page follows."""
_CALLS = reduce(or_, ANSWERS)
_NOT_UPLOADED = Follow, BeginUpload, PutPiece, RunUpload
_RATIO_MAX = 64
"""An answer that gzip shortens by more than this goes in pieces, although it fits."""
_TOO_LONG = gzip_messages.encode(
    gzip_messages.Refusal(AnswerTooLong.code, "the answer is longer than the shop asks")
)
"""Sent with status 200, since it is no failure: the shop fetches the pieces."""


class Office:
    """The end of all links that dial this node."""

    def __init__(self, store: LinkStore, auth_file: AuthFile | None) -> None:
        self._store, self._auth_file = store, auth_file
        sign = auth_file.signatures if auth_file else unsigned
        self.registry = Registry(store, SetupIds(store.node.runtime.rng, sign))
        self.reports = LinkReports(store)
        self.presence = Presence(store)
        self._calls = BoundedCounter(CALLS_MAX, "requests of shops at once")
        self._turn = TurnBudget(store.node.runtime.clock)
        """Shops have a budget of their own, so that other clients do not queue behind
        them.  The port refuses the requests that it reads late in a long turn."""
        self._calls_by_shop = Counter[str]()
        self._rule_counts: dict[str, int] = {}
        """How many rules each shop had at its last call."""
        self._upload_bytes = BoundedCounter(
            store.node.settings.memory.uploads_bytes, "bytes of uploads at once"
        )
        self._long_answers, self._snapshots = LongAnswers(), Snapshots()
        self._next_reconnect_at = -math.inf
        self._streams: dict[str, list[_FeedBody]] = {}
        self._pages: WeakKeyDictionary[Watched, Page] = WeakKeyDictionary()
        self._versions: WeakKeyDictionary[Page, str] = WeakKeyDictionary()
        """For each page, a ``Registry.version`` that was read after it."""
        self._encoded_pages: WeakKeyDictionary[Page, bytes] = WeakKeyDictionary()

    async def answer(
        self, token: LinkToken, text: bytes, body: bytes, dialled: str
    ) -> Answer | Stream:
        """
        Answer the body of a request.

        :param text: the encoded access token.
        :param dialled: the URL at which the request has arrived.
        """
        with self._counting(token):
            await self._turn.wait_for_time()
            shop = await self.registry.shop_of(token)
            self._rule_counts[shop.name] = len(shop.rules())
            call = await self._parse(gzip_messages.only_message(body), shop)
            if isinstance(call, Follow) and call.is_empty:
                heartbeats = Heartbeats(self._store.node.runtime.clock)
                return self._stream(token, shop, call, heartbeats)
            if isinstance(call, Follow):
                pages = await self._end(shop, call).pages(call)
                return self._stream(token, shop, call, pages)
            if isinstance(call, RunUpload):
                call = await shielded(self._take_upload(shop, call))
            if isinstance(call, Report):
                answer: Any = await self._answer_report(shop, call, dialled)
            else:
                answer = await self._run(shop, call)
        if isinstance(answer, Reported) and self._auth_file:
            now = self._store.node.runtime.wall_us() / 1e6
            renewed = self._auth_file.sign_link(token.renewed(now))
            if renewed.encode() != text:
                answer = replace(answer, token=renewed)
        if isinstance(call, Report) and call.is_back:
            answer = replace(answer, wait_s=self._reserve_reconnect())
        # A piece has the asked size, apart from its other fields.
        bytes_max = 0 if isinstance(call, FetchPiece) else call.answer_bytes_max
        return Answer(200, _encode(answer, bytes_max) or _TOO_LONG, content_type=GZIP)

    @contextmanager
    def _counting(self, token: LinkToken) -> Iterator[None]:
        """Count a call while it runs; raise ``Overloaded`` if there are too many."""
        # Each rule and the reports make one call at a time, but two links may run.
        link, counts = token.rules, self._calls_by_shop
        limit = 2 * ((self._rule_counts.get(link.name) or len(link.rules())) + 1)
        if counts[link.name] >= limit:
            raise Overloaded(
                f"overloaded: the limit of {limit} requests of {link.name} at once is "
                "reached"
            )
        self._calls.take(1)
        counts[link.name] += 1
        try:
            yield
        finally:
            self._calls.give_back(1)
            counts[link.name] -= 1
            if not counts[link.name]:
                del counts[link.name]

    async def _parse(self, text: bytes, shop: Shop) -> Call[Any]:
        """Return the call in a JSON text; raise unless the shop may make it."""
        call = _parse_call_of(shop, text)
        if not isinstance(call, RuleCall) or call.rule.kind in call.allowed:
            return call
        if isinstance(call, Follow) and call.is_empty:
            return call
        # While an operator takes its keys back, a pull runs like a push.
        is_push = call.rule.kind == "pull" and "push" in call.allowed
        if is_push and await self.reports.takes_back(shop.name, call.rule):
            return call
        raise Forbidden(f"the rule '{call.rule}' does not allow this call")

    def _end(self, shop: Shop, call: Call[Any]) -> LocalEnd:
        store = store_for(self._store, shop, call)
        shared = self._pages, self.reports, self._turn
        return LocalEnd(store, shop.name, *shared, snapshots=self._snapshots)

    async def _run(self, shop: Shop, call: Call[Any]) -> Any:
        match call:
            case BeginUpload():
                uploads = UploadEnd(self._store, shop.name, call.rule)
                of_call = store_for(self._store, shop, call)
                return await shielded(uploads.begin(call, of_call))
            case PutPiece():
                uploads = UploadEnd(self._store, shop.name, call.rule)
                return await shielded(uploads.put(call))
            case FetchPiece():
                return await self._fetch_piece(shop, call)
        return await self._end(shop, call).ask(call)

    async def _answer_report(
        self, shop: Shop, report: Report, dialled: str
    ) -> Reported:
        shop, heard = await self.registry.current(shop), report.setup_id
        known = report.addresses
        members = await self.registry.members_for(known.dialled if known else [dialled])
        if not known:
            old = await self.reports.value(
                record_key("report", shop.name), StoredReport
            )
            last = old.report.addresses if old else None
            known = observed(shop, report, dialled, last, members)
        report = replace(report, setup_id=untagged(heard), addresses=known)
        answer = await self._end(shop, report).ask(report)
        if report.is_outdated:
            # Refuse an outdated shop only now, so that ``kvs link ls`` has its report.
            raise Unauthorized(OUTDATED)
        refusals = {one.rule: shop.refusal(one.rule) for one in report.rules}
        pauses = {one.rule: one for one in answer.pauses}
        pauses |= {r: RulePause(r, str(why)) for r, why in refusals.items() if why}
        setup = await self.registry.setup_for(shop, report, heard, members)
        # The shop would act on a choice before it has heard that its rule was dropped.
        choices = {} if setup else answer.choices
        return replace(answer, choices=choices, pauses=[*pauses.values()], setup=setup)

    async def _take_upload(self, shop: Shop, run: RunUpload) -> Call[Any]:
        """Return the call in an upload, checked as if it had come whole."""
        uploads = UploadEnd(self._store, shop.name, run.rule)
        body = await uploads.take(run, self._upload_bytes)
        call = await self._parse(gzip_messages.only_message(body), shop)
        is_of_rule = isinstance(call, RuleCall) and call.rule == run.rule
        if not is_of_rule or isinstance(call, _NOT_UPLOADED):
            raise BadRequest("an upload must be a call of its rule, with one answer")
        return call

    async def _fetch_piece(self, shop: Shop, fetch: FetchPiece) -> Piece:
        call = await self._parse(bytes(fetch.asked), shop)
        if not (
            isinstance(call, RuleCall)
            and call.is_repeatable
            and call.rule == fetch.rule
            # An empty stream needs no right to read, and has no pieces.
            and not (isinstance(call, Follow) and call.is_empty)
        ):
            raise BadRequest("only a read of the same rule is answered in pieces")
        if isinstance(call, Follow):
            self.presence.heard(shop.name)  # The pieces take the place of a stream.
        if piece := self._long_answers.cached_piece(shop.name, fetch):
            return piece
        if isinstance(call, Follow):
            with closing(await self._end(shop, call).pages(call)) as pages:
                answer = await pages.read()
        else:
            answer = await self._end(shop, call).ask(call)
        return self._long_answers.piece_of(shop.name, fetch, answer)

    def _reserve_reconnect(self) -> float:
        """Return how long a shop that reconnects now must wait."""
        now = self._store.node.runtime.now()
        earliest = now - RECONNECTS_AT_ONCE * RECONNECT_INTERVAL_S
        self._next_reconnect_at = (
            max(self._next_reconnect_at, earliest) + RECONNECT_INTERVAL_S
        )
        return max(self._next_reconnect_at - now, 0.0)

    def _stream(
        self, token: LinkToken, shop: Shop, call: Follow, pages: Pages | Heartbeats
    ) -> Stream:
        checked_version = None

        async def read() -> Page:
            """Return the next page, unless the rule was dropped or paused before it."""
            nonlocal checked_version
            page = await pages.read()
            if (version := self._versions.get(page)) is None:
                version = self._versions[page] = await self.registry.version()
            if version != checked_version:
                if refusal := _refusal(await self.registry.shop_of(token), call):
                    raise refusal
                checked_version = version
            return page

        streams = self._streams.setdefault(shop.name, [])
        # Close the oldest streams: they still seem open if the shop's address changed.
        for old in streams[: -2 * len(shop.rules())]:
            old.close()
        now = self._store.node.runtime.now

        def close() -> None:
            pages.close()
            self.presence.closed(shop.name)

        self.presence.opened(shop.name)
        body = _FeedBody(read, close, self._encoded_pages, streams, now, call)
        streams.append(body)
        return Stream(body, GZIP)


def _encode(answer: object, bytes_max: int) -> bytes | None:
    """Return an encoded answer; None if it has more than ``bytes_max``, unless 0."""
    if not bytes_max:
        return gzip_messages.encode(answer)
    text = msgspec.json.encode(answer)
    # Do not compress much more than can fit, only to learn its size.
    if len(text) > min(_RATIO_MAX * bytes_max, TEXT_BYTES_MAX):
        return None
    encoded = gzip_messages.encode(msgspec.Raw(text))
    return encoded if len(encoded) <= bytes_max else None


def _parse_call_of(shop: Shop, text: bytes) -> Call[Any]:
    """Return the call in a JSON text; raise unless its rule is in force for a shop."""
    check_shape(text)
    call: Call[Any] = gzip_messages.decode(text, _CALLS)
    if isinstance(call, Report):
        return call
    assert isinstance(call, RuleCall), call
    # These touch only a batch in the shop's own record of the rule.
    settles = isinstance(call, LastReceived | Confirm) and not shop.is_paused
    if (refusal := _refusal(shop, call)) and not (settles and _is_valid(call.rule)):
        raise refusal
    if isinstance(call, Accept) and shop.has_added_since(call.rule, call.added_by):
        raise Forbidden(f"the rule '{call.rule}' was dropped, and added again")
    return call


def _refusal(shop: Shop, call: RuleCall[Any]) -> KVSError | None:
    """A paused shop may keep an empty stream, so that its hang-up still shows."""
    if isinstance(call, Follow) and call.is_empty and call.rule in shop.rules():
        return None
    return shop.refusal(call.rule)


def _is_valid(rule: Rule) -> bool:
    try:
        rule.check()
    except BadConfiguration:
        return False
    return True


@define(eq=False, repr=False, slots=False)
class _FeedBody:
    """
    The body of the answer to ``Follow``, as ``Chunks``.

    It ends before the pages of ``WINDOW_S`` exceed the call's ``answer_bytes_max``, so
    that they do not pile up in the buffers of a slow line (``line/paced_feeds.py``).
    """

    _read: Callable[[], Awaitable[Page]]
    _close: Callable[[], None]
    _encoded: WeakKeyDictionary[Page, bytes]
    _shop_streams: list[_FeedBody]
    _now: Callable[[], float]
    _call: Follow
    _burst_at: float = -math.inf
    _burst_bytes: int = 0
    _announced: bytes | None = None

    async def next(self) -> bytes | None:
        if self not in self._shop_streams:
            return None
        if announced := self._announced:
            self._announced = None
            return announced
        try:
            page = await self._read()
        except KVSError as error:
            self.close()
            return gzip_messages.encode(gzip_messages.Refusal(error.code, str(error)))
        if (now := self._now()) - self._burst_at > WINDOW_S:
            self._burst_at, self._burst_bytes = now, 0
        bytes_max = self._call.answer_bytes_max
        if not (self._burst_bytes or (page.changes and self._call.rule.is_mirror)):
            bytes_max = 0  # A mere checkpoint always passes, or no stream would last.
        encoded = self._encoded.get(page)
        if not encoded and (encoded := _encode(replace(page, read_at=now), bytes_max)):
            self._encoded[page] = encoded
        if encoded:
            self._burst_bytes += len(encoded)
            if not bytes_max or self._burst_bytes <= bytes_max:
                return self._announce(encoded)
        self.close()
        return _TOO_LONG

    def _announce(self, encoded: bytes) -> bytes:
        """Return an encoded page, or the notice that must precede a long one."""
        if not self._call.answer_bytes_max or len(encoded) <= UNANNOUNCED_BYTES_MAX:
            return encoded
        self._announced = encoded
        return _NOTICE

    def close(self) -> None:
        if self in self._shop_streams:
            self._shop_streams.remove(self)
            self._close()
