"""No request body causes an internal error: real nodes in virtual time."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import RawClient, Received, match_of
from twisted_kvs.web.bulk.lines import BulkLine

# Each is valid for some field.
RIGHT = [
    "*",
    "k",
    "key",
    "1900000000.5",
    "1900000000",
    "AAE=",
    "image/png",
    "checkpoint",
    "9c1f0b7e",
    "60",
]
SLIPS = ["\n", "\r\n", " ", "\0", ".", "-", "=", "%", '"', "\ud800", "\ufeff", "é", "٣"]


@st.composite
def edited(draw: st.DrawFn, right: list[str]) -> str:
    """Draw a valid text, or one with a wrong character in it."""
    text = draw(st.sampled_from(right))
    slip = draw(st.sampled_from(["", *SLIPS]))
    at = draw(st.sampled_from([len(text), 0, len(text) // 2]))
    return text[:at] + slip + text[at:]


NUMBERS = st.sampled_from(
    [0, 1, -1, 60, 1.0, 1.5, 10**9, 10**9 + 1, 2**63, 2**64, 10**400, 1e308, -0.0]
)
PLAIN = st.none() | st.booleans() | NUMBERS | edited(RIGHT)
ANYTHING = PLAIN | st.lists(PLAIN, max_size=2) | st.dictionaries(edited(RIGHT), PLAIN)
FIELDS = [*BulkLine.__struct_fields__, "if_match", "if_none_match", "other"]
USUAL = {
    "key": edited(["a", "b", "c/d"]),
    "value": ANYTHING,
    "base64": edited(["AAE="]),
    "content_type": edited(["image/png"]),
    "expires": edited(["1900000000.5", "1600000000", "99999999999.999999"]),
    "ttl": NUMBERS,
    "deleted": st.booleans(),
    "type": st.sampled_from(["key", "checkpoint"]),
}


@st.composite
def writes(draw: st.DrawFn) -> Any:
    """Draw a write of a batch or a load, mostly with usual and valid fields."""
    names = draw(st.lists(st.sampled_from(FIELDS), max_size=3, unique=True))
    write = {
        name: draw(st.one_of(USUAL.get(name, ANYTHING), ANYTHING)) for name in names
    }
    return {"key": "k", "value": 1} | write if draw(st.booleans()) else write


class AnyBodyTests(ClusterCase):
    """Random bodies, sent to a real node."""

    def setUp(self) -> None:
        self.start(1, k=1)
        client = self.client()
        client.put(self.names[0], "before", 1)
        self.tokens = [client.token, f"{client.token},{client.token}"]
        match = match_of(self.node(0), clock=self.cluster.clock)
        self.connection = RawClient(match)

    def ask(self, method: str, path: str, body: str, kind: str) -> Received:
        """Send a body; return the answer after checking that it is no 5xx."""
        self.connection.send(
            method.encode(), path.encode(), body.encode(), content_type=kind
        )
        for _ in range(100):
            received = self.connection.received()
            if received is not None:
                self.assertLess(received.status, 500, (method, path, body))
                return received
            self.cluster.advance(0.1)
        raise AssertionError(f"there is no answer to {body}")

    @given(st.lists(writes(), max_size=3), st.booleans())
    @example([{"key": "a", "value": 1, "expires": "1900000000.5\n"}], True)
    def test_writes(self, drawn: list[Any], ascii_only: bool) -> None:
        """A load stores the good lines before random ones."""
        lines = [
            json.dumps(write, ensure_ascii=ascii_only).encode(errors="replace").decode()
            for write in drawn
        ]
        body = f'{{"writes":[{",".join(lines)}]}}'
        self.ask("POST", "/v1/batch", body, "application/json")
        loaded = [json.dumps({"key": f"k{n}", "value": n}) for n in range(2)]
        body = "\n".join([*loaded, *lines])
        received = self.ask("POST", "/v1/bulk", body, "application/x-ndjson").json
        self.assertGreaterEqual(received["written"], 2)

    @given(st.data(), st.sampled_from(["GET", "PUT", "DELETE"]))
    def test_single_requests(self, data: st.DataObject, method: str) -> None:
        """Random fields cause no internal error in requests for a key or the view."""
        payload = edited(self.tokens)
        usual = {"causal_payload": payload, "val": ANYTHING, "ttl": NUMBERS}
        names = data.draw(st.lists(st.sampled_from([*usual, *FIELDS]), max_size=3))
        body = {name: data.draw(usual.get(name, ANYTHING)) for name in names}
        self.ask(method, "/kv-store/k", json.dumps(body), "application/json")
        view = {"ip_port": data.draw(edited([self.names[0]]) | ANYTHING), **body}
        path = "/kv-store/update_view?type=remove"
        self.ask("PUT", path, json.dumps(view), "application/json")
