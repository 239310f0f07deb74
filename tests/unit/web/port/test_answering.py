"""Requests whose client leaves before the node executes them."""

from __future__ import annotations

from dataclasses import dataclass

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.web.fakes import FakeOperations, match_of
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.answering import respond
from twisted_kvs.web.port.request import HttpRequest


@dataclass
class Client:
    """The connection of a client that may have left."""

    left: bool

    def asker(self) -> str:
        return "10.0.0.9"

    def is_secure(self) -> bool:
        return False

    def asker_left(self) -> bool:
        return self.left

    def offer_frames(self, request: object, answer: object) -> None:
        raise AssertionError("a client is no node")


class LateRequestTests(SynchronousTestCase):
    """Requests whose clients have given up."""

    def ask(self, method: bytes, *, left: bool) -> Answer:
        """Let a node answer a request."""
        self.node = FakeOperations()
        self.node.values["a"] = b"1"
        request = HttpRequest(method, b"/kv-store/a", b"", {}, body=b"val=2")
        request.route = match_of(self.node)(request)
        request.connection = Client(left)
        answer = respond(request)
        if isinstance(answer, Deferred):
            answer = self.successResultOf(answer)
        assert isinstance(answer, Answer)
        return answer

    def test_writes(self) -> None:
        """A write is refused, because its client may have sent it to another node."""
        for method in (b"PUT", b"DELETE"):
            self.assertEqual(self.ask(method, left=True).status, 503)
            self.assertEqual(self.node.calls, [])
            self.assertEqual(self.ask(method, left=False).status, 200)

    def test_reads(self) -> None:
        """A read is answered, because it changes nothing."""
        self.assertEqual(self.ask(b"GET", left=True).status, 200)
