"""Sends writes to a simulated cluster, and reads the answers."""

from __future__ import annotations

from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.messages.options import RequestOptions
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

PUT, DELETE, BATCH = Operation.PUT, Operation.DELETE, Operation.BATCH
NO_VALUE: tuple[str, ...] = ()


class ChangeCase(ClusterCase):
    """A cluster of four nodes, of which the last one is a proxy."""

    def setUp(self) -> None:
        self.start(4)
        self.cluster.advance(1)

    def send(
        self,
        at: int,
        operation: Operation,
        *writes: Write,
        token: str = "",
        **options: Any,
    ) -> Deferred[Answer]:
        """Send a request to a node, without waiting for the answer."""
        node = self.node(at)
        payload = node.payloads.decode(token)
        return Answers(node).change(
            operation, writes, payload, RequestOptions(**options)
        )

    def ask(self, at: int, operation: Operation, *writes: Write, **more: Any) -> Answer:
        """Send a request to a node, and return its answer."""
        return self.cluster.wait(self.send(at, operation, *writes, **more))

    def value(self, at: int, key: str, token: str = "") -> Any:
        """Read a key; None if it has no value."""
        client = self.client()
        client.token = token
        return client.get(self.names[at], key)

    def first_asked(self) -> int:
        """Return the replica that the proxy will ask next."""
        targets = self.node(3).requests.routing.forwarder.targets()
        return self.names.index(targets[1])


def header(answer: Answer, name: str) -> str | None:
    """Return a header of an answer."""
    return dict(answer.headers).get(name)


def fields(answer: Answer) -> dict[str, Any]:
    """Return the body of an answer, which is a complete line in a terminal."""
    assert answer.body.endswith(b"}\n"), answer
    return dict(msgspec.json.decode(answer.body))
