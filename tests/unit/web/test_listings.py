"""Requests for lists of keys, for versions and for raw values."""

from __future__ import annotations

from tests.support.web.fakes import ACTOR, ClientApiTestCase, Received
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import KEYS_MAX, Operation, Selection
from twisted_kvs.core.values import Binary, pack

DOT = f"{ACTOR}:17".replace("#", "%23")


class V1Case(ClientApiTestCase):
    """Errors under /v1/ have a code."""

    def assert_error(self, received: Received) -> None:
        self.assertEqual(list(received.json), ["result", "msg", "code"])


class KeysTests(V1Case):
    """``GET /v1/keys``."""

    def selected(self, query: str) -> Selection:
        """List keys; return the selection that the node got."""
        self.assertEqual(self.ask("GET", f"/v1/keys{query}").status, 200)
        [(operation, key, _)] = self.node.calls
        self.assertEqual((operation, key), (Operation.KEYS, ""))
        self.node.calls.clear()
        return self.node.options.read.selection

    def test_parameters_reach_the_node(self) -> None:
        """Each parameter has a default and is decoded like a form field."""
        self.assertEqual(self.selected(""), Selection())
        self.assertEqual(self.selected("?after=&values=true"), Selection())
        self.assertEqual(
            self.selected(
                "?prefix=a+b%2F&after=a+b%2Fc&limit=7&delimiter=/&values=false"
            ),
            Selection(
                prefix="a b/", after="a b/c", limit=7, delimiter="/", values=False
            ),
        )
        self.assertEqual(self.selected("?delimiters=/:").delimiter, "/:")
        self.assertEqual(self.selected("?key=b&key=a").keys, ("b", "a"))
        many = "&".join(f"key={i}" for i in range(KEYS_MAX))
        token = self.node.token()
        keys = self.selected(f"?{many}&values=false&causal_payload={token}").keys
        self.assertEqual(len(keys), KEYS_MAX)

    def test_bad_parameters_are_refused(self) -> None:
        """The error is a 400 or a 413 and names the parameter."""
        for query, named in {
            "delimiter=ab": "delimiter",
            "delimiter=": "delimiter",
            "delimiters=": "delimiters",
            "delimiters=123456789": "delimiters",
            "delimiters=:&delimiter=/": "exclude",
            "delimiters=:&key=a": "exclude",
            "delimiters=:%FF&db=1": "ASCII",
            "limit=0": "limit",
            "limit=1001": "limit",
            "limit=-1": "limit",
            "limit=%C2%B2": "limit",
            "limit=": "limit",
            "values=1": "values",
            "values=": "values",
            "after=a%00": "after",
            "prefix=%0A": "prefix",
            "key=": "key",
            "key=a%7F": "key",
            "key=update_view": "update_view",
            "key=a&prefix=b": "prefix",
            "key=a&limit=5": "limit",
            "&".join(f"key={i}" for i in range(KEYS_MAX + 1)): "key",
            "prefix=a&prefix=a": "twice",
            "prefix=a&prefix=b": "twice",
            "reverse=true": "reverse",
            "prefix=%FF": "UTF-8",
            "prefix=%zz": "%",
            "causal_payload=v1.x.y": "causal_payload",
        }.items():
            received = self.assert_refused(400, "GET", f"/v1/keys?{query}")
            self.assertIn(named, received.json["msg"], query)
        for name in ("prefix", "after", "key"):
            received = self.assert_refused(413, "GET", f"/v1/keys?{name}={'x' * 201}")
            self.assertIn(name, received.json["msg"])

    def test_condition_is_refused(self) -> None:
        """A list has no ETag, so a condition for it is an error."""
        self.assert_refused(400, "GET", "/v1/keys", if_none_match='"a"')
        self.assert_refused(400, "GET", "/v1/versions/a", if_none_match='"a"')

    def test_no_parameter_is_needed(self) -> None:
        """Without a query, the first page of all keys is listed."""
        for path in ("/v1/keys", "/v1/keys?"):
            self.assertEqual(self.ask("GET", path).status, 200)
            self.assertEqual(self.node.options.read.selection, Selection())

    def test_other_methods_are_refused(self) -> None:
        """A POST gets a 405 that names GET and HEAD."""
        received = self.assert_refused(405, "POST", "/v1/keys", "")
        self.assertEqual(received.headers["allow"], "GET, HEAD")


