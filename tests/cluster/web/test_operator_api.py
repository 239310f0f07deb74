"""``GET /kvs/status``, and the other routes for operators."""

from __future__ import annotations

from prometheus_client import PlatformCollector
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import FakeOperations, RawClient, match_of
from twisted_kvs.core.release import RELEASE
from twisted_kvs.web.api import Answer
from twisted_kvs.web.operators.metrics_api import MetricsApi
from twisted_kvs.web.port.request import HttpRequest


class OperatorRouteTests(SynchronousTestCase):
    """Routes for status, health and metrics."""

    def setUp(self) -> None:
        self.asked = 0
        self.operations = FakeOperations()
        self.client = RawClient(
            match_of(
                self.operations,
                status=self.status,
                metrics=MetricsApi(PlatformCollector(registry=None)).answer,
            )
        )

    def status(self, request: HttpRequest) -> Answer:
        """Count the calls, and answer."""
        self.asked += 1
        return Answer(200, b'{"name":"a:1"}')

    def test_status(self) -> None:
        """Each request gets a new status; a query is ignored."""
        for path in (b"/kvs/status", b"/kvs/status?pretty"):
            answer = self.client.ask(b"GET", path)
            self.assertEqual(answer.json, {"name": "a:1"})
            self.assertEqual(answer.headers["content-type"], "application/json")
        self.assertEqual(self.asked, 2)

    def test_other_methods(self) -> None:
        """The status supports only GET and HEAD."""
        for method in (b"PUT", b"POST", b"DELETE", b"PATCH"):
            answer = self.client.ask(method, b"/kvs/status")
            self.assertEqual(answer.status, 405)
            self.assertEqual(answer.headers["allow"], "GET, HEAD")
            self.assertEqual(answer.json["result"], "error")
        self.assertEqual(self.asked, 0)

    def test_health(self) -> None:
        """Both paths of the health API are answered."""
        for path, name in ((b"/health/live", "live"), (b"/health/ready", "ready")):
            self.assertIs(self.client.ask(b"GET", path).json[name], True)

    def test_metrics(self) -> None:
        """Metrics have the text format of Prometheus."""
        answer = self.client.ask(b"GET", b"/metrics")
        self.assertTrue(answer.headers["content-type"].startswith("text/plain;"))
        self.assertIn(b"# TYPE python_info gauge\n", answer.body)

    def test_other_paths(self) -> None:
        """Unknown paths are a 404 in JSON, also if they are similar to known ones."""
        for path in (
            *(b"/", b"/kvs", b"/kvs/", b"/kvs/status/", b"/kvs/status/x"),
            *(b"/KVS/status", b"/kvs%2Fstatus", b"//kvs/status", b"/favicon.ico"),
            *(b"/health", b"/health/", b"/health/live/", b"/live"),
        ):
            answer = self.client.ask(b"GET", path)
            self.assertEqual(answer.status, 404, path)
            self.assertEqual(set(answer.json), {"result", "msg"})
        self.assertEqual(self.operations.calls, [])


class StatusFieldTests(ClusterCase):
    """The status of a real node."""

    def test_releases(self) -> None:
        """A node shows its own release, and that of each peer that it has heard."""
        self.start(3)
        for name in self.names:
            self.cluster.kill(name)
        self.cluster.start(self.names[:2], view=self.names)
        self.cluster.advance(2)
        status = self.node(0).reports.status()
        shown = [status.peers[name].release for name in self.names[1:3]]
        self.assertEqual([status.release, *shown], [RELEASE, RELEASE, None])

    def test_blocked_compaction(self) -> None:
        """The blocking member is listed."""
        self.start(3)
        self.client().put(self.names[0], "k", "v")
        self.simulation.injector.kill(2, True)
        self.client().delete(self.names[0], "k")
        self.cluster.advance(15)
        compaction = self.node(0).reports.status().compaction
        self.assertGreater(compaction.blocked_s[self.names[2]], 10)
