"""What clients may do with an access token, over HTTP and without a network."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from twisted.logger import capturedLogs

from tests.support.web.access_case import JSON, NOW_S, AccessCase, bearer
from tests.support.web.fakes import TAG, Received
from twisted_kvs.metrics import Kind
from twisted_kvs.web.api import Answer
from twisted_kvs.web.port.request import HttpRequest, Right, Route


class TokenTests(AccessCase):
    """Requests with and without a valid token."""

    def test_public(self) -> None:
        """Only health probes and metrics need no token; even a 404 requires one."""
        for path in ("/health/live", "/health/ready", "/metrics"):
            self.assertEqual(self.status("GET", path, None), 200)
        for method, path in (
            ("GET", "/kv-store/cart/7"),
            ("PUT", "/kv-store/cart/7"),
            ("DELETE", "/kv-store/cart/7"),
            ("POST", "/v1/batch"),
            ("GET", "/v1/keys"),
            ("GET", "/v1/versions/cart/7"),
            ("GET", "/v1/raw/cart/7"),
            ("PUT", "/v1/raw/cart/7"),
            ("GET", "/kv-store/get_node_details"),
            ("GET", "/kv-store/get_all_replicas"),
            ("PUT", "/kv-store/update_view?type=add"),
            ("PUT", "/kv-store/update-view?type=add"),
            ("GET", "/kvs/status"),
            ("GET", "/kvs/activity"),
            ("GET", "/kvs/conflicts"),
            ("GET", "/nothing"),
            ("POST", "/kv-store/cart/7"),
            ("GET", "/kv-store/%"),
        ):
            self.assertEqual(self.status(method, path, None), 401, path)
        self.assertEqual(self.node.calls, [])

    def test_no_valid_token(self) -> None:
        """Without a valid token, the answer is a 401 that says what is wrong."""
        for header, reason in (
            (None, "Authorization: Bearer TOKEN"),
            ("Basic YTpi", "Authorization: Bearer TOKEN"),
            ("Bearer", "invalid"),
            ("Bearer x.y.z", "invalid"),
            ([bearer("read"), bearer("read")], "invalid"),
            (bearer("read", expires_s=NOW_S), "token of shop has expired"),
        ):
            headers: Any = {} if header is None else {"authorization": header}
            received = self.client.ask(b"GET", b"/kv-store/cart/7", **headers)
            self.assertEqual(received.status, 401)
            self.assertEqual(received.headers["www-authenticate"], "Bearer")
            self.assertIn(reason, received.json["msg"])
        received = self.ask("POST", "/v1/batch", None)
        self.assertEqual(received.json["code"], "unauthorized")

    def test_scheme_in_any_case(self) -> None:
        """The scheme ``Bearer`` may be written in any case, as HTTP requires."""
        token = bearer("read").replace("Bearer", "bearer ")
        self.assertEqual(self.status("GET", "/kv-store/cart/7", token), 200)

    def test_refused_before_the_body(self) -> None:
        """A write without the needed right is refused before its body has arrived."""
        for token, status in (
            ("Bearer x", 401),
            (bearer("read"), 403),
            (bearer("write", prefix="x/"), 403),
        ):
            for expect in ("", "100-continue"):
                self.client.send(
                    b"PUT",
                    b"/kv-store/cart/7",
                    authorization=token,
                    content_length="1000",
                    expect=expect,
                )
                received = self.client.received()
                assert received is not None
                self.assertEqual(received.status, status)
                self.assertEqual(received.headers["connection"], "close")

    def test_rights(self) -> None:
        """Each right allows its own requests; any valid token may list the replicas."""
        ip_port = "ip_port=10.0.0.22:8080"
        asked = (
            ("read", "GET", "/kv-store/cart/7", ""),
            ("write", "PUT", "/kv-store/cart/7", "val=1"),
            ("write", "PUT", "/kv-store/cart/7", "val=1"),
            ("admin", "PUT", "/kv-store/update_view?type=add", ip_port),
            ("admin", "GET", "/kvs/status", ""),
            ("admin", "GET", "/kvs/activity", ""),
        )
        for right in ("read", "write", "admin"):
            for needed, method, path, body in asked:
                got = self.status(method, path, bearer(right, prefix="cart/"), body)
                self.assertEqual(got, 200 if needed == right else 403, (right, path))
            for path in ("get_node_details", "get_all_replicas"):
                got = self.status("GET", f"/kv-store/{path}", bearer(right))
                self.assertEqual(got, 200)

    def test_prefix(self) -> None:
        """The prefix of a token is compared with the decoded key."""
        token = bearer("read", prefix="cart/")
        for path, status in (
            ("cart/7", 200),
            ("%63art%2F7", 200),
            ("cart/nothing", 404),
            ("cart", 403),
            ("/cart/7", 403),
            ("x/../cart/7", 403),
        ):
            self.assertEqual(self.status("GET", f"/kv-store/{path}", token), status)
            self.assertEqual(self.status("GET", f"/v1/raw/{path}", token), status)
            versions = self.status("GET", f"/v1/versions/{path}", token)
            self.assertEqual(versions == 403, status == 403)

    def test_conflicts(self) -> None:
        """The list of conflicts is only for keys that the token may read."""
        for right, query, status in (
            ("read", "prefix=cart/", 200),
            ("read", "key=cart/7&db=3", 200),
            ("read", "", 403),
            ("read", "db=3", 403),
            ("read", "prefix=cart", 403),
            ("read", "prefix=cart/&key=other", 403),
            ("admin", "prefix=cart/", 403),
        ):
            token = bearer(right, prefix="cart/")
            got = self.status("GET", f"/kvs/conflicts?{query}", token)
            self.assertEqual(got, status, query)

    def test_log(self) -> None:
        """The request log has the name of the token, but not the token itself."""
        self.site.logs_requests = True
        with capturedLogs() as events:
            self.ask("GET", "/kv-store/cart/7", bearer("read"))
            self.ask("PUT", "/kv-store/cart/7", bearer("read"))
            self.ask("GET", "/kv-store/cart/7", None)
        requests = [event for event in events if "ms" in event]
        self.assertEqual(
            [(event["token"], event["status"]) for event in requests],
            [("shop", 200), ("shop", 403), (None, 401)],
        )
        self.assertNotIn(bearer("read")[7:30], repr(events))


class WriteTests(AccessCase):
    """Writes whose keys or conditions are known only once they are parsed."""

    def batch(self, token: str, *writes: Mapping[str, object]) -> Received:
        """Send a batch."""
        body = json.dumps({"writes": writes})
        return self.ask("POST", "/v1/batch", token, body, content_type=JSON)

    def test_batch(self) -> None:
        """A batch with one key outside the prefix is refused; ``at`` is its index."""
        token = bearer("write", prefix="cart/")
        inside, outside = {"key": "cart/1", "value": 1}, {"key": "x", "deleted": True}
        self.assertEqual(self.batch(token, inside).status, 200)
        self.node.calls.clear()
        received = self.batch(token, inside, outside)
        self.assertEqual((received.status, received.json["at"]), (403, 1))
        self.assertEqual(received.json["code"], "forbidden")
        self.assertEqual(self.batch(token, outside).status, 403)
        self.assertEqual(self.batch(bearer("read"), inside).status, 403)
        self.assertEqual(self.node.calls, [])

    def test_commands(self) -> None:
        """Each command needs its right and its keys, and so does each condition."""
        incr, get = ["INCR", "cart/n"], ["GET", "cart/n"]
        both = bearer("read", "write", prefix="cart/")
        for token, body in (
            (bearer("read"), {"commands": [get, incr]}),
            (bearer("write"), {"commands": [get]}),
            (both, {"commands": [incr, ["SMOVE", "cart/s", "other", "a"]]}),
            (both, {"commands": [incr], "if_match": {"other": "*"}}),
        ):
            text = json.dumps(body)
            received = self.ask("POST", "/v1/commands", token, text, content_type=JSON)
            self.assertEqual(received.status, 403)
        self.assertEqual(self.ask("POST", "/v1/commands", None, "{}").status, 401)

    def test_conditions(self) -> None:
        """A condition needs the right to read, because its result reveals the value."""
        put = ("PUT", "/kv-store/cart/7")
        condition = {"if_match": f'"{TAG}"'}
        check = {"key": "cart/7", "if_match": TAG}
        write_only, both = bearer("write"), bearer("write", "read")
        self.assertEqual(self.status(*put, write_only, "val=1", **condition), 403)
        self.assertEqual(self.batch(write_only, check).status, 403)
        self.assertEqual(self.node.calls, [])
        self.assertEqual(self.status(*put, both, "val=1", **condition), 200)
        self.assertEqual(self.batch(both, check).status, 200)


class ListingTests(AccessCase):
    """Routes whose path has no key."""

    def test_listing(self) -> None:
        """All keys and the prefix of a listing must be inside the token's prefix."""
        token = bearer("read", prefix="cart /")
        for query, status in (
            ("prefix=cart+/", 200),
            ("prefix=cart%20%2F7&limit=3", 200),
            ("key=cart+/1&key=cart+/2", 200),
            ("%6bey=cart+/1", 200),
            ("", 403),
            ("limit=3", 403),
            ("prefix=cart", 403),
            ("prefix=", 403),
            ("key=cart+/1&key=x", 403),
            ("prefix=cart+/&%70refix=x", 403),
            ("prefix=%", 400),
            ("prefix=%ff", 400),
        ):
            got = self.status("GET", f"/v1/keys?{query}", token)
            self.assertEqual(got, status, query)
        self.assertEqual(self.status("GET", "/v1/keys", bearer("read")), 200)

    def test_route_without_declared_keys(self) -> None:
        """A token with a prefix is refused on routes that do not declare their keys."""

        def match(request: HttpRequest) -> Route:
            return Route(lambda _: Answer(200, b"{}"), Kind.GET, Right.READ)

        self.client = self.connect(match)
        for prefix, status in (("", 200), ("cart/", 403)):
            token = bearer("read", prefix=prefix)
            self.assertEqual(self.status("GET", "/v1/new", token), status)
