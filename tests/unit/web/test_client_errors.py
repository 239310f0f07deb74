"""The contract's table of errors, over HTTP and without a network."""

from __future__ import annotations

import json
from urllib.parse import quote

from tests.support.web.fakes import (
    ClientApiTestCase,
    FakeOperations,
    RawClient,
    match_of,
)
from twisted_kvs.core.errors import BadRequest, Removed, StorageFull
from twisted_kvs.core.settings import Settings

KIB = 1024
FORM = "application/x-www-form-urlencoded"
JSON = "application/json"


class ErrorTests(ClientApiTestCase):
    """The contract's table of errors; refused requests do not reach the node."""

    def test_unknown_paths(self) -> None:
        """Unknown paths are a 404 with every method."""
        for path in [
            "/",
            "*",
            "/kv-store",
            "/kv-stores/a",
            "//kv-store/a",
            "/%6bv-store/a",
        ]:
            for method in ["GET", "PUT", "POST", "DELETE", "HEAD"]:
                received = self.client.ask(method.encode(), path.encode())
                self.assertEqual(received.status, 404)
            refused = self.assert_refused(404, "GET", path)
            self.assertIn("/ui", refused.json["msg"])

    def test_browser(self) -> None:
        """A browser that asks for the root is led to the page, a program is not."""
        for kind, status in (("text/html,*/*;q=0.8", 302), ("*/*", 404)):
            for method in ("GET", "HEAD"):
                received = self.ask(method, "/", accept=kind)
                self.assertEqual(received.status, status)
        received = self.ask("GET", "/", accept="Text/HTML")
        self.assertEqual(received.headers["location"], "/ui")
        self.assertEqual(self.ask("PUT", "/", accept="text/html").status, 404)

    def test_key_not_found(self) -> None:
        """A key without a value is a 404 from the node."""
        received = self.ask("GET", "/kv-store/a")
        self.assertEqual(received.status, 404)
        self.assert_error(received)

    def test_nothing_to_delete(self) -> None:
        """A delete of a key without a value is a 404 from the node."""
        received = self.ask("DELETE", "/kv-store/a")
        self.assertEqual(received.status, 404)
        self.assert_error(received)

    def test_no_value(self) -> None:
        """A PUT needs val in its body; the query does not count."""
        self.assert_refused(400, "PUT", "/kv-store/a")
        self.assert_refused(400, "PUT", "/kv-store/a", "value=1")
        self.assert_refused(400, "PUT", "/kv-store/a?val=1", "causal_payload=")
        self.assert_refused(400, "PUT", "/kv-store/a", "{}", content_type=JSON)

    def test_json_that_is_sent_as_a_form(self) -> None:
        """``curl -d`` sends JSON as a form; the error names the right header."""
        for method in ("PUT", "DELETE", "GET"):
            for kind in ({}, {"content_type": FORM}):
                body = ' {"val": "a=b", "causal_payload": ""}'
                received = self.assert_refused(400, method, "/kv-store/a", body, **kind)
                self.assertIn("Content-Type: application/json", received.json["msg"])

    def test_fields_of_batches(self) -> None:
        """A request for one key refuses fields that only batches have."""
        for name in ("ttl", "expires", "if_match", "if_none_match", "deleted"):
            body = json.dumps({"val": 1, name: "60"})
            for method in ("PUT", "DELETE"):
                for path, sent, kind in (
                    ("/kv-store/a", body, JSON),
                    ("/kv-store/a", f"val=1&{name}=60", FORM),
                    (f"/kv-store/a?{name}=60", "val=1", FORM),
                ):
                    received = self.assert_refused(
                        400, method, path, sent, content_type=kind
                    )
                    self.assertIn(f"{name} is a field of batches", received.json["msg"])

    def test_bad_keys(self) -> None:
        """Empty keys, bad UTF-8, bad escapes and control characters are refused."""
        for path in ["", "%ff", "%c3%28", "%ED%A0%80", "a%00", "%0A", "%C2%85", "%"]:
            self.assert_refused(400, "GET", "/kv-store/" + path)
            self.assert_refused(400, "DELETE", "/kv-store/" + path)
            self.assert_refused(400, "PUT", "/kv-store/" + path, "val=1")

    def test_stray_bytes(self) -> None:
        """A path with a raw byte that no URL may have is refused."""
        received = self.client.ask(b"GET", b"/kv-store/a\xff")
        self.assertEqual(received.status, 400)
        self.assert_error(received)

    def test_long_keys(self) -> None:
        """A key has at most 200 characters."""
        longest = "/kv-store/" + quote("\u20ac" * 200)
        self.assertEqual(self.ask("PUT", longest, "val=1").status, 201)
        self.node.calls.clear()
        self.assert_refused(413, "PUT", longest + "a", "val=1")
        self.assert_refused(413, "GET", longest + "/")
        self.assert_refused(413, "DELETE", longest + "/")

    def test_large_values(self) -> None:
        """A value of 1 MiB of UTF-8 is accepted, one byte more is not."""
        limit = 1024 * KIB
        for start, end, type_ in [
            ("val=", "", FORM),
            ('{"val":"', '"}', JSON),
        ]:
            text = start + "\u20ac" * (limit // 3) + "a" * (limit % 3) + end
            received = self.ask("PUT", "/kv-store/a", text, content_type=type_)
            self.assertIn(received.status, (200, 201))
            self.node.calls.clear()
            larger = start + "a" * (limit + 1) + end
            self.assert_refused(413, "PUT", "/kv-store/a", larger, content_type=type_)

    def test_limit_of_values_is_an_option(self) -> None:
        """The node applies the operator's limit instead of the default."""
        self.node = FakeOperations(Settings(value_bytes_max=3))
        self.client = RawClient(match_of(self.node))
        self.assert_refused(413, "PUT", "/kv-store/a", "val=abcd")
        self.assert_refused(
            413, "PUT", "/kv-store/a", '{"val":1234}', content_type=JSON
        )
        self.assertEqual(self.ask("PUT", "/kv-store/a", "val=abc").status, 201)

    def test_large_payloads(self) -> None:
        """Payloads have a limit: 8 KiB in a header or the query, 64 KiB in a body."""
        path = "/kv-store/a"
        for size, status in [(8 * KIB, 400), (8 * KIB + 1, 413)]:
            token = "v" * size
            self.assert_refused(status, "GET", path, kvs_causal_payload=token)
            self.assert_refused(status, "GET", f"{path}?causal_payload={token}")
        for size, status in [(64 * KIB, 400), (64 * KIB + 1, 413)]:
            token = "v" * size
            self.assert_refused(status, "GET", path, f"causal_payload={token}")
            self.assert_refused(status, "DELETE", path, f"causal_payload={token}")
            body = json.dumps({"val": 1, "causal_payload": token})
            self.assert_refused(status, "PUT", path, body, content_type=JSON)

    def test_limits_of_payloads_are_settings(self) -> None:
        """The node applies the limits from its settings."""
        self.node = FakeOperations(
            Settings(payload_bytes_max=20, payload_header_bytes_max=10)
        )
        self.client = RawClient(match_of(self.node))
        for size, status in [(20, 400), (21, 413)]:
            body = f"causal_payload={'v' * size}"
            self.assert_refused(status, "GET", "/kv-store/a", body)
        for size, status in [(10, 400), (11, 413)]:
            token = "v" * size
            self.assert_refused(status, "GET", "/kv-store/a", kvs_causal_payload=token)

    def test_payloads_never_issued(self) -> None:
        """Invalid, truncated and modified payloads are refused in every place."""
        token = self.node.token()
        for bad in [
            "x",
            token[:-1],
            token + "A",
            token.upper(),
            token[1:],
            "v1..",
            " ",
        ]:
            escaped = quote(bad)
            self.assert_refused(
                400, "PUT", "/kv-store/a", f"val=1&causal_payload={escaped}"
            )
            for method in ["GET", "DELETE"]:
                path = f"/kv-store/a?causal_payload={escaped}"
                self.assert_refused(400, method, path)
            body = json.dumps({"val": 1, "causal_payload": bad})
            self.assert_refused(400, "PUT", "/kv-store/a", body, content_type=JSON)
            if bad.strip():
                self.assert_refused(400, "GET", "/kv-store/a", kvs_causal_payload=bad)
        self.assert_refused(400, "GET", "/kv-store/a", kvs_causal_payload=b"\xff\xe9")

    def test_payloads_of_another_kind(self) -> None:
        """A payload is a string, or null for none."""
        for bad in ["1", "[]", "{}", "true"]:
            body = f'{{"val": 1, "causal_payload": {bad}}}'
            self.assert_refused(400, "PUT", "/kv-store/a", body, content_type=JSON)
        self.assertEqual(self.sees('{"causal_payload": null}', content_type=JSON), 0)

    def test_too_many_payloads(self) -> None:
        """A request has at most 16 payloads, with one size limit for all together."""
        token = self.node.token()
        path = "/kv-store/a"
        for joined, status in [
            (",".join([token] * 17), 400),
            (f"{token},x", 400),
            (f"{token},{'v' * 8 * KIB}", 413),
        ]:
            self.assert_refused(status, "GET", path, kvs_causal_payload=joined)
            self.assert_refused(status, "DELETE", f"{path}?causal_payload={joined}")
        body = f"val=1&causal_payload={token},{'v' * 64 * KIB}"
        self.assert_refused(413, "PUT", path, body)

    def test_different_payloads(self) -> None:
        """Body, query and header must not have different payloads."""
        one, two = self.node.token(1), self.node.token(2)
        path = "/kv-store/a"
        for body, query, header in [
            (one, two, ""),
            (one, "", two),
            ("", one, two),
            (one, one, two),
        ]:
            for method in ["GET", "DELETE"]:
                self.assert_refused(
                    400,
                    method,
                    f"{path}?causal_payload={query}",
                    f"causal_payload={body}",
                    kvs_causal_payload=header,
                )
        self.assert_refused(
            400, "GET", path, f"causal_payload={one}&causal_payload={two}"
        )

    def test_bad_text(self) -> None:
        """Bad UTF-8, lone surrogates and deep nesting are refused."""
        deep = '{"val":' + "[" * 101 + "]" * 101 + "}"
        for body, type_ in [
            (b"val=\xff", FORM),
            (b"val=%ff", FORM),
            (b"val=%", FORM),
            (b"val=%ED%A0%80", FORM),
            (b'{"val":"\xff"}', JSON),
            (rb'{"val":"\ud800"}', JSON),
            (rb'{"val":[{"\udfff":1}]}', JSON),
            (deep, JSON),
            ('{"val":' + "[" * 100_000, JSON),
            ('{"val":NaN}', JSON),
            ('{"val":1} x', JSON),
            ('{"val":1,"val":2}', JSON),
            ("val=1&val=2", FORM),
            ("[]", JSON),
            ('"val"', JSON),
        ]:
            self.assert_refused(400, "PUT", "/kv-store/a", body, content_type=type_)
        self.assert_refused(400, "GET", "/kv-store/a?x=%ff")

    def test_reserved_names(self) -> None:
        """A request that uses a reserved name as a key is a 400."""
        for name, methods in [
            ("get_node_details", ["PUT", "DELETE"]),
            ("get_all_replicas", ["PUT", "DELETE"]),
            ("update_view", ["GET", "DELETE"]),
            ("update-view", ["GET", "DELETE"]),
            ("update%5Fview", ["GET", "DELETE"]),
        ]:
            for method in methods:
                self.assert_refused(
                    400, method, f"/kv-store/{name}?type=add", "val=1&ip_port=1.2.3.4:5"
                )

    def test_bad_view_changes(self) -> None:
        """A view change without a valid ``type`` and ``ip_port`` is refused."""
        address = "ip_port=10.0.0.22:8080"
        for query in ["", "?type=", "?type=Add", "?type=%", "?type=add&type=remove"]:
            self.assert_refused(400, "PUT", f"/kv-store/update_view{query}", address)
        for body in ["", "ip_port=", "ip_port=10.0.0.22", "ip_port=1.2.3.4:0", "x=1"]:
            received = self.assert_refused(
                400, "PUT", "/kv-store/update_view?type=add", body
            )
            self.assertIn("ip_port", received.json["msg"])
        for text in ['{"ip_port": 1}', '{"ip_port": null}', "[]"]:
            self.assert_refused(
                400, "PUT", "/kv-store/update_view?type=add", text, content_type=JSON
            )
        self.assert_refused(
            415, "PUT", "/kv-store/update_view?type=add", address, content_type="x/y"
        )

    def test_other_methods(self) -> None:
        """An unsupported method gets a 405 that lists the supported ones."""
        for path, allow in [
            ("a", "GET, HEAD, PUT, DELETE"),
            ("get_node_details", "GET, HEAD"),
            ("get_all_replicas", "GET, HEAD"),
            ("update_view", "PUT"),
            ("update-view", "PUT"),
        ]:
            for method in ["POST", "PATCH", "OPTIONS", "TRACE", "get", "X"]:
                received = self.assert_refused(
                    405, method, f"/kv-store/{path}", "val=1"
                )
                self.assertEqual(received.headers["allow"], allow)

    def test_bodies_not_understood(self) -> None:
        """A body of another type, charset or coding is refused, on a GET as well."""
        for type_ in [
            "text/plain",
            "multipart/form-data; boundary=x",
            f"{FORM};charset=x",
        ]:
            for method in ["GET", "PUT", "DELETE"]:
                self.assert_refused(
                    415, method, "/kv-store/a", "val=1", content_type=type_
                )
        self.assert_refused(415, "PUT", "/kv-store/a", "val=1", content_encoding="gzip")

    def test_type_of_an_empty_body(self) -> None:
        """An empty body may have any type."""
        self.assertEqual(self.sees(content_type="text/plain"), 0)
        self.assertEqual(self.sees("", content_type=JSON), 0)

    def test_errors_of_the_node(self) -> None:
        """The node's own errors keep their status."""
        for error, status in [
            (Removed("this node was removed from the view"), 410),
            (StorageFull("the disk is full"), 507),
            (BadRequest("no node answers there"), 400),
        ]:
            for raises in [False, True]:
                self.node.failure, self.node.raises = error, error if raises else None
                for method, path, body in [
                    ("GET", "a", ""),
                    ("PUT", "a", "val=1"),
                    ("DELETE", "a", ""),
                    ("PUT", "update_view?type=add", "ip_port=1.2.3.4:5"),
                ]:
                    received = self.ask(method, f"/kv-store/{path}", body)
                    self.assertEqual(received.status, status)
                    self.assert_error(received)
                    self.assertEqual(received.json["msg"], str(error))

    def test_bugs(self) -> None:
        """A bug is answered without its details, which are in the log."""
        self.node.failure = RuntimeError("secret")
        for _ in ("fails", "raises"):
            received = self.ask("GET", "/kv-store/a")
            self.assertEqual(received.status, 500)
            self.assert_error(received)
            self.assertNotIn(b"secret", received.body)
            self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
            self.node.raises = self.node.failure
