"""The lines of backups, and simulated clusters that export and import them."""

from __future__ import annotations

import json
from collections.abc import Iterable
from decimal import Decimal
from functools import partial
from typing import Any

from hypothesis import strategies as st
from twisted.internet.defer import ensureDeferred

from tests.support.resp.redis_case import RedisCase
from tests.support.web.fakes import RawClient, Received, match_of
from twisted_kvs.core.crdt.contents import ValueKind, kind_of, plain_of
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import Version, rank, winner
from twisted_kvs.simulation.world.values import durable_values
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.messages.listings import parse_watch_options

REPLICA, PROXY = 0, 3
JSON, LINES = "application/json", "application/x-ndjson"
TEXTS = st.text().map(str.encode) | st.binary()
ODD = [b"", b"k", b"\0", b"\1k", b"update_view", b"k" * 201, b"\xff" * 4096]
NAMES = st.sampled_from(ODD) | TEXTS


class BackupCase(RedisCase):
    """Three replicas and a proxy, which do not compact."""

    def begin(self) -> None:
        """Start an empty cluster."""
        self.start(4, k=3, compact_interval_s=3600.0)

    def http(
        self, at: int, method: str, path: str, body: bytes = b"", **headers: str
    ) -> Received:
        """Send a request to the port of a node."""
        clock = self.cluster.clock
        client = RawClient(match_of(self.node(at), clock=clock), clock)
        client.send(method.encode(), path.encode(), body, **headers)
        self.cluster.advance(5, until=lambda: client.received() is not None)
        received = client.received()
        assert received is not None
        return received

    def load(self, at: int, backup: bytes, **headers: str) -> dict[str, Any]:
        """Import lines, and wait for the other replicas; return the answer."""
        answer = self.http(
            at, "POST", "/v1/bulk", backup, content_type=LINES, **headers
        )
        self.cluster.advance(0.1)
        return dict(answer.json)

    def export(self, at: int, query: str = "all=true") -> bytes:
        """Return the lines of the feed."""
        watch_options, _, _ = parse_watch_options(query.encode())
        opening = Answers(self.node(at)).watch(watch_options, EMPTY_PAYLOAD, ends=True)
        pieces, text = self.cluster.wait(opening).pieces, b""
        while piece := self.cluster.wait(ensureDeferred(pieces.next())):
            text += piece
        return text

    def exported(self, at: int, query: str = "all=true") -> dict[Any, Any]:
        """Return the lines about keys, by key; by more, if that is not all."""
        # Python refuses integers of 5,000 digits.
        read = partial(json.loads, parse_int=Decimal)
        lines = map(read, self.export(at, query).splitlines())
        return {_name(line): line for line in lines if line["type"] == "key"}

    def stored(self, at: int, keys: Iterable[str]) -> dict[str, object]:
        """Return the versions on a disk, the winner first, of keys with any value."""
        found: dict[str, object] = {}
        for key in keys:
            siblings = durable_values(self.node(at))(key)
            ranked = sorted(siblings, key=rank, reverse=True)
            if any(version.value is not None for version in siblings):
                found[key] = [
                    content_and_expiry(one) for one in (winner(siblings), *ranked)
                ]
        return found


def _name(line: dict[str, Any]) -> Any:
    if "db" in line or "key_base64" in line:
        return line.get("db", 0), line.get("key"), line.get("key_base64")
    return line["key"]


def content_and_expiry(version: Version | None) -> tuple[bytes | None, int]:
    """Return what a version holds, and when it expires."""
    assert version is not None
    if version.value is None:
        return None, 0
    value = version.value
    if kind_of(value) is ValueKind.STRING:
        value = plain_of(value) or b""
    if value.startswith(b"\0") or merges(value):
        return value, version.expires
    # A line has no line breaks between the tokens of JSON.
    return value.replace(b"\r", b" ").replace(b"\n", b" "), version.expires


def line(key: str, *hidden: object, **fields: object) -> bytes:
    """Return a line of a backup."""
    return json.dumps({"key": key, **fields, "hidden": hidden}).encode() + b"\n"


RED, GONE = {"value": "red"}, {"deleted": True}


class KindCase(BackupCase):
    """A new cluster."""

    def setUp(self) -> None:
        self.begin()

    def get(self, path: str, at: int = PROXY) -> Any:
        """Return the body of an answer."""
        self.cluster.advance(0.1)
        return self.http(at, "GET", path).json

    def batch(self, *writes: object) -> Any:
        """Return the answer to a batch."""
        body = json.dumps({"writes": writes}).encode()
        return self.http(PROXY, "POST", "/v1/batch", body, content_type=JSON).json

    def apart(self, *commands: str) -> None:
        """Let two replicas that do not reach each other run commands in turns."""
        self.cluster.advance(0.1)
        self.simulation.injector.partition(0b0001)
        for at, command in enumerate(commands):
            self.connect(at % 2).ask(*command.split())
        self.simulation.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