class VersionsTests(V1Case):
    """``GET /v1/versions/KEY``."""

    def test_dot_reaches_the_node(self) -> None:
        """A client may ask about an earlier write by its dot."""
        self.ask("GET", f"/v1/versions/a%2Fb?dot={DOT}")
        [(operation, key, _)] = self.node.calls
        self.assertEqual((operation, key), (Operation.VERSIONS, "a/b"))
        self.assertEqual(self.node.options.read.dot, (ACTOR, 17))

    def test_bad_dots_are_refused(self) -> None:
        """The error for an invalid dot names the header ``KVS-Dot``."""
        for dot in ("", "17", ACTOR.split("#")[0], f"{DOT}x", f"{DOT}{'0' * 20}"):
            received = self.assert_refused(400, "GET", f"/v1/versions/a?dot={dot}")
            self.assertIn("KVS-Dot", received.json["msg"])
        self.assert_refused(400, "GET", "/v1/versions/a?value=1")
        self.assert_refused(400, "GET", "/v1/versions/get_node_details")

    def test_first_write_of_a_node_is_number_one(self) -> None:
        """A dot with the number 0 is refused, because no write has it."""
        path = f"/v1/versions/a?dot={DOT.removesuffix('17')}"
        self.assert_refused(400, "GET", f"{path}0")
        self.assertEqual(self.ask("GET", f"{path}1").status, 200)


class RawTests(V1Case):
    """``/v1/raw/KEY``."""

    def test_any_bytes_are_kept_with_their_type(self) -> None:
        """The body is stored unchanged, even if it does not fit its type."""
        for kind, content in {
            "image/jpeg": b"\xff\0\xd8",
            "application/json": b"{",
            "application/x-www-form-urlencoded": b"val=%",
            "text/plain; charset=latin-1": b"\xe4",
        }.items():
            received = self.ask("PUT", "/v1/raw/a", content, content_type=kind)
            self.assertIn(received.status, {200, 201})
            self.assertEqual(self.node.values["a"], pack(Binary(kind, content)))
        self.ask("PUT", "/v1/raw/b", b"")
        empty = pack(Binary("application/octet-stream", b""))
        self.assertEqual(self.node.values["b"], empty)

    def test_payload_comes_in_header_or_query(self) -> None:
        """A raw PUT accepts a causal payload in both places."""
        token = self.node.token(5)
        self.ask("PUT", f"/v1/raw/a?causal_payload={token}", b"x")
        self.ask("PUT", "/v1/raw/a", b"x", kvs_causal_payload=token)
        self.assertEqual(
            [sum(call[-1].vector.values()) for call in self.node.calls], [5, 5]
        )

    def test_bad_requests_are_refused(self) -> None:
        """A raw write with a bad key, size, type, coding or query is refused."""
        path = "/v1/raw/a"
        self.assert_refused(415, "PUT", path, b"x", content_encoding="gzip")
        self.assert_refused(400, "PUT", path, b"x", content_type="x" * 101)
        self.assert_refused(400, "PUT", path, b"x", content_type="text/\xe4")
        self.assert_refused(413, "PUT", path, bytes(2**24 + 1))
        self.assert_refused(400, "PUT", f"{path}?val=x", b"x")
        self.assert_refused(400, "PUT", "/v1/raw/update_view", b"x")
        self.assert_refused(400, "PUT", "/v1/raw/", b"x")
        self.assert_refused(405, "DELETE", path)

    def test_read_asks_for_the_bare_value(self) -> None:
        """A GET may have the same conditions as on ``/kv-store``."""
        self.ask("GET", "/v1/raw/a", if_none_match='"x"', kvs_max_staleness="1.5")
        options = self.node.options
        self.assertEqual(
            (options.read.bare, options.read.unless, options.max_staleness_s),
            (True, ("x",), 1.5),
        )

    def test_write_asks_for_errors_with_a_code(self) -> None:
        """The node gets the option ``bare``, with which errors have a code."""
        self.ask("PUT", "/v1/raw/a", b"x", kvs_acks="2")
        self.assertEqual(
            self.node.options, RequestOptions(copies=2, read=ReadOptions(bare=True))
        )


class StalenessTests(ClientApiTestCase):
    """``KVS-Max-Staleness``."""

    def test_bad_limits_are_refused(self) -> None:
        """A limit is a decimal number of seconds."""
        for limit in ("", "-1", "1e3", "inf", "nan", "1,5", "1.", ".5", "1, 2"):
            self.assert_refused(400, "GET", "/kv-store/a", kvs_max_staleness=limit)
        self.ask("GET", "/kv-store/a", kvs_max_staleness="0")
        self.assertEqual(self.node.options.max_staleness_s, 0)

    def test_computed_limits(self) -> None:
        """A limit may be any float as programs print it, such as ``1e-05``."""
        for limit in (0.1 + 0.2, 1e-05, 0.00012345678901234567, 5e-324, 7):
            self.ask("GET", "/kv-store/a", kvs_max_staleness=str(limit))
            self.assertEqual(self.node.options.max_staleness_s, limit)
