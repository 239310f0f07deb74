"""``POST /v1/batch`` over HTTP and without a network: what is accepted, and errors."""

from __future__ import annotations

import json
from typing import Any

from tests.support.web.fakes import (
    ClientApiTestCase,
    FakeOperations,
    RawClient,
    match_of,
)
from twisted_kvs.core.errors import ConditionFailed, Overloaded
from twisted_kvs.core.messages.options import NO_OPTIONS, RequestOptions
from twisted_kvs.core.messages.requests import ANY_VALUE, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import Binary, pack

JSON = "application/json"
PATH = "/v1/batch"
GOOD = {"key": "a", "value": 1}
MIB = 2**20


class BatchCase(ClientApiTestCase):
    """Sends batches to a node."""

    def send(self, *writes: Any, path: str = PATH, **headers: Any) -> Any:
        """Send a batch, whose writes may be JSON text; return the answer."""
        texts = [w if isinstance(w, str) else json.dumps(w) for w in writes]
        return self.post(f'{{"writes":[{",".join(texts)}]}}', path=path, **headers)

    def post(self, body: str | bytes, *, path: str = PATH, **headers: Any) -> Any:
        """Send any body as JSON."""
        return self.ask("POST", path, body, **{"content_type": JSON, **headers})

    def assert_detailed(
        self,
        received: Any,
        status: int = 400,
        code: str = "bad_request",
        at: int | None = None,
    ) -> str:
        """Check an error of a path under /v1/, and return its message."""
        self.assertEqual(received.status, status, received.body)
        fields = dict(received.json)
        message = str(fields.pop("msg"))
        expected: dict[str, Any] = {"result": "error", "code": code}
        if at is not None:
            expected["at"] = at
            self.assertTrue(message.startswith(f"writes[{at}]: "), message)
        self.assertEqual(fields, expected, message)
        self.assertEqual(self.node.calls, [])
        return message

    def assert_bad(self, write: Any, *words: str, **error: Any) -> None:
        """Check that one bad write refuses the batch, and that the error names it."""
        received = self.send(GOOD, {"key": "b", "value": 1}, write)
        message = self.assert_detailed(received, at=2, **error)
        for word in words:
            self.assertIn(word, message)


