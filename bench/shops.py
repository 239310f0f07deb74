"""
Many shops in one process: ``python -m bench.shops HOST:PORT COUNT``.

Each runs the real ``Link``, so head office gets the requests of a real shop, with its
backoff and pacing.  Only the two ends are cheap: the shop stores nothing but records,
and asyncio dials head office, with connections kept as in ``links/dialling.py``.

Each line of the input is a command, and is answered with a line of JSON:

- ``live``: wait until all shops have caught up, or for ``CATCH_UP_S``; return the
  seconds since the end of a cut, and how many shops are live.
- ``cut``, ``cut-and-forget``: cut all lines for ``CUT_S``, and wait likewise.  Shops
  that forget their prices need a full copy.
- ``lags``: return the ages of the prices that have arrived since the last command.
"""

from __future__ import annotations

import asyncio
import gc
import json
import resource
import ssl
import sys
import time
from asyncio import sslproto
from collections.abc import Callable
from random import Random
from typing import Any

from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.errors import KVSError, PeerUnreachable, error_of
from twisted_kvs.core.keys.link_rules import LinkRules
from twisted_kvs.links import gzip_messages
from twisted_kvs.links.calls.base import Call
from twisted_kvs.links.calls.ends import ANSWERS, Closed
from twisted_kvs.links.calls.mirrors import (
    Apply,
    Follow,
    ListNames,
    Load,
    Names,
    Page,
    Stored,
)
from twisted_kvs.links.calls.queues import Batch, LastReceived, Offer, Offered
from twisted_kvs.links.calls.reports import Report, Reported
from twisted_kvs.links.dialling import ANSWER_S, CONNECT_S
from twisted_kvs.links.link import Link
from twisted_kvs.links.transfer import World
from twisted_kvs.peers.sockets.tls import PATIENT
from twisted_kvs.web.link_api import GZIP, PATH

from .tokens import SECRET
from .wire import http_request, with_header

CUT_S = 2.0
"""So short that the backoff is still small, and the shops return together."""
CATCH_UP_S = 60.0
NEW_MAX = 100
"""So many shops connect for the first time at once."""
_FAILURES = OSError, EOFError
_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def token_of(name: str, pull: str = "price:") -> LinkToken:
    """Return the token of a shop with one rule of each kind."""
    rules = LinkRules(name, (pull,), ("sale:",), ("orders",), ("jobs",))
    return LinkToken.issue(rules, days=90, now=time.time())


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
        self.stored, self.lags = Stored([], ""), list[float]()

    async def ask(self, call: Call[Any]) -> Any:
        match call:
            case Apply():
                # The value of a price is the time of its write.
                if call.record.sweep is None:
                    values = (json.loads(bytes(one.write)) for one in call.changes)
                    self.lags += [time.monotonic() - float(x["value"]) for x in values]
                self.stored = Stored([call.record], call.record.id)
            case Report():
                return Reported()
            case ListNames():
                return Names([])
            case LastReceived():
                return [Batch()]
            case Offer():
                return Offered(0)
        return self.stored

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
        self.cut(0)

    def cut(self, seconds: float) -> None:
        """Close all connections, and refuse new ones for a time."""
        self._cut_until, self._idle = time.monotonic() + seconds, None
        self.awaited: set[object] = {Page, Load, Offer, LastReceived}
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
            self.cut(self._cut_until - time.monotonic())
            raise PeerUnreachable("no answer") from None
        self._keep((reader, writer))
        if head[9:12] != b"200":
            raise error_of(json.loads(body)["code"])(json.loads(body)["msg"])
        return (reader, writer), body

    async def ask(self, call: Call[Any]) -> Any:
        [text] = gzip_messages.Splitter().feed((await self._send(call))[1])
        self.awaited.discard(type(call))
        if isinstance(call, Report) and {x.state for x in call.rules} != {"live"}:
            self.awaited.add(Report)
        return gzip_messages.decode(text, ANSWERS[type(call)])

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
                    to.put_nowait(page := gzip_messages.decode(text, Page))
                    if page.live and call.rule.is_mirror:
                        self.awaited.discard(Page)
        except (*_FAILURES, KVSError):
            pass
        to.put_nowait(PeerUnreachable("the stream has ended"))


async def _run(address: str, count: int) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_alpn_protocols(["http/1.1", PATIENT.decode()])
    world = World(time.monotonic, time.time, asyncio.sleep, Random(0))
    ends, tasks = list[tuple[_Shop, _Office]](), list[asyncio.Task[None]]()
    for number in range(count):
        token = token_of(f"shop{number}")
        ends.append((shop := _Shop(), office := _Office(address, token, tls)))
        link = Link(token.rules, shop, office, world, office.use_token, id)
        tasks += map(asyncio.create_task, link.loops())
        while sum(bool(office.awaited) for _, office in ends) >= NEW_MAX:
            await asyncio.sleep(0.1)
    while command := (await asyncio.to_thread(input)).strip():
        began = time.monotonic()
        lags = [lag for shop, _ in ends for lag in shop.lags]
        for shop, office in ends:
            shop.lags.clear()
            if command.startswith("cut"):
                office.cut(began + CUT_S - time.monotonic())
            if command.endswith("forget"):
                shop.stored = Stored([], "")
        while True:
            live = sum(not office.awaited for _, office in ends)
            took_s = time.monotonic() - began - CUT_S
            if command == "lags" or live == count or took_s >= CATCH_UP_S:
                break
            await asyncio.sleep(0.1)
        for task in filter(asyncio.Task.done, tasks):
            task.result()  # Only an error ends a link.
        print(json.dumps(lags if command == "lags" else [took_s, live]), flush=True)


if __name__ == "__main__":
    _, _files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (_files_max, _files_max))
    # Else each connection takes 256 KiB, and collections stop all shops at once.
    sslproto.SSLProtocol.max_size = 16 * 1024
    gc.set_threshold(100_000)
    asyncio.run(_run(sys.argv[1], int(sys.argv[2])))
