"""
What is special to ``TwistedClient`` with a program's own agent.

The modules with the promises of all clients run these with an agent, too.
"""

from __future__ import annotations

from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.client import ProxyAgent

from tests.support.client.memory import AgentInMemory, World
from twisted_kvs.client import BadRequest, NoNodeReached, TwistedClient, Unanswered

PROXY_HOST, PORT = "10.0.0.7", 3128
BODY = b'{"result": "success", "value": 1, "node_id": 2, "timestamp": "17.000001"}'


def head(length: int) -> bytes:
    """Return the head of an answer whose body has this length."""
    return b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % length


class _Answering(Protocol):
    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self._proxy.asked = data
        self.transport.write(self._proxy.answer)
        self.transport.loseConnection()


class Proxy(Factory):
    """Gives each request the same answer, and closes the connection."""

    asked = answer = b""

    def buildProtocol(self, addr: object) -> _Answering:
        return _Answering(self)


class AgentTests(SynchronousTestCase):
    """A proxy stands between the client and a node whose name only the proxy knows."""

    def setUp(self) -> None:
        self.world, self.proxy = World(), Proxy()
        self.kind = AgentInMemory(self.world)
        self.agent = ProxyAgent(
            TCP4ClientEndpoint(self.world, PROXY_HOST, PORT), self.world
        )
        self.kvs = TwistedClient(
            "kvs.internal:8080", reactor=self.world, agent=self.agent, token="secret"
        )

    def test_a_read_through_the_proxy(self) -> None:
        self.proxy.answer = head(len(BODY)) + BODY
        self.world.listen(PROXY_HOST, PORT, self.proxy)
        self.assertEqual(self.kind.wait(self.kvs.get("k")), 1)
        self.assertRegex(self.proxy.asked, rb"^GET http://kvs\.internal:8080/\S*k")
        self.assertIn(b"\r\nAuthorization: Bearer secret\r\n", self.proxy.asked)

    def test_an_answer_that_breaks_off_is_not_taken_for_whole(self) -> None:
        self.proxy.answer = head(len(BODY) + 1) + BODY
        self.world.listen(PROXY_HOST, PORT, self.proxy)
        with self.assertRaisesRegex(NoNodeReached, "closed before the end"):
            self.kind.wait(self.kvs.get("k"))

    def test_a_write_that_has_reached_no_proxy_is_not_in_doubt(self) -> None:
        with self.assertRaisesRegex(NoNodeReached, "refused") as raised:
            self.kind.wait(self.kvs.put("k", 1))
        self.assertNotIsInstance(raised.exception, Unanswered)

    def test_a_mirror_names_why_it_has_no_connection(self) -> None:
        with self.assertRaisesRegex(NoNodeReached, "refused"):
            self.kind.wait(self.kvs.mirror())

    def test_a_ca_is_refused_since_the_agent_checks_certificates(self) -> None:
        with self.assertRaisesRegex(BadRequest, "give the CA to the agent"):
            TwistedClient("a:1", reactor=self.world, agent=self.agent, ca="ca.crt")