class AcceptedTests(BatchCase):
    """Valid batches."""

    def test_all_kinds_of_writes(self) -> None:
        """A batch puts values, deletes keys and checks conditions, in its order."""
        received = self.send(
            '{"key":"a","value":{"n": [1.0, null]}}',
            {"key": "b", "value": None},
            {"key": "c/d", "deleted": True},
            {"key": "e", "value": "", "deleted": False, "if_match": "9c1f0b7e"},
            {"key": "f", "value": 1, "if_none_match": "*"},
            {"key": "g", "deleted": True, "if_match": "*"},
            {"key": "h", "if_match": "9c1f0b7e"},
            {"key": "i", "if_none_match": "*"},
        )
        self.assertEqual(received.status, 200)
        self.assertEqual(received.json, {"result": "success"})
        writes = (
            Write("a", b'{"n": [1.0, null]}'),
            Write("b", b"null"),
            Write("c/d", None),
            Write("e", b'""', ("9c1f0b7e",)),
            Write("f", b"1", ()),
            Write("g", None, ANY_VALUE),
            Write("h", None, ("9c1f0b7e",), checks_only=True),
            Write("i", None, (), checks_only=True),
        )
        self.assertEqual(self.node.calls, [("batch", writes, EMPTY_PAYLOAD)])
        self.assertEqual(self.node.options, NO_OPTIONS)

    def test_binary_values(self) -> None:
        """Bytes are sent as base64, with their media type."""
        received = self.send(
            {"key": "a", "base64": "/wA="},
            {"key": "b", "base64": "", "content_type": "image/png"},
        )
        self.assertEqual(received.status, 200)
        unnamed = pack(Binary("application/octet-stream", b"\xff\0"))
        writes = (Write("a", unnamed), Write("b", pack(Binary("image/png", b""))))
        self.assertEqual(self.node.written, writes)

    def test_expiry(self) -> None:
        """A value can expire after some seconds, or at some time."""
        us = 1_795_371_216_000_000
        for name, value, wanted in [
            ("ttl", 60, Write("a", b"1", ttl_s=60)),
            ("expires", "1795371216.5", Write("a", b"1", expires=us + 500_000)),
            ("expires", "1795371216", Write("a", b"1", expires=us)),
        ]:
            self.assertEqual(self.send({**GOOD, name: value}).status, 200)
            self.assertEqual(self.node.written, (wanted,))

    def test_payload(self) -> None:
        """The payload comes in the body, the header or the query, as for a key."""
        token = self.node.token(7)
        payload = self.node.payloads.decode(token)
        body = json.dumps({"causal_payload": token, "writes": [GOOD]})
        self.post(body)
        self.send(GOOD, kvs_causal_payload=token)
        self.send(GOOD, path=f"{PATH}?causal_payload={token}")
        writes = (Write("a", b"1"),)
        self.assertEqual(self.node.calls, [("batch", writes, payload)] * 3)
        self.node.calls.clear()
        for path in [PATH, f"{PATH}?causal_payload=", f"{PATH}?"]:
            self.post('{"causal_payload":null,"writes":[{"key":"a","value":1}]}')
            self.assertEqual(self.send(GOOD, path=path).status, 200)
        self.assertEqual(self.node.calls, [("batch", writes, EMPTY_PAYLOAD)] * 6)

    def test_headers(self) -> None:
        """A batch can wait for several replicas, and have an id."""
        self.send(GOOD, kvs_acks="3", idempotency_key="order-7")
        self.assertEqual(self.node.options, RequestOptions(copies=3, id="order-7"))

    def test_500_writes(self) -> None:
        """A batch has up to 500 writes."""
        writes = [{"key": f"k{number}", "value": number} for number in range(500)]
        self.assertEqual(self.send(*writes).status, 200)
        self.assertEqual(len(self.node.written), 500)

    def test_many_large_values(self) -> None:
        """A batch may have 16 MiB, although a single write may not."""
        writes = [{"key": f"k{number}", "value": "v" * MIB} for number in range(15)]
        self.assertEqual(self.send(*writes).status, 200)

    def test_nested_values(self) -> None:
        """A value may be nested as deeply as that of a single write."""
        for levels, status in [(100, 200), (101, 400)]:
            value = "[" * levels + "]" * levels
            received = self.send(f'{{"key":"a","value":{value}}}')
            self.assertEqual(received.status, status)


