"""Builds bulk loads, and sends them to a simulated cluster."""

from __future__ import annotations

import json
from typing import Any

from tests.support.resp.libraries import library
from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import RawClient, Received, match_of

PATH = b"/v1/bulk"
TYPE = "application/x-ndjson"


def text(*lines: object) -> bytes:
    """Return a body with these lines: bytes, or values to encode as JSON."""
    written = [
        line if isinstance(line, bytes) else json.dumps(line).encode() for line in lines
    ]
    return b"".join(line + b"\n" for line in written)


def put(key: str, value: object = 1) -> dict[str, object]:
    """Return a line that writes a key."""
    return {"key": key, "value": value}


class BulkCase(ClusterCase):
    """One replica, and a proxy."""

    loads_at = 1
    """The node that gets the loads."""

    def setUp(self) -> None:
        """Connect to the node that gets the loads."""
        self.start(2, k=1, value_bytes_max=1000)
        clock = self.cluster.clock
        self.connection = RawClient(
            match_of(self.node(self.loads_at), clock=clock), clock
        )

    def load(self, *lines: object, **headers: str) -> Received:
        """Load lines and return the answer."""
        return self.send(text(*lines), **headers)

    def send(self, body: bytes, **headers: str) -> Received:
        """Load a body and return the answer."""
        self.connection.send(b"POST", PATH, body, **{"content_type": TYPE, **headers})
        for _ in range(100):
            received = self.connection.received()
            if received is not None:
                return received
            self.cluster.advance(0.1)
        raise AssertionError("there is no answer")

    def value(self, key: str) -> Any:
        """Read a key at the replica."""
        return self.client().get(self.names[0], key)

    def assert_loaded(self, received: Received, written: int, skipped: int) -> None:
        """Check the answer to a load that was complete."""
        fields = dict(received.json)
        self.assertTrue(fields.pop("causal_payload"), fields)
        counts = {"lines": written + skipped, "written": written, "skipped": skipped}
        self.assertEqual(fields, {"result": "success", **counts})

    def assert_ended(
        self, received: Received, at: int, written: int, *, status: int = 400
    ) -> str:
        """Check the answer to a load that ended early; return its message."""
        fields = dict(received.json)
        self.assertEqual(received.status, status, fields)
        self.assertEqual((fields["at"], fields["written"]), (at, written), fields)
        self.assertEqual(bool(fields["causal_payload"]), bool(written))
        message = str(fields["msg"])
        self.assertTrue(message.startswith(f"line {at}: "), message)
        return message


def line_of(name: str, function: str = "f") -> dict[str, object]:
    """Return the line of a library with one function."""
    code, functions = library(name, function=function), [{"name": function}]
    return {"type": "library", "name": name, "code": code, "functions": functions}
