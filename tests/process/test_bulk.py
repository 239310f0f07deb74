"""Bulk loads through a node without data."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterable, Mapping

from twisted_kvs.client import Client
from twisted_kvs.core.settings import Settings

from .asking import Answer, ask, get, scrape
from .balancing import is_ready
from .harness import START_S, ProcessCase, free_names, patiently, wait_until
from .timing import PATIENCE_S

LINES = 20_000
TYPE = {"Content-Type": "application/x-ndjson"}


def lines(start: int, end: int, value: str = "x") -> list[bytes]:
    """Return lines for the keys with these numbers."""
    return [
        json.dumps({"key": f"k{n:05}", "value": f"{value}{n}"}).encode()
        for n in range(start, end)
    ]


class BulkTests(ProcessCase):
    """Two replicas, and a proxy that gets the loads."""

    def setUp(self) -> None:
        """Start them."""
        super().setUp()
        self.names = free_names(3)
        for name in self.names:
            self.node(name, K="2", VIEW=",".join(self.names), KVS_SECRET="s").start()
        wait_until("all are ready", lambda: all(map(is_ready, self.names)), START_S)
        *_, self.proxy = self.names

    def load(self, body: Iterable[bytes], **headers: str) -> Answer:
        """Load lines at the proxy."""
        more = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.send(b"\n".join(body), {**TYPE, **more})

    def send(self, body: bytes, headers: Mapping[str, str]) -> Answer:
        """Send a body to the proxy."""
        return ask(self.proxy, "POST", "/v1/bulk", body=body, headers=headers)

    def count(self) -> int:
        """Return how many keys the first replica has."""
        with Client(self.names[0], timeout_s=PATIENCE_S) as kvs:
            return len(list(kvs.keys()))

    def value(self, name: str, key: str, payload: str) -> object:
        """Return a node's first answer that is not stale; a busy replica may lag."""
        return patiently(get, name, key, payload).fields.get("value")

    def test_loads(self) -> None:
        """All lines are stored; a bad one ends the load, and the answer names it."""
        answer = self.load(lines(0, LINES))
        self.assertEqual(answer.status, 200, answer.fields)
        fields = dict(answer.fields)
        payload = fields.pop("causal_payload")
        counts = {"lines": LINES, "written": LINES, "skipped": 0}
        self.assertEqual(fields, {"result": "success", **counts})
        for name in self.names:
            last = self.value(name, f"k{LINES - 1:05}", payload)
            self.assertEqual(last, f"x{LINES - 1}")
        self.assertEqual(self.count(), LINES)

        too_long = b'{"key":"long","value":"%b"}' % (
            b"x" * (Settings().value_bytes_max + 1)
        )
        for bad, status in ((b'{"key":"k0', 400), (too_long, 413)):
            with self.subTest(status=status):
                value = f"{status} "
                body = [*lines(0, 700, value), bad, *lines(700, 1400, value)]
                answer = self.load(body)
                self.assertEqual(answer.status, status, answer.fields)
                self.assertEqual(answer.fields["at"], 701)
                self.assertEqual(answer.fields["written"], 700)
                for key, wanted in ("k00699", f"{value}699"), ("k00700", "x700"):
                    found = self.value(self.names[1], key, answer.payload)
                    self.assertEqual(found, wanted)

        answer = self.load(lines(LINES - 10, LINES + 10), If_None_Match="*")
        self.assertEqual((answer.fields["written"], answer.fields["skipped"]), (10, 10))

    def test_lost_client(self) -> None:
        """What arrived before a client broke off may be stored, but no half line."""
        host, port = self.proxy.split(":")
        sent = b"\n".join(lines(0, 5000))
        with socket.create_connection((host, int(port))) as client:
            client.sendall(
                b"POST /v1/bulk HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n"
                b"Content-Type: application/x-ndjson\r\n\r\n" + sent + b'\n{"key":"half'
            )
            wait_until("it has begun", lambda: self.count() >= 1000)
        wait_until("it is over", lambda: "kvs_bulk_loads 0.0" in scrape(self.proxy))
        self.assertLessEqual(self.count(), 5000)
        self.assertEqual(self.load(lines(0, 5000)).fields["written"], 5000)
        wait_until("the replica has all", lambda: self.count() == 5000)
