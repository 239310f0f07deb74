"""A client's session, whose answers and clock the test sets."""

from __future__ import annotations

import json
from collections.abc import Generator
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client.connections.http1 import Response
from twisted_kvs.client.connections.nodes import Nodes, parse_nodes
from twisted_kvs.client.protocol.session import (
    Action,
    Outcome,
    Pause,
    Send,
    Session,
)
from twisted_kvs.core.errors import KVSError

Call = Generator[Action, Outcome, Any]


def response(status: int, fields: object, *headers: str) -> Response:
    """Return an HTTP response."""
    body = fields if isinstance(fields, bytes) else json.dumps(fields).encode()
    lines = [f"HTTP/1.1 {status} -", f"Content-Length: {len(body)}", *headers, "", ""]
    made = Response()
    assert made.feed("\r\n".join(lines).encode() + body)
    return made


class SessionCase(SynchronousTestCase):
    """A session with three nodes, and a clock that the test sets."""

    def setUp(self) -> None:
        self.now = 0.0
        self.session = self.make()

    def make(self, payload: str = "", token: str | None = None) -> Session:
        """Make a session."""
        nodes = Nodes(parse_nodes("10.0.0.1:80,10.0.0.2:80,10.0.0.3:80", tls=False))
        return Session(
            nodes, token=token, payload=payload, timeout_s=3.0, now=lambda: self.now
        )

    def begin(self, call: Call) -> tuple[Call, str]:
        """Begin a call; return it with the text of its request."""
        return call, self.sent(next(call))

    def sent(self, action: Action) -> str:
        """Return the text of a request."""
        assert isinstance(action, Send), action
        return action.request.decode()

    def end(self, call: Call, outcome: Outcome) -> Any:
        """Give a call its last outcome; return its result."""
        with self.assertRaises(StopIteration) as raised:
            call.send(outcome)
        return raised.exception.value

    def fail_until_the_end(self, call: Call, outcome: Outcome) -> KVSError:
        """Give a call the same outcome until it raises an error; return the error."""
        try:
            action = next(call)
            while True:
                pause_s = action.seconds if isinstance(action, Pause) else None
                self.now += pause_s or 0.01
                action = call.send(outcome if pause_s is None else None)
        except KVSError as error:
            return error
