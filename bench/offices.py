"""A head office with TLS and tokens, and a real shop behind a ``SlowLine``."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import islice

from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.auth.link_tokens import LinkToken
from twisted_kvs.core.keys.link_rules import LinkRules, Rule
from twisted_kvs.links.calls.reports import REPORT_S
from twisted_kvs.links.link_file import LinkFile

from .processes import OURS, READY_S, Installation, Node, Sandbox, start_node
from .slow_line import SlowLine
from .tls import MAKE_CERTIFICATE
from .wire import Client, RedisLine, get_request, pipeline, with_header

SECRET = "only for this benchmark, on loopback".replace(" ", "-")
TOKEN = encode_token(
    AccessToken("bench", frozenset({"read", "write"}), "", 2**32), SECRET.encode()
)
COPY_S = 300.0
"""How long the first copy of a mirror, or a check, may take on a busy machine."""
CHECK_REPORT_S = 3.0
"""A link hears of a check with its next report, so a shop that checks reports often."""
ADDED = Rule("pull", "offer:")
"""The rule that an operator adds to all shops."""
_PAIRS_AT_ONCE = 500


def signed(request: bytes) -> bytes:
    """Return an HTTP request with a token for head office."""
    return with_header(request, f"Authorization: Bearer {TOKEN}")


def token_of(name: str, pull: str = "price:") -> LinkToken:
    """Return the token of a shop with one rule of each kind."""
    rules = LinkRules(name, (pull,), ("sale:",), ("orders",), ("jobs",))
    return LinkToken.issue(rules, days=90, now=time.time())


def start_office(
    sandbox: Sandbox,
    settings: Mapping[str, str] | None = None,
    *,
    installation: Installation = OURS,
) -> Node:
    """Start one node, and wait until it takes writes."""
    if not (sandbox.directory / "auth").exists():
        certificate = f"{MAKE_CERTIFICATE} -addext subjectAltName=IP:{sandbox.host}"
        sandbox.spawn(certificate.split(), program="openssl").wait(READY_S)
        (sandbox.directory / "auth").write_text(SECRET)
    files = {"KVS_TLS_CERT": "tls.crt", "KVS_TLS_KEY": "tls.key"}
    address, redis = sandbox.addresses(2)
    office = Node(
        sandbox,
        address,
        sandbox.directory / str(address.port),
        redis=redis,
        settings={**files, "KVS_AUTH_FILE": "auth", **(settings or {})},
        installation=installation,
    ).start()
    office.until("write", lambda: ask(office, "SET ready 1"))
    return office


def redis_of(node: Node) -> closing[RedisLine]:
    """Connect to the Redis port of head office or of a shop."""
    is_office = "KVS_AUTH_FILE" in (node.settings or {})
    line = RedisLine(node.redis, secured=is_office)
    if is_office:
        line.succeed(pipeline([f"AUTH {TOKEN}"]), 1)
    return closing(line)


def ask(node: Node, command: str) -> bytes:
    """Send a Redis command whose reply is one line."""
    with redis_of(node) as line:
        return line.succeed(pipeline([command]), 1)[0]


def operate(office: Node, *words: str) -> bytes:
    """Run a command of ``kvs`` at head office, and return what it has printed."""
    sandbox, rights = office.sandbox, frozenset({"read", "write", "admin"})
    token = encode_token(AccessToken("operator", rights, "", 2**32), SECRET.encode())
    settings = {
        "KVS_NODE": f"https://{office.address.name}",
        "KVS_CA": "tls.crt",
        "KVS_TOKEN": token,
    }
    process = sandbox.spawn(
        ["-m", "twisted_kvs", *words], settings=settings, piped=True
    )
    return sandbox.output(process, COPY_S)


def store(node: Node, command: str, pairs: Iterable[tuple[str, str]]) -> None:
    """Write many names and values with ``MSET``, or with ``HSET KEY``."""
    texts = map(" ".join, pairs)
    with redis_of(node) as line:
        while some := " ".join(islice(texts, _PAIRS_AT_ONCE)):
            line.succeed(pipeline([f"{command} {some}"]), 1)


def wait_s(holds: Callable[[], object], limit_s: float, every_s: float) -> float:
    """Return how long it takes until something is true; infinite after the limit."""
    began = time.monotonic()
    while not holds():
        if time.monotonic() - began > limit_s:
            return math.inf
        time.sleep(every_s)
    return time.monotonic() - began


@dataclass(frozen=True)
class Linked:
    """A real shop with one rule of each kind, its line, and its head office."""

    shop: Node
    line: SlowLine
    office: Node

    def state(self) -> str:
        """Return the state of the link, as the shop shows it."""
        with Client(self.shop.address) as client:
            links = json.loads(client.succeed(get_request("/kvs/links")).body)["links"]
        return str(links[0]["state"]) if links else ""

    def until_live(self) -> None:
        self.shop.until(
            "live link",
            lambda: self.state() == "live" or None,
            within_s=COPY_S,
            every_s=0.2,
        )

    def check(self) -> None:
        """Run ``kvs link check`` in the shop."""
        sandbox, words = self.shop.sandbox, ["-m", "twisted_kvs", "link", "check"]
        at_shop = {"KVS_NODE": self.shop.address.name}
        sandbox.output(sandbox.spawn(words, settings=at_shop, piped=True), COPY_S)


@contextmanager
def linked_shop(
    office: Node,
    *,
    pull: str = "price:",
    bytes_per_s: float = math.inf,
    report_s: float = REPORT_S,
) -> Iterator[Linked]:
    """Start the shop ``real``, and wait until its link is live."""
    sandbox, token = office.sandbox, token_of("real", pull)
    with closing(SlowLine(sandbox.address(), office.address, bytes_per_s)) as line:
        file = LinkFile(
            rules=token.rules,
            office=[f"https://{line.address.name}"],
            token=token.encode(SECRET.encode()),
            ca=(sandbox.directory / "tls.crt").read_text(),
            report_s=report_s,
        )
        (path := sandbox.directory / f"{line.address.port}.link").write_text(
            file.encode()
        )
        linked = Linked(start_node(sandbox, {"KVS_LINK": str(path)}), line, office)
        linked.until_live()
        yield linked
        linked.shop.stop()