class RefusedTests(BatchCase):
    """Bad batches: each error has a code, and nothing is written."""

    def test_number_of_writes(self) -> None:
        """A batch has one write at least and 500 at most."""
        self.assertIn("500", self.assert_detailed(self.send()))
        writes = [{"key": f"k{number}", "value": number} for number in range(501)]
        self.assertIn("501", self.assert_detailed(self.send(*writes)))

    def test_no_list_of_objects(self) -> None:
        """The body must be an object with a list of objects."""
        for body in ["{}", '{"writes":null}', '{"writes":{}}', '{"writes":"a"}']:
            self.assertIn("writes must be", self.assert_detailed(self.post(body)))
        for body in ["", "[]", "1", "{", '{"writes":[],"writes":[]}']:
            self.assert_detailed(self.post(body))
        for item in ["1", "null", '"a"', "[]"]:
            self.assert_bad(item)

    def test_unknown_fields_of_the_body(self) -> None:
        """An unknown field is an error that names the field."""
        received = self.post('{"writes":[{"key":"a","value":1}],"payload":""}')
        self.assertIn("'payload'", self.assert_detailed(received))

    def test_a_key_twice(self) -> None:
        """No two writes may have the same key, also if one of them is escaped."""
        self.assert_bad(r'{"key":"\u0061","deleted":true}', "twice")

    def test_keys(self) -> None:
        """A key follows the same rules as in a path."""
        for key in ["", "\x00", "a\n", "\x85"]:
            self.assert_bad({"key": key, "value": 1})
        for text in ['{"value":1}', '{"key":1,"value":1}', '{"key":null,"value":1}']:
            self.assert_bad(text, "key")
        self.assert_bad({"key": "c" * 201, "value": 1}, status=413, code="too_large")
        self.assertEqual(self.send({"key": "\u20ac" * 200, "value": 1}).status, 200)

    def test_reserved_names(self) -> None:
        """Names that are reserved in a path are reserved in a batch."""
        for name in ["get_node_details", "update_view"]:
            self.assert_bad({"key": name, "value": 1}, name, "reserved")

    def test_unknown_fields_of_a_write(self) -> None:
        """Unknown fields are refused, also those that only answers have."""
        for name in ["timestamp", "node_id", "siblings", "type", "val", "IF_MATCH"]:
            self.assert_bad({"key": "c", "value": 1, name: 1}, name)

    def test_etag_in_a_write(self) -> None:
        """The error for the field ``etag`` names ``if_match``."""
        self.assert_bad({"key": "c", "value": 1, "etag": "9c1f0b7e"}, "if_match")

    def test_what_to_do_with_a_key(self) -> None:
        """A write must have a value, delete its key or check a condition."""
        self.assert_bad({"key": "c", "value": 1, "deleted": True}, "exclude")
        self.assert_bad({"key": "c", "value": None, "deleted": True}, "exclude")
        self.assert_bad({"key": "c"}, "neither")
        self.assert_bad({"key": "c", "deleted": False}, "neither")
        self.assert_bad({"key": "c", "deleted": 1}, "deleted")
        self.assert_bad('{"key":"c","value":1,"value":2}')

    def test_bad_binary_values(self) -> None:
        """A binary value is valid base64 with a media type, and the only value."""
        binary = {"key": "c", "base64": "/wA="}
        self.assert_bad({"key": "c", "base64": "/w"}, "base64")
        self.assert_bad({**binary, "value": 1}, "exclude each other")
        self.assert_bad({**binary, "deleted": True}, "exclude each other")
        self.assert_bad({**binary, "content_type": "a\n"}, "Content-Type")
        self.assert_bad({"key": "c", "value": 1, "content_type": "a/b"}, "base64")

    def test_conditions(self) -> None:
        """A condition is one ETag without quotes, or a star; it is never ignored."""
        bad_tags = ["", '"9c1f0b7e"', 'W/"9"', "a b", "\u20ac", "a\n", None, 1, ["a"]]
        for tag in bad_tags:
            self.assert_bad({"key": "c", "value": 1, "if_match": tag}, "if_match")
        for tag in ["9c1f0b7e", "", '"*"', None, True]:
            write = {"key": "c", "value": 1, "if_none_match": tag}
            self.assert_bad(write, "if_none_match")
        both = {"key": "c", "value": 1, "if_match": "a", "if_none_match": "*"}
        self.assert_bad(both, "if_none_match")

    def test_bad_times(self) -> None:
        """Only values expire, after whole seconds or at one time in the future."""
        for ttl in (0, 1.5, "60", 10**9 + 1, None):
            self.assert_bad({**GOOD, "key": "c", "ttl": ttl})
        for expires in (1795371216, "tomorrow", "1.1234567", "-1", "1.5\n", "", None):
            self.assert_bad({**GOOD, "key": "c", "expires": expires})
        for past in ("1600000000", "0", "0.0"):
            self.assert_bad({**GOOD, "key": "c", "expires": past}, "past")
        both = {"ttl": 1, "expires": "1795371216"}
        self.assert_bad({"key": "c", "value": 1, **both}, "exclude each other")
        self.assert_bad({"key": "c", "deleted": True, "ttl": 1}, "with a value")

    def test_large_values(self) -> None:
        """Each value has the same limit as in a single write."""
        self.node = FakeOperations(Settings(value_bytes_max=3))
        self.client = RawClient(match_of(self.node))
        self.assertEqual(self.send({"key": "a", "value": "abc"}).status, 200)
        self.node.calls.clear()
        for value in ["abcd", 1234]:
            write = {"key": "c", "value": value}
            self.assert_bad(write, "value", status=413, code="too_large")

    def test_large_bodies(self) -> None:
        """A body over 22 MiB is refused, even if the operator's limit is higher."""
        self.node = FakeOperations(Settings(value_bytes_max=16 * MIB))
        self.client = RawClient(match_of(self.node))
        received = self.post(b" " * (22 * MIB + 1))
        self.assert_detailed(received, 413, "too_large")

    def test_conditions_in_headers(self) -> None:
        """The error for a condition in a header names the fields of single writes."""
        for headers in [
            {"if_match": '"9c1f0b7e"'},
            {"if_match": "*"},
            {"if_none_match": "*"},
        ]:
            message = self.assert_detailed(self.send(GOOD, **headers))
            self.assertIn("if_none_match", message)

    def test_headers(self) -> None:
        """A bad number of replicas or id is refused."""
        for headers in [{"kvs_acks": "0"}, {"idempotency_key": "a b"}]:
            self.assert_detailed(self.send(GOOD, **headers))

    def test_types_of_bodies(self) -> None:
        """Only JSON is accepted, and only if the request says that it is JSON."""
        body = json.dumps({"writes": [GOOD]})
        for type_ in ["", "text/plain", "application/x-www-form-urlencoded"]:
            headers = {"content_type": type_} if type_ else {}
            received = self.ask("POST", PATH, body, **headers)
            message = self.assert_detailed(received, 415, "unsupported_body")
            self.assertIn(JSON, message)
        for headers in [
            {"content_type": f"{JSON}; charset=latin-1"},
            {"content_encoding": "gzip"},
        ]:
            received = self.post(body, **headers)
            self.assert_detailed(received, 415, "unsupported_body")
        self.assert_detailed(self.ask("POST", PATH), 415, "unsupported_body")

    def test_query(self) -> None:
        """Unknown and repeated query parameters are refused."""
        token = self.node.token()
        for query in [
            "x=1",
            "causal_payload=&x",
            "causal_payload=&causal_payload=",
            f"causal_payload={token}&causal_payload={token}",
            f"causal_payload={token}&causal_payload=",
            "causal_payload=%",
        ]:
            self.assert_detailed(self.send(GOOD, path=f"{PATH}?{query}"))

    def test_payloads_never_issued(self) -> None:
        """A payload that this cluster did not issue has the code ``bad_payload``."""
        received = self.send(GOOD, kvs_causal_payload="v1.x")
        self.assert_detailed(received, code="bad_payload")
        received = self.post('{"causal_payload":1,"writes":[{"key":"a","value":1}]}')
        self.assert_detailed(received)

    def test_other_methods_and_paths(self) -> None:
        """Only POST is supported, and other paths under /v1/ do not exist."""
        for method in ["GET", "PUT", "DELETE", "PATCH"]:
            received = self.ask(method, PATH)
            self.assert_detailed(received, 405, "method_not_allowed")
            self.assertEqual(received.headers["allow"], "POST")
        for path in ["/v1/", "/v1/batch/", "/v1/batches", "/v1/kv-store/a"]:
            self.assert_detailed(self.post("{}", path=path), 404, "not_found")

    def test_errors_of_the_node(self) -> None:
        """The node's errors have a code, and the index of the write if there is one."""
        self.node.failure = ConditionFailed("writes[3]: it has another value", at=3)
        received = self.send(GOOD)
        self.node.calls.clear()
        self.assert_detailed(received, 412, "condition_failed", at=3)
        self.node.failure = Overloaded("too many requests")
        received = self.send(GOOD)
        self.node.calls.clear()
        self.assert_detailed(received, 503, "overloaded")
        self.assertEqual(received.headers["retry-after"], "1")

    def test_bugs(self) -> None:
        """A bug has the code ``internal_error``; its details are only in the log."""
        self.node.failure = RuntimeError("secret")
        received = self.send(GOOD)
        self.node.calls.clear()
        self.assertNotIn(
            "secret", self.assert_detailed(received, 500, "internal_error")
        )
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
