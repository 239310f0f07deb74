"""``GET /v1/openapi.json`` is valid and describes the real routes and answers."""

from __future__ import annotations

import json
from typing import Any

import msgspec
from openapi_spec_validator import OpenAPIV31SpecValidator
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import FakeOperations, RawClient, Received, match_of
from twisted_kvs.web.messages import bodies
from twisted_kvs.web.openapi import BY_ROUTE

PATH = b"/v1/openapi.json"


class DocumentTests(SynchronousTestCase):
    """The OpenAPI document."""

    def setUp(self) -> None:
        self.client = RawClient(match_of(FakeOperations()))

    def test_it_is_valid(self) -> None:
        """The document fits the schema of OpenAPI 3.1."""
        document = self.client.ask(b"GET", PATH).json
        self.assertEqual(document["openapi"], "3.1.0")
        OpenAPIV31SpecValidator(document).validate()

    def test_each_route_is_described(self) -> None:
        """The document describes all routes, and no others."""
        paths = self.client.ask(b"GET", PATH).json["paths"]
        described = {
            f"{method.upper()} {path}" for path in paths for method in paths[path]
        }
        self.assertEqual(described, set(BY_ROUTE))

    def test_no_path_takes_the_place_of_a_key(self) -> None:
        """No further names are reserved, because clients may use them as keys."""
        paths = self.client.ask(b"GET", PATH).json["paths"]
        below = {path for path in paths if path.startswith("/kv-store/")}
        names = {"get_node_details", "get_all_replicas", "update_view", "update-view"}
        self.assertEqual(below, {f"/kv-store/{name}" for name in {*names, "{key}"}})

    def test_it_has_no_parameters(self) -> None:
        """An unknown parameter is an error, as on all paths under ``/v1/``."""
        self.assertEqual(self.client.ask(b"GET", PATH + b"?pretty").status, 400)


class AnswerTests(ClusterCase):
    """The answers of a real node."""

    def setUp(self) -> None:
        self.start(2, k=1)
        self.client_of_node = RawClient(match_of(self.node(0)))

    def ask(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> Received:
        """Send a request and return its answer."""
        self.client_of_node.send(method.encode(), path.encode(), body, **headers)
        self.cluster.advance(1)
        received = self.client_of_node.received()
        assert received is not None, "there is no answer"
        return received

    def check(self, received: Received, kind: Any) -> None:
        """Check that an answer has all fields of its type, and no others."""
        decoded = msgspec.json.decode(received.body, type=kind)
        self.assertEqual(json.loads(msgspec.json.encode(decoded)), received.json)

    def check_all(self, *requests: tuple[str, str, str, bytes | None, int]) -> None:
        """Send requests (method, prefix, rest of the path, body, expected status)."""
        for method, path, rest, body, status in requests:
            kind = "application/json" if body and body[:1] == b"{" else ""
            headers = {"content_type": kind} if kind else {}
            received = self.ask(method, path + rest, body, **headers)
            self.assertEqual(received.status, status, (method, path, received.body))
            key = "{key}" if path.endswith("/") else ""
            answers = BY_ROUTE[f"{method} {path}{key}"].answers
            self.check(received, answers[status])

    def test_answers_about_keys(self) -> None:
        """Answers about keys have all described fields, and no others."""
        batch = {
            "writes": [
                {"key": "b", "value": 1},
                {"key": "c", "deleted": True},
                {"key": "a", "if_match": "*"},
            ]
        }
        nothing = {"writes": [{"key": "c", "deleted": True}]}
        self.check_all(
            ("PUT", "/kv-store/", "a", b"val=1", 201),
            ("PUT", "/kv-store/", "a", b'{"val": [null]}', 200),
            ("GET", "/kv-store/", "a", None, 200),
            ("POST", "/v1/batch", "", json.dumps(batch).encode(), 200),
            ("POST", "/v1/batch", "", json.dumps(nothing).encode(), 200),
            ("PUT", "/v1/raw/", "d", b"\xff", 201),
            ("GET", "/v1/keys", "?delimiter=/", None, 200),
            ("GET", "/v1/versions/", "d", None, 200),
            ("DELETE", "/kv-store/", "a", None, 200),
        )

    def test_answers_about_the_cluster(self) -> None:
        """Answers about the cluster have all described fields, and no others."""
        view = "/kv-store/update_view"
        other = f"ip_port={self.names[1]}".encode()
        self.check_all(
            ("GET", "/kv-store/get_node_details", "", None, 200),
            ("GET", "/kv-store/get_all_replicas", "", None, 200),
            ("PUT", view, "?type=add", other, 200),
            ("PUT", view, "?type=remove", other, 200),
        )

    def test_errors(self) -> None:
        """Errors have a code under ``/v1/``, but not under ``/kv-store/``."""
        for path, kind in (
            ("/kv-store/a", bodies.Error),
            ("/v1/raw/a", bodies.DetailedError),
        ):
            for method, headers, status in (
                ("GET", {}, 404),
                ("PUT", {"if_match": "*"}, 412),
            ):
                received = self.ask(method, path, b"val=1", **headers)
                self.assertEqual(received.status, status)
                self.check(received, kind)
