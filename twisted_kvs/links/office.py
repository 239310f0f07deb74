"""
Answers the requests of shops at head office.

Invariant: a shop gets only the calls that a rule (a mirrored prefix or moved list) in
its access token needs, and each only for the keys of that rule.  It can add to a list
that it sends to, but never read it.
"""

from __future__ import annotations

import math
from functools import reduce
from operator import or_
from typing import Any
from weakref import WeakKeyDictionary

import msgspec
from attrs import define
from msgspec.structs import replace

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import Forbidden, KVSError, Unauthorized
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.messages.results import Watched
from twisted_kvs.core.queries.linked_keys import SHOPS, SHOPS_VERSION
from twisted_kvs.limits.admission import BoundedCounter
from twisted_kvs.service.auth_file import AuthFile
from twisted_kvs.web.api import Answer, Stream
from twisted_kvs.web.link_api import GZIP

from . import gzip_messages
from .calls.base import Call, RuleCall
from .calls.ends import ANSWERS
from .calls.mirrors import Follow, Page
from .calls.reports import Report, Reported
from .ends.feeds import Pages
from .ends.local import LocalEnd
from .ends.reports import LinkReports
from .ends.store import LinkStore, record_key

CALLS_MAX = 256
"""Limit for the calls of all shops at once, so that other clients keep most of the
node's limit for requests."""
RECONNECT_INTERVAL_S, RECONNECTS_AT_ONCE = 0.04, 10
"""After an outage, ``RECONNECTS_AT_ONCE`` shops may start their rules at once, and then
one shop per ``RECONNECT_INTERVAL_S``.  If all started at once, their calls would time
out, and they would dial again and again."""
_CALLS = reduce(or_, ANSWERS)


class Shop(LinkRules, frozen=True):
    """The rules of a shop, as head office stores them."""

    issued: float = 0.0
    """When the shop's access token was issued; an older link file is refused."""


class Office:
    """The end of all links that dial this node."""

    def __init__(self, store: LinkStore, auth_file: AuthFile | None) -> None:
        self._store, self._auth_file = store, auth_file
        self.reports = LinkReports(store)
        self._calls = BoundedCounter(CALLS_MAX, "requests of shops at once")
        self._next_reconnect_at = -math.inf
        self._streams: dict[str, list[_FeedBody]] = {}
        self._pages: WeakKeyDictionary[Watched, Page] = WeakKeyDictionary()
        self._encoded_pages: WeakKeyDictionary[Page, bytes] = WeakKeyDictionary()

    async def answer(
        self, token: LinkToken, text: bytes, body: bytes
    ) -> Answer | Stream:
        """Answer the body of a request; ``text`` is the encoded access token."""
        self._calls.take(1)
        try:
            call = _parse(body, token.rules)
            await self._register(token)
            end = LocalEnd(self._store, token.sub, self._pages, self.reports)
            if isinstance(call, Follow):
                return self._stream(token.rules, await end.pages(call))
            answer = await end.ask(call)
        finally:
            self._calls.give_back(1)
        if isinstance(answer, Reported) and self._auth_file:
            now = self._store.node.runtime.wall_us() / 1e6
            renewed = self._auth_file.sign_link(token.renewed(now))
            if renewed.encode() != text:
                answer = replace(answer, token=renewed)
        if isinstance(call, Report) and call.is_back:
            answer = replace(answer, wait_s=self._reserve_reconnect())
        return Answer(200, gzip_messages.encode(answer), content_type=GZIP)

    def _reserve_reconnect(self) -> float:
        """Return how long a shop that reconnects now must wait."""
        now = self._store.node.runtime.now()
        earliest = now - RECONNECTS_AT_ONCE * RECONNECT_INTERVAL_S
        self._next_reconnect_at = (
            max(self._next_reconnect_at, earliest) + RECONNECT_INTERVAL_S
        )
        return max(self._next_reconnect_at - now, 0.0)

    async def _register(self, token: LinkToken) -> None:
        """Store the rules of a new shop, which keeps its keys from being evicted."""
        key = SHOPS + token.sub
        stored = await self.reports.value(key, Shop)
        if stored and stored.issued > token.iat:
            raise Unauthorized(f"a newer file of {token.sub} has replaced this one")
        if stored is None or stored.issued < token.iat:
            shop = Shop(**msgspec.structs.asdict(token.rules), issued=token.iat)
            await self._write_shop(Write(key, msgspec.json.encode(shop)))

    async def forget(self, name: str) -> None:
        """Remove a shop from the links; its data and its records stay."""
        await self._write_shop(Write(SHOPS + name), Write(record_key("report", name)))

    async def _write_shop(self, *writes: Write) -> None:
        await self._store.write(*writes, Write(SHOPS_VERSION, b"0"))

    def _stream(self, link: LinkRules, pages: Pages) -> Stream:
        streams = self._streams.setdefault(link.name, [])
        # Close the oldest streams: they still seem open if the shop's address changed.
        for old in streams[: -2 * len(link.rules())]:
            old.close()
        streams.append(_FeedBody(pages, self._encoded_pages, streams))
        return Stream(streams[-1], GZIP)


def _parse(body: bytes, link: LinkRules) -> Call[Any]:
    """Return the call in a body; raise ``Forbidden`` unless the rules allow it."""
    call: Call[Any] = gzip_messages.decode(gzip_messages.only_message(body), _CALLS)
    if isinstance(call, Report):
        return call
    assert isinstance(call, RuleCall), call
    if call.rule not in link.rules():
        raise Forbidden(f"the token of {link.name} has no rule '{call.rule!s:.200}'")
    if call.rule.kind not in call.allowed:
        raise Forbidden(f"the rule '{call.rule}' does not allow this call")
    return call


@define(eq=False, repr=False, slots=False)
class _FeedBody:
    """The body of the answer to ``Follow``, as ``Chunks``."""

    _pages: Pages
    _encoded: WeakKeyDictionary[Page, bytes]
    _shop_streams: list[_FeedBody]

    async def next(self) -> bytes | None:
        if self not in self._shop_streams:
            return None
        try:
            page = await self._pages.read()
        except KVSError as error:
            self.close()
            return gzip_messages.encode(gzip_messages.Refusal(error.code, str(error)))
        if (encoded := self._encoded.get(page)) is None:
            encoded = self._encoded[page] = gzip_messages.encode(page)
        return encoded

    def close(self) -> None:
        self._pages.close()
        if self in self._shop_streams:
            self._shop_streams.remove(self)
