"""
What many shops cost one node at head office, with TLS and tokens.

The shops are those of ``shops.py``.  Only the one whose bytes are counted is a node.
"""

from __future__ import annotations

import json
import select
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import count
from threading import Event
from typing import Any

from twisted_kvs.core.auth.access_tokens import AccessToken, encode_token
from twisted_kvs.links.link import LINK_POLL_S, REPORT_S
from twisted_kvs.links.link_file import LinkFile

from .observing import median, percentile
from .processes import READY_S, Node, RunFailed, Sandbox, start_node
from .relay import Relay
from .report import Row, row
from .shops import token_of
from .tls import MAKE_CERTIFICATE
from .tokens import SECRET
from .wire import (
    BrokenAnswer,
    Client,
    batch_request,
    get_request,
    key_path,
    put_request,
    with_header,
)

PRICES, PRICES_PER_S = 1000, 10
TELL_S = 180.0
RETURNS = {"cut": "after a short cut", "cut-and-forget": "for a full copy each"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """How much to measure."""

    shops: int = 1000
    seconds: float = REPORT_S + LINK_POLL_S
    """Of each load: shops report and get checkpoints in waves of this period."""
    judged: bool = True


QUICK = Plan(shops=20, seconds=0.5, judged=False)


def measure(sandbox: Sandbox, plan: Plan) -> Iterator[Row]:
    """Measure the steady loads, and then the returns."""
    certificate = f"{MAKE_CERTIFICATE} -addext subjectAltName=IP:{sandbox.host}"
    sandbox.spawn(certificate.split(), program="openssl").wait(READY_S)
    (sandbox.directory / "auth").write_text(SECRET)
    office, alone = _start_office(sandbox), _start_office(sandbox)
    arguments = ["-m", "bench.shops", office.address.name, str(plan.shops)]
    shops = sandbox.spawn(arguments, piped=True)

    def tell(command: str) -> Any:
        assert shops.stdin and shops.stdout
        shops.stdin.write(f"{command}\n".encode())
        shops.stdin.flush()
        is_ready = select.select([shops.stdout], [], [], TELL_S)[0]
        if not (is_ready and (line := shops.stdout.readline())):
            raise RunFailed(f"the shops have not answered '{command}'")
        return json.loads(line)

    with closing(_start_shop(office)) as relay:
        if tell("live")[1] < plan.shops:
            raise RunFailed("not all shops have got their first copy")
        before, began = _bytes(relay), time.monotonic()
        yield _other_writes(office, alone, plan)
        yield from _prices(office, tell, plan)
        idle = (_bytes(relay) - before) / (time.monotonic() - began)
    yield row(
        "links.idle",
        "an idle link, both directions, with TLS and without TCP and IP",
        idle,
        unit=" bytes/s",
        at_most=200,
        judged=plan.judged,
    )
    for command in RETURNS:
        yield _return(office, tell, command, plan)


def _signed(request: bytes) -> bytes:
    allowed = AccessToken("bench", frozenset({"read", "write"}), "", 2**32)
    token = encode_token(allowed, SECRET.encode())
    return with_header(request, f"Authorization: Bearer {token}")


def _price(number: int) -> bytes:
    path = key_path(f"price:{number % PRICES}")
    return _signed(put_request(path, str(time.monotonic())))


def _start_office(sandbox: Sandbox) -> Node:
    address = sandbox.address()
    files = {"KVS_TLS_CERT": "tls.crt", "KVS_TLS_KEY": "tls.key"}
    settings = files | {"KVS_AUTH_FILE": "auth"}
    directory = sandbox.directory / str(address.port)
    node = Node(sandbox, address, directory, settings=settings).start()
    with Client(address, secured=True) as client:
        node.until("write", lambda: client.succeed(_price(0)))
        for start in range(0, PRICES, 500):
            keys = (f"price:{start + number}" for number in range(500))
            client.succeed(_signed(batch_request((key, "19.99") for key in keys)))
    return node


def _start_shop(office: Node) -> Relay:
    """Start a real shop that pulls keys which never change; return its line."""
    sandbox, token = office.sandbox, token_of("real", pull="constant:")
    relay = Relay(address := sandbox.address(), office.address)
    file = LinkFile(
        rules=token.rules,
        office=[f"https://{address.name}"],
        token=token.encode(SECRET.encode()),
        ca=(sandbox.directory / "tls.crt").read_text(),
    )
    (sandbox.directory / "link").write_text(file.encode())
    shop = start_node(sandbox, {"KVS_LINK": "link"})

    def is_live() -> bool | None:
        with shop.client() as client:
            links = json.loads(client.succeed(get_request("/kvs/links")).body)["links"]
        return links[0]["state"] == "live" or None

    shop.until("live link", is_live, every_s=0.2)
    return relay


def _bytes(relay: Relay) -> int:
    return sum(one.asked_bytes + one.answered_bytes for one in relay.whole())


def _spent(
    nodes: list[Node], seconds: float, step: Callable[[int], object]
) -> tuple[list[float], int]:
    """Repeat a step; return the share of a core that each node took, and the count."""
    before, began, steps = [node.cpu_s() for node in nodes], time.monotonic(), 0
    while (took_s := time.monotonic() - began) < seconds:
        step(steps)
        steps += 1
    shares = [(x.cpu_s() - s) / took_s for x, s in zip(nodes, before, strict=True)]
    return shares, steps


def _other_writes(office: Node, alone: Node, plan: Plan) -> Row:
    """Write to both nodes in turn, and subtract what each takes without writes."""
    nodes = [office, alone]
    idle, _ = _spent(nodes, plan.seconds, lambda _: time.sleep(0.1))
    with Client(office.address, True) as one, Client(alone.address, True) as other:

        def write(number: int) -> None:
            request = _signed(put_request(key_path(f"other:{number % 500}"), "v" * 100))
            one.succeed(request)
            other.succeed(request)

        busy, writes = _spent(nodes, plan.seconds, write)
    us = [
        (b - i) * plan.seconds / writes * 1e6 for b, i in zip(busy, idle, strict=True)
    ]
    return row(
        "links.other",
        f"CPU of a PUT of another key with {plan.shops} shops, one connection",
        us[0] / us[1],
        unit=" x without",
        at_most=1.1,
        judged=plan.judged,
        besides=f"{us[0]:.0f} us against {us[1]:.0f} us, {writes} writes; "
        f"idle {idle[0]:.1%} of a core against {idle[1]:.1%}",
        samples={"us": us, "idle_percent": idle[0] * 100},
    )


def _prices(office: Node, tell: Callable[[str], Any], plan: Plan) -> Iterator[Row]:
    with Client(office.address, secured=True) as client:
        began = time.monotonic()

        def write(number: int) -> None:
            client.succeed(_price(number))
            time.sleep(max(began + (number + 1) / PRICES_PER_S - time.monotonic(), 0))

        [share], _ = _spent([office], plan.seconds, write)
    lags = sorted(tell("lags"))
    load = f"{plan.shops} shops and {PRICES_PER_S} prices/s"
    for name, what, value, unit, limit in (
        ("cpu", "CPU", share * 100, " % of a core", 35),
        ("memory", "memory", office.rss_bytes() / 2**20, " MiB", 250),
        ("lag", f"median lag (p99 {percentile(lags, 99):.2f})", median(lags), " s", 1),
    ):
        yield row(
            f"links.{name}",
            f"{load}: {what}",
            value,
            unit=unit,
            at_most=limit,
            judged=plan.judged,
        )


def _return(office: Node, tell: Callable[[str], Any], command: str, plan: Plan) -> Row:
    """Meanwhile one client changes prices, and one connects anew for each read."""
    ended, waits, refused = Event(), list[float](), list[float]()

    def ask(*, writes: bool) -> None:
        with Client(office.address, secured=True) as client:
            for number in count():
                read = _signed(get_request(key_path("price:0")))
                request, began = _price(number) if writes else read, time.monotonic()
                try:
                    is_served = client.ask(request, within_s=READY_S).status < 300
                except (OSError, BrokenAnswer):
                    is_served = False
                waits.append(took_s := time.monotonic() - began)
                refused.extend([] if is_served else [took_s])
                if not writes:
                    client.close()
                if ended.wait(1 / PRICES_PER_S - took_s):
                    return

    before = office.cpu_s()
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(ask, writes=writes) for writes in (True, False)]
        try:
            took_s, live = tell(command)
        finally:
            ended.set()
    for client in clients:
        client.result()
    found = row(
        f"links.{command}",
        f"longest wait of other clients while all shops return {RETURNS[command]}",
        max(waits),
        unit=" s",
        at_most=1,
        judged=plan.judged,
        besides=f"{len(refused)} of {len(waits)} refused; {live} are live after "
        f"{took_s:.1f} s, for {office.cpu_s() - before:.1f} s of CPU; "
        f"{office.rss_bytes() / 2**20:.0f} MiB",
        samples={
            "waits_s": waits,
            "refused": len(refused),
            "took_s": took_s,
            "live": live,
        },
    )
    has_failed = found.met and (refused or live < plan.shops)
    return replace(found, met=False) if has_failed else found
