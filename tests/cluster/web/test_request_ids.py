"""An ``Idempotency-Key`` belongs to the access token that comes with it."""

from __future__ import annotations

import json

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.access_case import JSON, NOW_S, SECRET, bearer
from tests.support.web.fakes import RawClient, Received, gate_of, match_of, no_link
from twisted_kvs.core.auth.client_tokens import decode_header
from twisted_kvs.limits.admission import PortState
from twisted_kvs.web.port.client_gate import ClientGate
from twisted_kvs.web.port.http_port import HttpPort

SHOP, WRITER = bearer("read", "write"), bearer("write")
OTHER = bearer("read", "write", name="other")
PROXY = 3


class IdCase(ClusterCase):
    """Three replicas and a proxy; all requests have the same key."""

    def setUp(self) -> None:
        self.start(4)

    def ask(
        self, at: int, token: str | None, method: bytes, path: bytes, body: object
    ) -> Received:
        """Send a request; without a token, to a port that needs none."""
        clock, node = self.cluster.clock, self.node(at)
        gate = ClientGate(
            lambda header: decode_header(header, [SECRET]),
            wall_us=lambda: NOW_S * 10**6,
            decode_link=no_link,
        )
        site = HttpPort(
            match_of(node, clock=clock),
            state=PortState(node.settings, clock),
            gate=gate_of(),
            client_gate=gate if token else None,
            reactor=clock,
        )
        client = RawClient.of(site)
        headers = {"authorization": token or "-", "idempotency_key": "k" * 64}
        client.send(
            method, path, json.dumps(body).encode(), content_type=JSON, **headers
        )
        self.cluster.advance(5, until=lambda: client.received() is not None)
        received = client.received()
        assert received is not None
        self.cluster.advance(0.1)
        return received

    def command(self, at: int, token: str | None, *words: str) -> Received:
        """Run a command."""
        return self.ask(at, token, b"POST", b"/v1/commands", {"commands": [words]})

    def count(self, at: int, token: str | None) -> int:
        """Add one to a counter, and return the result."""
        [result] = self.command(at, token, "INCR", "n").json["results"]
        return int(result)


class TokenTests(IdCase):
    """Which requests count as retries."""

    def test_renewed_token(self) -> None:
        """A retry counts once at every node; another client's request counts, too."""
        self.assertEqual(self.count(PROXY, SHOP), 1)
        renewed = bearer("read", "write", "admin", expires_s=NOW_S + 9)
        self.assertEqual([self.count(at, renewed) for at in range(4)], [1] * 4)
        self.assertEqual([self.count(at, OTHER) for at in range(4)], [2] * 4)

    def test_no_result_without_read(self) -> None:
        """
        A token without ``read`` does not get a stored result by repeating the request
        of another token with the same name.
        """
        self.client().put(self.names[0], "secret", "hunter2")
        self.assertIn(b"hunter2", self.command(0, SHOP, "GETDEL", "secret").body)
        for at in range(4):
            self.assertNotIn(
                b"hunter2", self.command(at, WRITER, "GETDEL", "secret").body
            )

    def test_other_prefix(self) -> None:
        """Clients do not use up each other's keys, on any path that writes."""
        for name, method, path, body in (
            ("a", b"PUT", b"/kv-store/a", {"val": 1}),
            ("b", b"PUT", b"/v1/raw/b", 1),
            ("c", b"POST", b"/v1/batch", {"writes": [{"key": "c", "value": 1}]}),
            ("a", b"DELETE", b"/kv-store/a", {}),
        ):
            token = bearer("write", prefix=name, name=method.decode())
            first, again = (
                self.ask(at, token, method, path, body) for at in (0, PROXY)
            )
            self.assertIn(first.status, (200, 201), first)
            self.assertNotIn("kvs-repeated", first.headers)
            self.assertIn("kvs-repeated", again.headers)
