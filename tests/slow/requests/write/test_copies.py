"""The network delivers a forwarded request again, after its answer (R22)."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred

from tests.support.resp.order_case import OrderCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.peer import PeerRequest
from twisted_kvs.core.messages.requests import ANY_VALUE, Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

PROXY = 3


class CopyTests(OrderCase):
    """A request that has written nothing does not write later."""

    def setUp(self) -> None:
        super().setUp()
        forwarder = self.node(PROXY).requests.routing.forwarder
        self.send = forwarder.send
        self.forwards: list[tuple[Name, Forward]] = []

        def send(name: Name, message: PeerRequest, limit_s: float) -> Any:
            if isinstance(message, Forward) and not message.operation.reads:
                self.forwards.append((name, message))
            return self.send(name, message, limit_s)

        self.patch(forwarder, "send", send)

    def deliver_again(self) -> None:
        """Send a copy of the proxy's last request to write."""
        self.cluster.wait(ensureDeferred(self.send(*self.forwards[-1], 1)))

    def put_if(self, expects: tuple[str, ...], name: str = "") -> Deferred[Answer]:
        """Send a write with a condition to the proxy."""
        writes = (Write("k", b'"copy"', expects=expects),)
        return Answers(self.node(PROXY)).change(
            Operation.PUT, writes, EMPTY_PAYLOAD, RequestOptions(id=name)
        )

    def test_commands(self) -> None:
        """``SET XX`` is not answered with nil, and then executed."""
        for command, reply in (("SET k copy XX", None), ("DEL k", 0)):
            self.assertEqual(self.lines[PROXY].ask(*command.split()), reply)
            self.lines[self.first].ask("SET", "k", "later")
            self.deliver_again()
            self.assertEqual(self.lines[self.first].ask("GETDEL", "k"), b"later")

    def test_a_failed_condition(self) -> None:
        """The copy is not judged again."""
        self.assertEqual(self.cluster.wait(self.put_if(ANY_VALUE)).status, 412)
        self.lines[self.first].ask("SET", "k", "later")
        self.deliver_again()
        self.assertEqual(self.everywhere("GET", "k"), [b"later"] * 4)

    def test_a_client_tries_again(self) -> None:
        """With the id of a client, it may be a new try after the 412."""
        self.assertEqual(self.cluster.wait(self.put_if(ANY_VALUE, "7")).status, 412)
        self.lines[self.first].ask("SET", "k", "later")
        self.assertEqual(self.cluster.wait(self.put_if(ANY_VALUE, "7")).status, 200)

    def test_judged_by_a_write_that_was_rolled_back(self) -> None:
        """That verdict was never sent, and is forgotten."""
        [disk] = self.simulation.testbed.disks(self.names[self.first])
        usual, disk.delay_s = disk.delay_s, (0.1, 0.1)
        self.simulation.injector.full(self.first, True)
        self.lines[self.first].send("SET", "k", "lost")
        self.cluster.advance(0.01)
        self.cluster.wait(self.put_if(()))
        disk.delay_s = usual
        self.simulation.injector.full(self.first, False)
        self.cluster.advance(10)
        unwritten = self.node(self.first).requests.routing.retries._unwritten
        self.assertIsNone(unwritten.get(self.forwards[0][1].options.id))
