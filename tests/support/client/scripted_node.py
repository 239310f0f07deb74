"""A node whose answers the test sets."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.request import HttpRequest, Right, Route

WRITE = {"status": 201, "etag": "9c1f", "dot": "10.0.0.1:80#00ff:7"}
WRITTEN = {
    "result": "success",
    "node_id": 2,
    "timestamp": "17.000001",
    "writes": [WRITE],
}


class Asked(NamedTuple):
    """A request, as the node got it."""

    method: str
    uri: str
    fields: dict[str, Any]
    """The fields of the body."""
    headers: dict[str, str]

    @property
    def payload(self) -> str:
        """The causal payload, wherever it was."""
        sent = self.headers.get("kvs-causal-payload", "")
        return str(self.fields.get("causal_payload", sent))


class ScriptedNode:
    """Gives its prepared answers in order, and keeps the requests."""

    def __init__(self) -> None:
        self.asked: list[Asked] = []
        self._answers: list[Answer] = []

    def then(self, status: int, fields: Any, **headers: str) -> ScriptedNode:
        """Add an answer; ``bytes`` are sent unchanged."""
        named = [(name.replace("_", "-"), text) for name, text in headers.items()]
        body = fields if isinstance(fields, bytes) else json.dumps(fields).encode()
        self._answers.append(Answer(status, body, tuple(named)))
        return self

    def match(self, request: HttpRequest) -> Route:
        """Return the only route."""
        return Route(self._answer, Kind.GET, Right.KNOWN)

    def _answer(self, request: HttpRequest) -> Answer:
        headers = {
            name.decode(): value.decode() for name, value in request.headers.items()
        }
        fields = json.loads(request.body) if request.body else {}
        method, uri = request.method.decode(), request.uri.decode()
        self.asked.append(Asked(method, uri, fields, headers))
        return self._answers.pop(0)
