"""The routes below ``/health``, also while the node is overloaded."""

from __future__ import annotations

import json

from tests.support.web.fakes import FakeOperations, match_of
from tests.support.web.port.site_case import Answer, ServerCase
from twisted_kvs.core.settings import Settings
from twisted_kvs.web.operators.health_api import HealthApi
from twisted_kvs.web.port.request import HttpRequest, Route

GET = b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n"
KEY = GET % b"/kv-store/k"
LIVE, READY, PRIMARY = b"/health/live", b"/health/ready", b"/health/primary"


class HealthCase(ServerCase):
    """A port with health routes, and with requests that a test can leave unanswered."""

    settings = Settings(requests_in_flight_max=2)

    obstacle: str | None = None
    is_primary = True
    side_rank = 0

    def match(self, request: HttpRequest) -> Route:
        """Return the route of a request."""
        if request.path.startswith(b"/kv-store/"):
            return super().match(request)
        health = HealthApi(
            lambda: self.obstacle, lambda: self.is_primary, lambda: self.side_rank
        )
        names = "live", "ready", "main", "primary"
        routes = {name: getattr(health, name) for name in names}
        match = match_of(FakeOperations(), **routes)
        return match(request)


class AnswerTests(HealthCase):
    """Answers about the health of a node."""

    def test_alive(self) -> None:
        """A process that answers is alive, ready or not."""
        for self.obstacle in (None, "it stops"):
            answer = self.ask(GET % LIVE)
            self.assertEqual(answer.status, 200)
            self.assertEqual(answer.headers["content-type"], "application/json")
            self.assertEqual(
                json.loads(answer.body), {"result": "success", "live": True}
            )

    def test_ready(self) -> None:
        """A node is ready if nothing prevents it from serving."""
        answer = self.ask(GET % READY)
        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.headers["content-type"], "application/json")
        self.assertEqual(json.loads(answer.body), {"result": "success", "ready": True})

    def test_not_ready(self) -> None:
        """A node that is not ready says why, and when to try again."""
        client, transport = self.connect()
        for self.obstacle, status in (("it stops", 503), (None, 200)):
            client.heard = b""
            transport.write(GET % READY)
            self.net.flush()
            self.assertEqual(Answer(client.heard).status, status)
        self.obstacle = "it stops"
        answer = self.ask(GET % READY)
        self.assertTrue(answer.is_error)
        self.assertIn("it stops", json.loads(answer.body)["msg"])
        self.assertEqual(answer.headers["retry-after"], "1")

    def test_a_fallback_side_is_only_ready(self) -> None:
        paths = READY, b"/health/main", PRIMARY
        for self.side_rank, statuses in (0, [200, 200, 200]), (2, [200, 421, 503]):
            answers = [self.ask(GET % path) for path in paths]
            self.assertEqual([answer.status for answer in answers], statuses)
        self.assertEqual(answers[1].headers["kvs-side"], "2")

    def test_primary(self) -> None:
        """Only a primary that is ready says so."""
        answer = self.ask(GET % PRIMARY)
        self.assertEqual(json.loads(answer.body)["primary"], True)
        for self.obstacle, self.is_primary, why in (
            ("it stops", True, "it stops"),
            (None, False, "not the primary"),
        ):
            answer = self.ask(GET % PRIMARY)
            self.assertEqual(answer.status, 503)
            self.assertIn(why, json.loads(answer.body)["msg"])

    def test_head(self) -> None:
        """Monitors that send HEAD get the status of GET."""
        for self.obstacle, status in ((None, 200), ("it stops", 503)):
            answer = self.ask(b"HEAD %b HTTP/1.1\r\nHost: x\r\n\r\n" % READY)
            self.assertEqual((answer.status, answer.body), (status, b""))

    def test_other_methods(self) -> None:
        """Health routes support only GET and HEAD."""
        for path in (LIVE, READY):
            for method in (b"PUT", b"POST", b"DELETE"):
                line = b"%b %b HTTP/1.1\r\nContent-Length: 0\r\n\r\n" % (method, path)
                answer = self.ask(line)
                self.assertEqual(answer.status, 405)
                self.assertEqual(answer.headers["allow"], "GET, HEAD")


class OverloadTests(HealthCase):
    """A node with as many requests in flight as it allows."""

    def setUp(self) -> None:
        """Send the requests, and leave them unanswered."""
        super().setUp()
        self.resource.keep = True
        for _ in range(2):
            self.send(KEY)
        self.assertEqual(self.ask(KEY).status, 503)

    def test_health_is_answered(self) -> None:
        """Health checks are answered, and do not count as requests in flight."""
        for path in (LIVE, READY, PRIMARY, LIVE + b"?verbose"):
            self.assertEqual(self.ask(GET % path).status, 200)
        self.assertEqual(self.site.state.clients.requests.used, 2)

    def test_other_requests_are_refused(self) -> None:
        """A similar path, or a health check with a body, gets 503 like all others."""
        for path in (b"/health", b"/health/live/", b"/health/", b"/health%2Flive"):
            self.assertEqual(self.ask(GET % path).status, 503, path)
        for head in (b"Content-Length: 3", b"Transfer-Encoding: chunked"):
            line = b"GET %b HTTP/1.1\r\n%b\r\n\r\n" % (LIVE, head)
            self.assertEqual(self.ask(line).status, 503, head)


class DrainTests(HealthCase):
    """A node that is about to stop."""

    def test_answers_end_their_connections(self) -> None:
        """While the node drains, each connection is closed after its next answer."""
        kept, transport = self.connect()
        transport.write(KEY)
        self.net.flush()
        self.assertNotIn("connection", Answer(kept.heard).headers)
        self.site.state.drain()
        kept.heard = b""
        transport.write(KEY)
        self.net.flush()
        answer = Answer(kept.heard)
        self.assertEqual((answer.status, answer.headers["connection"]), (200, "close"))
        self.assertTrue(kept.lost)
        self.assertEqual(self.ask(KEY).status, 200)
