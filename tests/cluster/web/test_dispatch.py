"""The port lets Klein match and execute its requests."""

from __future__ import annotations

import gc
import sys
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from klein import Klein
from treq.testing import StubTreq
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.fakes import FakeOperations, RawClient, match_of
from twisted_kvs.web.app import app
from twisted_kvs.web.client_api import ClientApi
from twisted_kvs.web.port.answering import respond
from twisted_kvs.web.port.request import HttpRequest


class DispatchTests(SynchronousTestCase):
    """Requests to a node's port."""

    def test_klein_is_called(self) -> None:
        """Klein executes every endpoint, and its resource renders all but hot ones."""
        calls: list[str] = []

        def watch(owner: type, name: str) -> None:
            def watched(*args: object, **kwargs: object) -> object:
                calls.append(name)
                return real(*args, **kwargs)

            real = getattr(owner, name)
            self.patch(owner, name, watched)

        watch(Klein, "execute_endpoint")
        watch(type(app.resource()), "render")
        node = FakeOperations()
        node.values["a"] = b"1"
        client = RawClient(match_of(node))
        for path, expected in [
            (b"/kv-store/a", ["execute_endpoint"]),
            (b"/kv-store/get%5Fnode_details", ["render", "execute_endpoint"]),
            (b"/health/live", ["render", "execute_endpoint"]),
        ]:
            calls.clear()
            self.assertEqual(client.ask(b"GET", path).status, 200)
            self.assertEqual(calls, expected)

    def test_exact_matches(self) -> None:
        """What Werkzeug would correct or redirect is refused."""
        client = RawClient(match_of(FakeOperations()))
        for path in b"//ui", b"ui", b"/ui/", b"/kv-store", b"//kv-store/a", b"/\xff":
            self.assertIn(client.ask(b"GET", path).status, (400, 404), path)
        self.assertEqual(client.ask(b"get", b"/ui").status, 405)

    def test_body_is_freed(self) -> None:
        """No garbage keeps the body of a rendered request, nor of a failed one."""
        gc.disable()
        self.addCleanup(gc.enable)
        match, body = match_of(FakeOperations()), bytes(1000)
        before = sys.getrefcount(body)
        for query in b"", b"unknown=1":
            request = HttpRequest(b"GET", b"/ui", query, {}, body=body)
            request.route = match(request)
            respond(request)
            del request
            self.assertEqual(sys.getrefcount(body), before, query)

    def test_plain_site(self) -> None:
        """The resource of ``ClientApi`` has only the routes of clients."""
        node: Any = FakeOperations()
        api = ClientApi(node, node, Clock(), wall_us=lambda: 1)
        client: Any = StubTreq(api.app.resource())
        for path, status in [
            ("kv-store/get_node_details", 200),
            ("kvs/status", 404),
            ("kvs-peer/8", 404),
        ]:
            got = self.successResultOf(client.get(f"http://10.0.0.21:8080/{path}"))
            self.assertEqual(got.code, status)


class RenderedKeyTests(ClusterCase):
    """Keys in the path of a rendered route."""

    def test_any_name(self) -> None:
        """The resource finds the same endpoint as the port, whatever the key is."""
        self.start(1)
        client = RawClient(match_of(self.node(0)))
        parts = b"/", b".", b"a", b"%ff", b"%0A", b"%2F", b"update_view"

        @given(st.lists(st.sampled_from(parts), max_size=4).map(b"".join))
        def check(name: bytes) -> None:
            for database in 0, 1:
                path = b"/v1/versions/%b?db=%d" % (name, database)
                self.assertEqual(client.ask(b"GET", path).json["versions"], [])

        check()
