"""
Head office as an ``End``: sends the calls of a link over HTTP.

A network line may fail without a TCP reset, and a NAT may give the shop another
address.  So each wait ends after a silence (``patience.py``), and after one failure all
connections are closed.  The next request then goes to the next address of head office.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, cast

from twisted.logger import Logger

from twisted_kvs.core.errors import (
    BadRequest,
    KVSError,
    PeerUnreachable,
    Unauthorized,
    error_of,
)
from twisted_kvs.links import authorities
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Answer, Call
from twisted_kvs.links.calls.ends import ANSWERS, Closed, RequestTooLarge
from twisted_kvs.links.calls.mirrors import Follow, Page
from twisted_kvs.links.calls.reports import Route
from twisted_kvs.links.ends.feeds import ReadAhead
from twisted_kvs.links.ends.mirrors import CHECKPOINT_S
from twisted_kvs.links.link_file import LinkFile, check_route
from twisted_kvs.links.shop.ways import Way, ways_of
from twisted_kvs.peers.sockets.addresses import AddressBook, reactor_lookup
from twisted_kvs.runtime.timer import Timer
from twisted_kvs.service.configuration.link_proxy import LinkProxy
from twisted_kvs.service.configuration.variables import LINK_PROXY
from twisted_kvs.web.link_api import Identities
from twisted_kvs.web.messages.bodies import Error

from . import reasons
from .connection import ANSWER_S, CONNECT_S, Failed, OfficeConnection

__all__ = ["ANSWER_S", "CONNECT_S", "RemoteOffice"]

CHECK_S = 1.0
"""How often the connections are checked for silence."""
IDLE_S, SPARE_S = 240.0, 3.0
"""For how long the last used connection stays open without a request, and the others.
Each takes memory at head office, but a new one takes seconds of a slow line."""
LOST_S = 600.0
"""After so long without head office, the reason names the remedy for a missed move."""
_MAY_HAVE_MOVED = (
    "; if head office has changed its addresses or CA meanwhile, the shop needs a new "
    "file"
)
_JSON_BYTES_MAX = 64 * 1024
_FAILOVER_STATUSES = {410, 500, 503, 504, 507}
_PROXY_VARIABLES = "HTTPS_PROXY", "https_proxy"


class _Connections:
    """The open connections of a shop: reuses idle ones, and closes silent ones."""

    def __init__(self, reactor: Any, proxy: LinkProxy | None) -> None:
        self._reactor, self._proxy, self._timer = reactor, proxy, Timer(reactor)
        self._addresses = AddressBook(reactor, lookup=reactor_lookup(reactor))
        self._busy: dict[OfficeConnection, None] = {}
        self._idle_since: dict[OfficeConnection, float] = {}

    def take(self, way: Way) -> OfficeConnection:
        while self._idle_since:
            connection, _ = self._idle_since.popitem()
            if connection.way == way and connection.is_reusable:
                break
            connection.close()
        else:
            connection = OfficeConnection(
                way, self._proxy, self._addresses, self._reactor
            )
        self._busy[connection] = None
        if not self._timer.is_set:
            self._timer.start(CHECK_S, self._check)
        return connection

    def give_back(self, connection: OfficeConnection) -> None:
        if connection in self._busy:
            del self._busy[connection]
            if connection.is_reusable:
                self._idle_since[connection] = self._reactor.seconds()
            else:
                connection.close()

    def close(self) -> None:
        connections = [*self._busy, *self._idle_since]
        self._busy, self._idle_since = {}, {}
        self._timer.cancel()
        for connection in connections:
            connection.close()

    def _check(self) -> None:
        if not (self._busy or self._idle_since):
            return
        self._timer.start(CHECK_S, self._check)
        now = self._reactor.seconds()
        moved = {
            one: one.take_moved_bytes() for one in (*self._busy, *self._idle_since)
        }
        for rank, (idle, since) in enumerate(reversed([*self._idle_since.items()])):
            if now - since >= (SPARE_S if rank else IDLE_S):
                del self._idle_since[idle]
                idle.close()
        total = sum(moved.values())
        uploads = sum(bool(one.patience and one.patience.upload_bytes) for one in moved)
        for one, own in moved.items():
            if one.patience and one.patience.is_over(
                now, own=own, others=total - own, uploads=uploads
            ):
                one.time_out()


class RemoteOffice:
    """Head office as an ``End``, and the ``Dialler`` of a shop."""

    _log = Logger()

    def __init__(
        self,
        file: LinkFile,
        reactor: Any,
        rng: Random,
        *,
        proxy: LinkProxy | None = None,
        environ: Mapping[str, str] = os.environ,
    ) -> None:
        """
        :param environ: only for a hint.  A link ignores ``HTTPS_PROXY``, which is often
            set for other programs, and would lead a working link another way.
        """
        self._reactor = reactor
        self._rng, self._proxy = rng, proxy
        self._ways = self._shuffled(ways_of(file.route))
        self._cut_at: float | None = None
        self._tokens = deque([file.token])
        """The file's access token and its renewal; a refused token goes last."""
        self._file_token = file.token
        self._why_refused = ""
        """Why head office refuses the renewed token.  Errors name this reason, since
        the file's token may have expired long ago."""
        self._connections = _Connections(reactor, proxy)
        self._probing = _Connections(reactor, proxy)
        """A probe has its own connection, which no failure of a call closes."""
        self._dropped_calls: set[type] = set()
        """The kinds of call whose last request has met a closed connection."""
        ignored = [name for name in _PROXY_VARIABLES if environ.get(name)]
        self._hint = ""
        if ignored and not proxy:
            self._hint = f"; a link ignores {ignored[0]}: for a proxy, set {LINK_PROXY}"

    def use_token(self, renewed: str) -> None:
        self._tokens = deque([renewed, self._file_token])

    def _shuffled(self, ways: Sequence[Way]) -> deque[Way]:
        """Return ways in random order, so that shops spread over the nodes."""
        return deque(self._rng.sample(ways, len(ways)))

    def use_ways(self, trusted: Sequence[Way]) -> None:
        if {*trusted} == {*self._ways}:
            return
        urls = sorted({one.url for one in trusted})
        self._log.info("the link now dials {urls}", urls=", ".join(urls))
        current, self._ways = self._ways[0], self._shuffled(trusted)
        if current in trusted:
            self._ways.rotate(-self._ways.index(current))
        else:
            self._connections.close()

    @property
    def is_cut(self) -> bool:
        return self._cut_at is not None

    def _note_cut(self) -> float:
        """Return for how long no node has served the shop."""
        now: float = self._reactor.seconds()
        self._cut_at = now if self._cut_at is None else self._cut_at
        return now - self._cut_at

    def close(self) -> None:
        """Close all connections; the calls under way fail."""
        self._connections.close()
        self._probing.close()

    # Probes.

    def why_unusable(self, ca: str, wall_s: float) -> str:
        return authorities.why_unusable(ca, wall_s)

    async def identities_at(self, way: Way) -> list[str]:
        check_route(Route((way.url,), way.ca))
        with self._probe_of(way) as connection:
            response = await connection.get()
            text = await _json_of(connection, response)
            if response.code != 200 or not text:
                raise Failed(_explain(connection, response, text))
            try:
                found: Identities = gzip_messages.decode(text, Identities)
            except BadRequest:
                raise Failed("it answers, but is no node") from None
            return found.identities

    async def try_token(self, way: Way) -> None:
        # A node checks the access token first, and then refuses the empty body.
        with self._probe_of(way) as connection:
            response = await connection.post(self._tokens[0], b"")
            text = await _json_of(connection, response)
            connection.close()
            if not (response.code == 400 and text):
                raise Failed(_explain(connection, response, text))

    @contextmanager
    def _probe_of(self, way: Way) -> Iterator[OfficeConnection]:
        connection = self._probing.take(way)
        try:
            yield connection
        except Failed as error:
            connection.close()
            raise PeerUnreachable(str(error)) from None
        finally:
            self._probing.give_back(connection)

    # Calls.

    async def ask(self, call: Call[Answer]) -> Answer:
        connection = self._connections.take(self._ways[0])
        try:
            reply = await self._send(connection, call)
            answer = await reply.next(ANSWERS[type(call)], ANSWER_S)
            await reply.read(ANSWER_S)  # Reading to the end frees the connection.
            return cast(Answer, answer)
        finally:
            self._connections.give_back(connection)

    async def follow(self, call: Follow) -> ReadAhead:
        connection = self._connections.take(self._ways[0])
        try:
            reply = await self._send(connection, call)
        except BaseException:
            self._connections.give_back(connection)
            raise

        def close() -> None:
            connection.close()
            self._connections.give_back(connection)

        return ReadAhead(
            lambda: reply.next(Page, CHECKPOINT_S + ANSWER_S), close, self._reactor
        )

    async def _send(self, connection: OfficeConnection, call: Call[Any]) -> _Reply:
        token, was_idle = self._tokens[0], connection.has_answered
        try:
            response = await connection.post(token, gzip_messages.encode(call))
        except Failed as error:
            is_dropped = str(error) == reasons.LOST and connection.is_unanswered
            is_dropped &= was_idle and not connection.is_abandoned
            if is_dropped and type(call) not in self._dropped_calls:
                # A proxy or firewall has closed the idle connection, and the line may
                # be fine.  The call may have run, so only the rule can try again.
                self._dropped_calls.add(type(call))
                raise Closed("an idle connection to head office was closed") from None
            raise self.unreachable(connection, str(error)) from None
        self._dropped_calls.discard(type(call))
        reply = _Reply(self, connection)
        if response.code != 200:
            raise await self._refusal(reply, response, token)
        if _header(response, "content-type").startswith("text/html"):
            raise self.unreachable(connection, reasons.of_page(200))
        self._why_refused, self._cut_at = "", None
        return reply

    async def _refusal(self, reply: _Reply, response: Any, token: str) -> KVSError:
        status, connection = response.code, reply.connection
        try:
            text = await _json_of(connection, response)
        except Failed as failure:
            return self.unreachable(connection, str(failure))
        try:
            error = _error_of(text)
        except BadRequest:  # A proxy has answered, or the port has not read the path.
            if status == 413:
                connection.close()
                return RequestTooLarge("a proxy refuses a request for its size (413)")
            return self.unreachable(connection, _explain(connection, response, text))
        if isinstance(error, Unauthorized):
            if self._tokens[0] == token:
                self._tokens.rotate()
            if token != self._file_token:
                self._why_refused = str(error)
            error = Unauthorized(self._why_refused or str(error))
        if status in _FAILOVER_STATUSES or isinstance(error, Unauthorized):
            self._note_cut()
        if status in _FAILOVER_STATUSES and self._ways[0] == connection.way:
            self._ways.rotate()
        return error

    def unreachable(self, connection: OfficeConnection, why: str) -> KVSError:
        """Give up the address of a connection, and return the error for its failure."""
        way = connection.way
        if self._ways[0] == way and not connection.is_abandoned:
            connection.avoid_address()
            self._ways.rotate()
            self._connections.close()
        connection.close()
        if way not in self._ways:
            return Closed("the shop has moved to another address or CA")
        through = f" through the proxy {self._proxy}" if self._proxy else ""
        hint = "" if connection.has_answered else self._hint
        hint += _MAY_HAVE_MOVED if self._note_cut() >= LOST_S else ""
        return PeerUnreachable(
            f"head office is unreachable at {way.url}{through}: {why:.300}{hint}"
        )


