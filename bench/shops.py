"""
Many shops in one process: ``python -m bench.shops HOST:PORT COUNT [alike]``.

Each runs the real ``Link``, so head office gets the requests of a real shop, with its
backoff and pacing.  Only the two ends are cheap: the shop stores nothing but records,
and asyncio dials head office, with connections kept as in ``links/shop/dialling/``.

With ``alike``, only the first shop copies the prices, and the others begin with its
record.  They also share head office's answers to their first check.  Else the start
with a large hash would take minutes.

Each line of the input is a command, and is answered with a line of JSON:

- ``live``: wait until all shops have caught up, or for ``CATCH_UP_S``; return the
  seconds since the end of a cut, and how many shops are live.
- ``cut``, ``cut-and-forget``: cut all lines for ``CUT_S``, and wait likewise.  Shops
  that forget their prices need a full copy.
- ``added``: wait likewise until each shop has reported ``ADDED`` as live.
- ``counts``: return the ages of the prices that have arrived since the last command,
  and how many requests have failed meanwhile.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import json
import re
import resource
import ssl
import sys
import time
from asyncio import sslproto
from collections.abc import Callable, Coroutine
from random import Random
from secrets import token_hex
from typing import Any

import msgspec

from tests.support.links.fixed_route import FixedRoute
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import KVSError, PeerUnreachable, error_of
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.links.calls import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.checks import CompareRanges, ListRanges, Range, Ranges
from twisted_kvs.links.calls.ends import ANSWERS, Closed
from twisted_kvs.links.calls.mirrors import (
    Apply,
    Change,
    FindMissing,
    Follow,
    ListNames,
    Load,
    Names,
    Page,
    Publish,
    Stored,
    Update,
    Updated,
)
from twisted_kvs.links.calls.queues import Batch, LastReceived, Offer, Offered
from twisted_kvs.links.calls.reports import Addresses, Report, Reported
from twisted_kvs.links.fleet.allowance import Allowance
from twisted_kvs.links.fleet.follower import Follower, Learned
from twisted_kvs.links.shop.dialling.remote_office import ANSWER_S, CONNECT_S
from twisted_kvs.links.shop.link import Link
from twisted_kvs.links.shop.transfer import World
from twisted_kvs.peers.sockets.tls import PATIENT
from twisted_kvs.web.link_api import GZIP, PATH

from .offices import ADDED, SECRET, token_of
from .wire import http_request, with_header

CUT_S = 2.0
"""So short that the backoff is still small, and the shops return together."""
CATCH_UP_S = 60.0
NEW_MAX = 100
"""So many shops connect for the first time at once."""
_TIME = re.compile(rb"[0-9]+\.[0-9]{6}")
"""The value of a changed price: the time of its write."""
_NO_KEYS = Ranges([Range("", hashlib.blake2b(digest_size=8).digest())])
_FAILURES = OSError, EOFError
_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class _Feed(asyncio.Queue[Page | KVSError]):
    """Pages, and the error that ends them."""

    on_close: Callable[[], object] = int

    async def next(self, wait_s: float | None = None) -> Page | None:
        try:
            async with asyncio.timeout(wait_s if self.empty() else None):
                page = await self.get()
        except TimeoutError:
            return None
        if isinstance(page, KVSError):
            raise page
        return page

    def close(self) -> None:
        self.put_nowait(Closed())
        self.on_close()


class _Shop:
    """The end in a shop that sells nothing."""

    def __init__(self) -> None:
        self.stored, self.lags = dict[Rule, Stored](), list[float]()
        self.has_large_value, self._newest = False, 0.0
        self._cluster = token_hex(8)

    @property
    def is_copying(self) -> bool:
        records = [one for stored in self.stored.values() for one in stored.records]
        return any(one.large or one.sweep is not None for one in records)

    def _note_lags(self, changes: list[Change]) -> None:
        times = [*map(float, _TIME.findall(msgspec.json.encode(changes)))]
        # A patch also has the fields of its pages that have arrived before.
        self.lags += [time.monotonic() - one for one in times if one > self._newest]
        self._newest = max([self._newest, *times])

    async def ask(self, call: Call[Any]) -> Any:
        match call:
            case Apply() | Update():
                self._note_lags(call.changes)
                self.stored[call.rule] = stored = Stored([call.record], call.record.id)
                return Updated(stored) if isinstance(call, Update) else stored
            case Load():
                return self.stored.get(call.rule) or Stored([], "")
            case FindMissing():
                return Names([] if self.has_large_value else call.names)
            case Publish():
                self.has_large_value = True
                return None
            case Report():
                return Reported(
                    protocol=PROTOCOL_VERSION, at=time.time(), cluster=self._cluster
                )
            case ListRanges():
                return _NO_KEYS
            case CompareRanges():
                return []
            case ListNames():
                return Names([])
            case LastReceived():
                return [Batch()]
            case Offer():
                return Offered(0)
        raise AssertionError(f"an emulated shop cannot answer {type(call).__name__}")

    async def follow(self, call: Follow) -> _Feed:
        feed = _Feed()
        feed.put_nowait(Page([], "c" * 150, live=True, reset=not call.since))
        return feed


class _Office:
    """Head office, as one shop reaches it."""

    def __init__(self, address: str, token: LinkToken, tls: ssl.SSLContext) -> None:
        self._address, self._tls = address, tls
        self._token = token.encode(SECRET.encode())
        self._open: set[asyncio.StreamWriter] = set()
        self._idle: _Connection | None = None
        self._readers: set[asyncio.Task[None]] = set()
        self.failures, self.has_added = 0, False
        self.shared: dict[bytes, Any] | None = None
        """Answers to checks that all shops share while they start ``alike``."""
        self.cut(0)

    def cut(self, seconds: float) -> None:
        """Close all connections, and refuse new ones for a time."""
        self._cut_until, self._idle = time.monotonic() + seconds, None
        self.awaited: set[object] = {Page, Report}
        """What is missing until each rule has caught up, and has reported that."""
        for writer in [*self._open]:
            self._close(writer)

    async def use_token(self, token: str) -> None:
        self._token = token

    def _close(self, writer: asyncio.StreamWriter) -> None:
        self._open.discard(writer)
        writer.transport.abort()

    def _keep(self, connection: _Connection) -> None:
        if self._idle:
            self._close(self._idle[1])
        self._idle = connection

    async def _send(self, call: Call[Any]) -> tuple[_Connection, bytes]:
        """Return the connection and the body of the answer; a stream has none yet."""
        request = http_request("POST", PATH, gzip_messages.encode(call), GZIP)
        if time.monotonic() < self._cut_until:
            raise PeerUnreachable("the line is cut")
        kept, self._idle = self._idle, None
        try:
            async with asyncio.timeout(CONNECT_S + ANSWER_S):
                host, port = self._address.split(":")
                reader, writer = kept or await asyncio.open_connection(
                    host, port, ssl=self._tls
                )
                self._open.add(writer)
                bearer = f"Authorization: Bearer {self._token}"
                writer.write(with_header(request, bearer))
                head = await reader.readuntil(b"\r\n\r\n")
                if not (length := head.partition(b"Content-Length: ")[2]):
                    return (reader, writer), b""
                body = await reader.readexactly(int(length.split()[0]))
        except _FAILURES:
            self.failures += 1
            self.cut(self._cut_until - time.monotonic())
            raise PeerUnreachable("no answer") from None
        self._keep((reader, writer))
        if head[9:12] != b"200":
            self.failures += 1
            raise error_of(json.loads(body)["code"])(json.loads(body)["msg"])
        return (reader, writer), body

    async def ask(self, call: Call[Any]) -> Any:
        if self.shared is None or not isinstance(call, ListRanges):
            return await self._ask(call)
        if (key := msgspec.json.encode([call.after, call.value])) not in self.shared:
            self.shared[key] = await self._ask(call)
        return self.shared[key]

    async def _ask(self, call: Call[Any]) -> Any:
        [text] = gzip_messages.Splitter().feed((await self._send(call))[1])
        if isinstance(call, Report):
            self.awaited.discard(Report)
            if {one.state for one in call.rules} != {"live"}:
                self.awaited.add(Report)
            elif any(one.rule == ADDED for one in call.rules):
                self.has_added = True
        return _decode(text, ANSWERS[type(call)])

    async def follow(self, call: Follow) -> _Feed:
        (reader, writer), _ = await self._send(call)
        feed = _Feed()
        feed.on_close = lambda: self._close(writer)
        self._readers.add(task := asyncio.create_task(self._read(call, reader, feed)))
        task.add_done_callback(self._readers.discard)
        return feed

    async def _read(self, call: Follow, body: asyncio.StreamReader, to: _Feed) -> None:
        splitter = gzip_messages.Splitter()
        try:
            while size := int(await body.readuntil(b"\r\n"), 16):
                for text in splitter.feed((await body.readexactly(size + 2))[:-2]):
                    to.put_nowait(page := _decode(text, Page))
                    if page.live and call.rule.is_mirror:
                        self.awaited.discard(Page)
        except KVSError as refusal:
            to.put_nowait(refusal)
        except _FAILURES:
            pass
        to.put_nowait(PeerUnreachable("the stream has ended"))


class _Memory:
    """The memory of a shop that never restarts."""

    file_id = ""
    _learned: Learned | None = None

    async def load(self) -> tuple[Learned | None, str]:
        return self._learned, ""

    async def save(self, learned: Learned, etag: str, mirrors: list[Rule]) -> None:
        self._learned = learned

    async def recorded_rules(self) -> list[Rule]:
        return []


def _decode(text: bytes, kind: object) -> Any:
    if text.startswith(b'{"code":'):
        refusal = gzip_messages.decode(text, gzip_messages.Refusal)
        raise error_of(refusal.code)(refusal.msg)
    return gzip_messages.decode(text, kind)


def _count_behind(
    ends: list[tuple[_Shop, _Office]], tasks: list[asyncio.Task[None]]
) -> int:
    for task in filter(asyncio.Task.done, tasks):
        if not task.cancelled():  # Only an error or a drop ends a rule.
            task.result()
    return sum(bool(office.awaited) or shop.is_copying for shop, office in ends)


async def _run(address: str, count: int, *, are_alike: bool) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["http/1.1", PATIENT.decode()])
    world = World(time.monotonic, time.time, asyncio.sleep, Random(0))
    ends, tasks = list[tuple[_Shop, _Office]](), list[asyncio.Task[None]]()
    shared: dict[bytes, Any] | None = {} if are_alike else None

    def spawn(loop: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        tasks.append(task := asyncio.create_task(loop))
        return task

    for number in range(count):
        token = token_of(f"shop{number}")
        ends.append((shop := _Shop(), office := _Office(address, token, tls)))
        if are_alike:
            first, office.shared = ends[0][0], shared
            shop.stored, shop.has_large_value = {**first.stored}, first.has_large_value
        follower = Follower(Allowance(token.rules, ()), _Memory())
        route = FixedRoute(Addresses((f"https://{address}",)))
        link = Link(follower, shop, office, route, world, spawn, office.use_token, id)
        spawn(link.run())
        new_max = 1 if are_alike and number < 2 else NEW_MAX
        while len(ends) >= new_max and _count_behind(ends, tasks) >= new_max:
            await asyncio.sleep(0.1)
    while command := (await asyncio.to_thread(input)).strip():
        began = time.monotonic()
        lags = [lag for shop, _ in ends for lag in shop.lags]
        counts = lags, sum(office.failures for _, office in ends)
        for shop, office in ends:
            shop.lags, office.failures = [], 0
            if command.startswith("cut"):
                office.cut(began + CUT_S - time.monotonic())
            if command.endswith("forget"):
                shop.stored = {}
        while True:
            live = count - _count_behind(ends, tasks)
            if command == "added":
                live = min(live, sum(office.has_added for _, office in ends))
            took_s = time.monotonic() - began - CUT_S
            if command == "counts" or live == count or took_s >= CATCH_UP_S:
                break
            await asyncio.sleep(0.1)
        for _, office in ends:
            office.shared = None
        print(json.dumps(counts if command == "counts" else [took_s, live]), flush=True)


if __name__ == "__main__":
    _, _files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (_files_max, _files_max))
    # Else each connection takes 256 KiB, and collections stop all shops at once.
    sslproto.SSLProtocol.max_size = 16 * 1024
    gc.set_threshold(100_000)
    asyncio.run(_run(sys.argv[1], int(sys.argv[2]), are_alike="alike" in sys.argv))
