"""``GET /kvs/activity``, of nodes of a simulated cluster behind a real port."""

from __future__ import annotations

import msgspec

from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.metrics import Kind
from twisted_kvs.web.operators.activity_api import (
    SAMPLE_S,
    SAMPLES_KEPT,
    DatabaseCount,
    RecentActivity,
)
from twisted_kvs.web.port.request import HttpRequest


class ActivityTests(MetricsCase):
    """The figures of the page."""

    def read(self) -> RecentActivity:
        """Ask the port."""
        return msgspec.json.decode(
            self.ask(b"GET", b"/kvs/activity").body, type=RecentActivity
        )

    def step(self) -> None:
        """Let the time between two samples pass."""
        self.cluster.advance(SAMPLE_S)
        self.activity.sample(self.port.state.requests)

    def put(self, key: str, **headers: str) -> None:
        """Write a key; a query may follow its name."""
        answer = self.ask(b"PUT", f"/v1/raw/{key}".encode(), b"1", **headers)
        self.assertEqual(answer.status, 201)

    def test_requests(self) -> None:
        """A sample has the rates since the one before, without those of the page."""
        self.open()
        self.step()
        self.put("a")
        for path in (b"/kv-store/a", b"/kv-store/b", b"/v1/keys", b"/kvs/status"):
            self.ask(b"GET", path)
        self.port.state.requests.answered(Kind.GET, 503, None)
        self.step()
        self.step()
        found = [(s.ago_s, s.reads, s.writes, s.failed) for s in self.read().samples]
        self.assertEqual(found, [(SAMPLE_S, 1.5, 0.5, 0.5), (0, 0, 0, 0)])

    def test_lag(self) -> None:
        """
        A sample has the lag of the slowest replica, and keeps it after the partition.
        """
        self.open()
        self.step()
        self.cluster.network.partition(self.names[:2], self.names[2:])
        self.put("a")
        self.step()
        self.cluster.network.heal()
        for _ in range(5):
            self.step()
        first, *_, last = self.read().samples
        self.assertEqual(round(first.lag_s or 0), SAMPLE_S)
        self.assertEqual(last.lag_s, 0)

    def test_alone(self) -> None:
        """A single node has no lag, and keeps a limited number of samples."""
        self.open(1)
        for _ in range(SAMPLES_KEPT + 5):
            self.step()
        self.assertEqual([s.lag_s for s in self.read().samples], [None] * SAMPLES_KEPT)

    def test_keys(self) -> None:
        """A proxy, too, counts the keys of each database that have a value."""
        self.open(4, at=3)
        self.step()
        self.put("a", kvs_ttl="100")
        for key in ("b", "deleted", "a?db=3"):
            self.put(key)
        self.ask(b"DELETE", b"/kv-store/deleted")
        self.step()
        self.assertEqual(
            self.read().databases,
            [
                DatabaseCount(db=0, keys=2, expiring=1),
                DatabaseCount(db=3, keys=1, expiring=0),
            ],
        )

    def test_tokens(self) -> None:
        """Only a token that may read all keys is told their number."""
        self.open(1)
        self.put("a")
        for rights, prefix, is_told in (
            ({"admin"}, "", False),
            ({"admin", "read"}, "a", False),
            ({"admin", "read"}, "", True),
        ):
            token = AccessToken("page", frozenset(rights), prefix, 0)
            request = HttpRequest(b"GET", b"/kvs/activity", b"", {}, token=token)
            answering = self.activity.answer(request, [])
            self.cluster.advance(1)
            body = self.successResultOf(answering).body
            found = msgspec.json.decode(body, type=RecentActivity)
            self.assertEqual(found.databases is not None, is_told)
