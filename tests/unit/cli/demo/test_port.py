"""The port of the demo: what it answers, and to whom."""

from __future__ import annotations

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.demo.port import make_site
from twisted_kvs.core.errors import BadRequest


class FakeDemo:
    """Records orders; the test decides when they are done."""

    def __init__(self) -> None:
        self.state = {"cut": [2], "running": [0, 1, 2]}
        self.orders: list[str] = []
        self.done: Deferred[str] = succeed("done")

    def order(self, text: str) -> Deferred[str]:
        self.orders.append(text)
        return self.done


class DemoPortTests(SynchronousTestCase):
    """Requests as a browser sends them."""

    def setUp(self) -> None:
        self.demo = FakeDemo()
        self.site = make_site(["127.0.0.1:1"], self.demo, reactor=Clock(), ca=None)

    def ask(self, line: str, body: str = "", host: str = "127.0.0.1:8085") -> str:
        """Send a request; return what has been answered so far."""
        self.transport = StringTransport()
        self.channel = self.site.buildProtocol(None)
        assert self.channel is not None
        self.channel.makeConnection(self.transport)
        head = f"{line} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n"
        self.channel.dataReceived(f"{head}\r\n{body}".encode())
        return str(self.transport.value(), "utf-8")

    def test_orders(self) -> None:
        """The page can read the state and give orders, and gets their errors."""
        self.assertIn('"running":[0,1,2]', self.ask("GET /order"))
        self.assertIn("200 OK", self.ask("PUT /order", "cut 0"))
        self.assertEqual(self.demo.orders, ["cut 0"])
        self.demo.done = fail(BadRequest("expected: heal"))
        answer = self.ask("PUT /order", "hael")
        self.assertIn("400 Bad Request", answer)
        self.assertIn("expected: heal", answer)

    def test_other_hosts(self) -> None:
        """Requests with another host name are refused, against DNS rebinding."""
        for line in ("GET /", "GET /order", "PUT /order", "GET /nodes/0/v1/keys"):
            answer = self.ask(line, host="site.example.com:8085")
            self.assertIn("403 Forbidden", answer)
            self.assertIn("http://127.0.0.1", answer)
        self.assertEqual(self.demo.orders, [])
        self.assertIn("200 OK", self.ask("GET /", host="localhost:8085"))

    def test_browser_leaves(self) -> None:
        """An order is carried out although the browser no longer waits for it."""
        waiting: Deferred[str] = Deferred()
        self.demo.done = waiting
        self.assertEqual(self.ask("PUT /order", "kill 1"), "")
        self.channel.connectionLost(Failure(ConnectionDone()))
        waiting.callback("done")
        self.successResultOf(waiting)