class _Reply:
    """The messages in the body of one answer."""

    def __init__(self, office: RemoteOffice, connection: OfficeConnection) -> None:
        self._office, self.connection = office, connection
        self._splitter, self._texts = gzip_messages.Splitter(), deque[bytes]()

    async def read(self, silence_s: float) -> bytes:
        try:
            return await self.connection.read(silence_s)
        except Failed as error:
            raise self._office.unreachable(self.connection, str(error)) from None

    async def next(self, kind: object, silence_s: float) -> Any:
        while not self._texts:
            if not (data := await self.read(silence_s)):
                raise self._office.unreachable(
                    self.connection, "it has ended the answer"
                )
            self._texts += self._splitter.feed(data)
        self.connection.note_answer()
        text = self._texts.popleft()
        if text.startswith(b'{"code":'):
            raise _error_of(text)
        return gzip_messages.decode(text, kind)


def _header(response: Any, name: str) -> str:
    return str(response.headers.getRawHeaders(name.encode(), [b""])[0], "latin-1")


async def _json_of(connection: OfficeConnection, response: Any) -> bytes:
    """Return the body of an answer; empty unless it is JSON."""
    text = b""
    # Read no page of a proxy, which may reset the connection in the middle of it.
    if _header(response, "content-type").startswith("application/json"):
        while len(text) < _JSON_BYTES_MAX and (data := await connection.read(ANSWER_S)):
            text += data
        connection.note_answer()
    return text


def _explain(connection: OfficeConnection, response: Any, text: bytes) -> str:
    """Return the reason for an answer that is no refusal of a link's call."""
    try:
        message = gzip_messages.decode(text, Error).msg
    except BadRequest:
        challenges = response.headers.getRawHeaders(b"proxy-authenticate", ())
        return reasons.of_page(
            response.code,
            _header(response, "location"),
            [str(one, "latin-1") for one in challenges],
        )
    # With an auth file, a node answers an unknown path with 401.  Only a refusal of
    # the link's own path has a code.
    is_unknown = response.code == 404 or (
        response.code == 401 and b'"code"' not in text
    )
    if is_unknown and connection.way.url.count("/") > 2:
        return "a node has got the URL's path; a web server before it must remove that"
    return f"it answers with {response.code}: {message}"


def _error_of(text: bytes) -> KVSError:
    refusal = gzip_messages.decode(text, gzip_messages.Refusal)
    is_named = "head office" in refusal.msg
    return error_of(refusal.code)(
        refusal.msg if is_named else f"head office: {refusal.msg}"
    )
