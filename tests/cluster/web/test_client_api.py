"""The API for clients, over HTTP and without a network."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from hypothesis import given
from hypothesis import strategies as st
from treq.testing import StubTreq
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from tests.support.simulation.cluster_case import ClusterCase
from tests.support.web.drawn_texts import json_texts, keys, texts
from tests.support.web.fakes import ClientApiTestCase, RawClient, match_of
from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.errors import StorageFull
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.operators.view_changes import ViewResult
from twisted_kvs.web.api import Answer
from twisted_kvs.web.client_api import ClientApi

FORM = "application/x-www-form-urlencoded"
JSON = "application/json"
PUNCTUATION = [b"{", b"}", b"[", b"]", b'"', b":", b"=", b"&", b"\\"]
FRAGMENTS = [
    b"val",
    b'"val":',
    b"\\ud800",
    b"causal_payload",
    b"%4",
    b"%41",
    b"ip_port",
]


class SuccessTests(ClientApiTestCase):
    """Valid requests: what the node is called with, and what the client receives."""

    def test_put(self) -> None:
        """A PUT passes key, value and payload to the node, and returns its answer."""
        token = self.node.token(7)
        received = self.ask("PUT", "/kv-store/a", f"val=b+c&causal_payload={token}")
        self.assertEqual(received.status, 201)
        self.assertEqual(received.json, {"result": "success", "node_id": 0})
        self.assertEqual(received.headers["kvs-dot"], "d")
        self.assertEqual(received.headers["content-type"], JSON)
        payload = self.node.payloads.decode(token)
        self.assertEqual(self.node.calls, [("put", "a", b'"b c"', payload)])

    def test_get(self) -> None:
        """A GET returns the body and the headers of the node's answer."""
        self.node.values["a"] = b'"v"'
        received = self.ask("GET", "/kv-store/a")
        self.assertEqual(received.status, 200)
        self.assertEqual(received.body, b'{"result":"success","value":"v"}')
        self.assertEqual(received.headers["content-length"], str(len(received.body)))
        self.assertEqual(received.headers["kvs-causal-payload"], "x")
        self.assertEqual(self.node.calls, [("get", "a", EMPTY_PAYLOAD)])

    def test_head(self) -> None:
        """HEAD is answered like GET, with the same length, but without the body."""
        self.node.values["a"] = b'"v"'
        for path, status in (
            ("/kv-store/a", 200),
            ("/kv-store/b", 404),
            ("/kv-store/%ff", 400),
            ("/kv-store/get_node_details", 200),
            ("/kv-store/update_view", 400),
            ("/v1/raw/a", 200),
            ("/v1/versions/a", 200),
            ("/v1/keys?prefix=a", 200),
            ("/v1/keys?limit=0", 400),
            ("/v1/batch", 405),
            ("/v1/openapi.json", 200),
            ("/ui", 200),
            ("/nothing", 404),
        ):
            got, told = self.ask("GET", path), self.ask("HEAD", path)
            self.assertEqual(got.status, status, path)
            self.assertEqual(got.headers["content-length"], str(len(got.body)))
            self.assertEqual(told, got._replace(body=b""))

    def test_caches(self) -> None:
        """Each answer forbids caches to store it."""
        for method, path in (
            ("PUT", "/kv-store/a"),
            ("GET", "/kv-store/a"),
            ("GET", "/kv-store/b"),
            ("GET", "/v1/keys"),
            ("GET", "/ui"),
        ):
            received = self.ask(method, path, "val=1" if method == "PUT" else None)
            self.assertEqual(received.headers["cache-control"], "no-store")

    def test_delete(self) -> None:
        """A DELETE passes key and payload to the node; it needs no body."""
        self.node.values = {"a/b": b"1", "c": b"2"}
        token = self.node.token(7)
        received = self.ask("DELETE", "/kv-store/a%2Fb", f"causal_payload={token}")
        self.assertEqual(received.status, 200)
        self.assertEqual(received.json, {"result": "success", "node_id": 0})
        self.assertEqual(received.headers["kvs-dot"], "d")
        self.assertEqual(received.headers["content-type"], JSON)
        self.assertEqual(self.ask("DELETE", "/kv-store/c").status, 200)
        payload = self.node.payloads.decode(token)
        self.assertEqual(
            self.node.calls,
            [("delete", "a/b", payload), ("delete", "c", EMPTY_PAYLOAD)],
        )
        self.assertEqual(self.ask("GET", "/kv-store/c").status, 404)
        self.assertEqual(self.ask("PUT", "/kv-store/c", "val=3").status, 201)

    def test_get_node_details(self) -> None:
        """The answer says whether the node is a replica; query and body are ignored."""
        received = self.ask(
            "GET", "/kv-store/get_node_details?x=%", "%", content_type="x"
        )
        self.assertEqual(received.json, {"result": "success", "replica": "Yes"})

    def test_get_all_replicas(self) -> None:
        """The replicas are listed, also if the path is percent-encoded."""
        for path in ["get_all_replicas", "get%5Fall%5freplicas"]:
            received = self.ask("GET", f"/kv-store/{path}")
            self.assertEqual(received.json["replicas"], ["10.0.0.21:8080"])

    def test_update_view(self) -> None:
        """Both spellings of the path change the view, with a form or with JSON."""
        for path, kind in [
            ("update_view", "add"),
            ("update-view", "remove"),
            ("update_view", "last"),
        ]:
            for body, type_ in [
                ("ip_port=10.0.0.22:8080", FORM),
                ("ip_port=10.0.0.22%3A8080", FORM),
                ('{"ip_port": "10.0.0.22:8080"}', JSON),
            ]:
                self.node.calls.clear()
                received = self.ask(
                    "PUT", f"/kv-store/{path}?type={kind}", body, content_type=type_
                )
                self.assertEqual(received.status, 200)
                self.assertEqual(received.json["msg"], "success")
                self.assertEqual(
                    self.node.calls, [("update_view", kind, Name("10.0.0.22:8080"))]
                )

    def test_names_are_canonical(self) -> None:
        """The node gets the canonical form of an address."""
        self.ask("PUT", "/kv-store/update_view?type=add", "ip_port=[2001:DB8::0]:80")
        self.assertEqual(
            self.node.calls, [("update_view", "add", Name("[2001:db8::]:80"))]
        )

    def test_treq_clients(self) -> None:
        """The Klein resource works with an ordinary client, with forms and JSON."""
        node: Any = self.node
        api = ClientApi(node, node, Clock(), wall_us=lambda: 1)
        client: Any = StubTreq(api.app.resource())
        url = "http://10.0.0.21:8080/kv-store/a%2Fb c"
        requests: list[tuple[dict[str, Any], Any]] = [
            ({"data": {"val": "x & \u20ac", "causal_payload": ""}}, "x & \u20ac"),
            ({"json": {"val": {"y": [None]}, "causal_payload": ""}}, {"y": [None]}),
            ({"data": {"val": ""}}, ""),
        ]
        for fields, value in requests:
            put = self.successResultOf(client.request("PUT", url, **fields))
            self.assertIn(put.code, (200, 201))
            query = {"causal_payload": self.node.token()}
            got = self.successResultOf(client.request("GET", url, params=query))
            self.assertEqual(self.successResultOf(got.json())["value"], value)
        self.assertEqual(list(self.node.values), ["a/b c"])
        deleted = self.successResultOf(client.request("DELETE", url))
        self.assertEqual((deleted.code, self.node.values), (200, {}))
        for path, status in [("/a//b/", 201), ("a/../b", 201), ("update_view", 400)]:
            url = f"http://10.0.0.21:8080/v1/raw/{quote(path, safe='')}"
            put = self.successResultOf(client.request("PUT", url, data=b"x"))
            self.assertEqual(put.code, status)
        self.assertEqual(list(self.node.values), ["/a//b/", "a/../b"])

    def test_one_connection(self) -> None:
        """A connection can be used again after good and after bad requests."""
        for _ in range(3):
            self.assertEqual(self.ask("GET", "/kv-store/").status, 400)
            self.assertIn(self.ask("PUT", "/kv-store/a", "val=1").status, (200, 201))
            self.assertEqual(self.ask("HEAD", "/kv-store/a").body, b"")
            self.assertEqual(self.ask("GET", "/kv-store/a").status, 200)
            self.assertEqual(self.ask("DELETE", "/kv-store/a", "x=1").status, 200)
            self.assertEqual(self.ask("DELETE", "/kv-store/a").status, 404)

    def test_any_host(self) -> None:
        """An odd ``Host`` is refused only if it could be a name in public DNS."""
        path = "/kv-store/get_node_details"
        for host in [b"\xff", b"[::1]:80", b"x" * 100, b"x:y:z", b""]:
            self.assertEqual(self.ask("GET", path, host=host).status, 200)
        self.assertEqual(self.ask("GET", path, host=b"a..b").status, 403)

    def test_nothing_is_logged(self) -> None:
        """Neither good nor bad requests are logged."""
        with capturedLogs() as events:
            self.ask("PUT", "/kv-store/a", "val=1")
            for method in ["GET", "HEAD", "POST", "DELETE"]:
                for path in ["/kv-store/a", "/kv-store/%ff", "/", "/kv-store/b"]:
                    self.ask(method, path, "%", content_type="text/plain")
        self.assertEqual(events, [])


class ReleasedKeyTests(ClusterCase):
    """Keys of earlier releases."""

    def test_former_reserved_names(self) -> None:
        """Names that only release 0.1.0 reserved are ordinary keys on each path."""
        self.start(1, k=1)
        client = RawClient(match_of(self.node(0)))

        def ask(method: str, path: str, body: str | None = None, kind: str = "") -> Any:
            raw = None if body is None else body.encode()
            client.send(method.encode(), path.encode(), raw, content_type=kind or FORM)
            self.cluster.advance(1)
            received = client.received()
            assert received is not None
            self.assertIn(received.status, (200, 201), received.body)
            return received.json

        for name in (
            "get_partition_id",
            "get_all_partition_ids",
            "get_partition_members",
        ):
            line = f'{{"key":"{name}","value":2}}'
            ask("PUT", f"/kv-store/{name}", "val=1")
            self.assertEqual(ask("GET", f"/kv-store/{name}")["value"], "1")
            ask("POST", "/v1/batch", f'{{"writes":[{line}]}}', JSON)
            self.assertEqual(ask("GET", f"/v1/raw/{name}"), 2)
            ask("POST", "/v1/bulk", line, "application/x-ndjson")
            ask("PUT", f"/v1/raw/{name}", "x")
            ask("GET", f"/v1/versions/{name}")
            [found] = ask("GET", f"/v1/keys?key={name}")["keys"]
            self.assertEqual(found["base64"], "eA==")
            ask("DELETE", f"/kv-store/{name}")


class KeyTests(ClientApiTestCase):
    """Keys reach the node as the client wrote them."""

    def key_of(self, path: str) -> str:
        self.node.calls.clear()
        self.ask("GET", "/kv-store/" + path)
        [(_, key, _)] = self.node.calls
        assert isinstance(key, str)
        return key

    @given(key=keys, safe=st.sampled_from(["", "/", "/.~!$&'()*+,;=:@|<>"]))
    def test_any_key(self, key: str, safe: str) -> None:
        """Whatever characters a key has, it can be written and read."""
        self.setUp()
        path = "/kv-store/" + quote(key, safe=safe)
        self.assertEqual(self.ask("PUT", path, "val=1").status, 201)
        self.assertEqual(self.ask("GET", path).json["value"], "1")
        self.assertEqual(list(self.node.values), [key])
        self.assertEqual(self.ask("DELETE", path).status, 200)
        self.assertEqual(self.node.values, {})

    def test_slashes(self) -> None:
        """Slashes are not merged, cut off or redirected; %2F is one."""
        for path, key in [
            ("/a", "/a"),
            ("//", "//"),
            ("a/", "a/"),
            ("a//b", "a//b"),
            ("a%2Fb", "a/b"),
            ("a/%2f/b/", "a///b/"),
        ]:
            self.assertEqual(self.key_of(path), key)

    def test_dots(self) -> None:
        """Dots are not resolved."""
        for path in ["..", ".", "../../etc/passwd", "a/./b/..", "..//"]:
            self.assertEqual(self.key_of(path), path)

    def test_nearly_reserved(self) -> None:
        """Names that are similar to reserved ones are ordinary keys."""
        for path in [
            "get_node_details/",
            "/update_view",
            "Update_View",
            "update_views",
        ]:
            self.assertEqual(self.key_of(path), path)

    def test_question_marks(self) -> None:
        """A key ends at a question mark, unless that is escaped."""
        self.assertEqual(self.key_of("a?b=c?d"), "a")
        self.assertEqual(self.key_of("a?"), "a")
        self.assertEqual(self.key_of("a%3Fb"), "a?b")

    def test_characters_of_werkzeug(self) -> None:
        """Characters with a meaning in Werkzeug's routes have none in a key."""
        for path in ["<key>", "|", "a|b", "%7C%7C", "__rest__", "kv-store/"]:
            self.assertEqual(self.key_of(path), path.replace("%7C", "|"))


class PayloadTests(ClientApiTestCase):
    """Where a causal payload may come from."""

    def test_places(self) -> None:
        """A payload may be in the body, the query, a header, or in all of them."""
        token = self.node.token(5)
        field = f"causal_payload={token}"
        self.assertEqual(self.sees(), 0)
        self.assertEqual(self.sees(field), 5)
        self.assertEqual(self.sees(field, content_type=FORM), 5)
        self.assertEqual(
            self.sees(f'{{"causal_payload":"{token}"}}', content_type=JSON), 5
        )
        self.assertEqual(self.sees(query=f"?{field}"), 5)
        self.assertEqual(self.sees(query=f"?x=1&{field}&y"), 5)
        self.assertEqual(self.sees(kvs_causal_payload=token), 5)
        self.assertEqual(
            self.sees(field, query=f"?{field}", kvs_causal_payload=token), 5
        )

    def test_empty_ones(self) -> None:
        """An empty payload counts as none, also beside another one."""
        field = f"causal_payload={self.node.token(5)}"
        empty = "causal_payload="
        self.assertEqual(self.sees(empty, query=f"?{empty}", kvs_causal_payload=""), 0)
        self.assertEqual(self.sees(field, query=f"?{empty}", kvs_causal_payload=""), 5)
        self.assertEqual(self.sees(empty, query=f"?{field}"), 5)

    def test_several(self) -> None:
        """The node joins up to 16 payloads, which are separated by commas."""
        names = [Actor(f"10.0.0.{number}:80#{'0' * 16}") for number in range(16)]
        encode = self.node.payloads.encode
        tokens = [encode(Payload({name: 3}, 7)) for name in names]
        joined = ",".join(tokens)
        field = f"causal_payload={joined}"
        self.assertEqual(self.sees(field), 48)
        self.assertEqual(self.sees(query=f"?{field}"), 48)
        self.assertEqual(self.sees(kvs_causal_payload=joined), 48)
        self.assertEqual(self.sees(kvs_causal_payload=tokens), 48)
        self.assertEqual(self.sees(field, kvs_causal_payload=tokens), 48)
        self.assertEqual(self.sees(f"causal_payload={tokens[0]},{tokens[0]}"), 3)

    def test_on_deletes(self) -> None:
        """A delete takes its payload from the same places."""
        token = self.node.token(5)
        field = f"causal_payload={token}"
        places: list[tuple[str, str | None, dict[str, str]]] = [
            ("", field, {}),
            ("", f'{{"causal_payload":"{token}"}}', {"content_type": JSON}),
            (f"?{field}", None, {}),
            ("", None, {"kvs_causal_payload": token}),
            (f"?{field}", field, {"kvs_causal_payload": token}),
        ]
        for query, body, headers in places:
            self.ask("DELETE", f"/kv-store/a{query}", body, **headers)
            payload = self.node.payloads.decode(token)
            self.assertEqual(self.node.calls.pop(), ("delete", "a", payload))

    def test_on_writes(self) -> None:
        """A write takes its payload from the same places."""
        token = self.node.token(5)
        for query, header in [(f"?causal_payload={token}", ""), ("", token)]:
            self.ask("PUT", f"/kv-store/a{query}", "val=1", kvs_causal_payload=header)
            self.assertEqual(
                self.node.calls.pop(),
                ("put", "a", b'"1"', self.node.payloads.decode(token)),
            )


class HangUpTests(ClientApiTestCase):
    """A client that does not wait for its answer."""

    def leave(self, method: str = "PUT", path: str = "a") -> None:
        self.node.holds = True
        body = b"val=1&ip_port=1.2.3.4:5"
        self.client.send(method.encode(), f"/kv-store/{path}".encode(), body)
        self.assertIsNone(self.client.received())
        self.client.hang_up()

    def test_requests_behind_an_unread_answer(self) -> None:
        """If the client leaves, the node drops the requests that it has not begun."""
        self.node.values["a"] = b'"%b"' % (b"x" * 100_000)
        requests = [b"%b /kv-store/a HTTP/1.1\r\n\r\n" % m for m in (b"GET", b"DELETE")]
        self.client.go_on(b"".join(requests))
        self.client.hang_up()
        self.client.received()
        self.assertIn("a", self.node.values)

    def test_late_answers(self) -> None:
        """An answer that is not ready at once is sent as soon as it is."""
        self.node.holds = True
        self.client.send(b"GET", b"/kv-store/a")
        self.assertIsNone(self.client.received())
        self.node.held.pop().callback(Answer(200, b"{}"))
        received = self.client.received()
        assert received is not None
        self.assertEqual((received.status, received.body), (200, b"{}"))

    def test_requests_go_on(self) -> None:
        """A request is completed after its client has left, without a log line."""
        for method, path in [
            ("PUT", "a"),
            ("DELETE", "a"),
            ("GET", "a"),
            ("PUT", "update_view?type=add"),
        ]:
            with capturedLogs() as events:
                self.leave(method, path)
                self.assertEqual(self.node.cancelled, 0)
                done = ViewResult(1, 2) if "view" in path else Answer(201, b"{}")
                self.node.held.pop().callback(done)
            self.assertEqual(events, [])
            self.client = RawClient(match_of(self.node))

    def test_late_errors(self) -> None:
        """An error after the client has left is not logged."""
        with capturedLogs() as events:
            self.leave()
            self.node.held.pop().errback(StorageFull("full"))
        self.assertEqual(events, [])

    def test_late_bugs(self) -> None:
        """A bug is logged, whether or not its client has left."""
        self.leave()
        self.node.held.pop().errback(RuntimeError("bug"))
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)


class AnyBytesTests(ClientApiTestCase):
    """Whatever a client sends gets a proper answer."""

    @given(json_texts())
    def test_any_json_value(self, text: str) -> None:
        """A value put as JSON comes back as the same JSON text."""
        self.ask("PUT", "/kv-store/a", f'{{"val": {text}\n}}', content_type=JSON)
        received = self.ask("GET", "/kv-store/a")
        self.assertEqual(
            received.body, b'{"result":"success","value":%s}' % text.strip().encode()
        )

    @given(texts)
    def test_any_string(self, text: str) -> None:
        """A string put by form comes back as it was."""
        self.ask("PUT", "/kv-store/a", f"val={quote(text)}")
        self.assertEqual(self.ask("GET", "/kv-store/a").json["value"], text)

    @given(
        st.sampled_from(["GET", "PUT", "DELETE"]),
        st.sampled_from(["a", "update_view?type=add"]),
        st.sampled_from([FORM, JSON]),
        st.one_of(
            st.binary(),
            st.lists(
                st.binary(max_size=3) | st.sampled_from([*PUNCTUATION, *FRAGMENTS])
            ).map(b"".join),
        ),
    )
    def test_any_body(self, method: str, path: str, type_: str, body: bytes) -> None:
        """No bytes in a body make the node fail."""
        received = self.ask(method, f"/kv-store/{path}", body, content_type=type_)
        self.assertIn(received.status, (200, 201, 400, 404))
        self.assertIn(received.json["result"], ("success", "error"))

    @given(st.text(st.characters(min_codepoint=0x21, max_codepoint=0x7E)))
    def test_any_path(self, path: str) -> None:
        """No path makes the node fail."""
        received = self.ask("PUT", f"/kv-store/{path}", "val=1")
        self.assertIn(received.status, (200, 201, 400))
        self.assertIn(received.json["result"], ("success", "error"))

    @given(st.binary().filter(lambda value: not {0, 10, 13} & set(value)))
    def test_any_headers(self, value: bytes) -> None:
        """No bytes in a header make the node fail."""
        received = self.ask(
            "PUT",
            "/kv-store/a",
            "val=1",
            content_type=value,
            content_encoding=value,
            kvs_causal_payload=value,
            host=value,
        )
        # A host with a dot is a foreign name, and gets 403.
        self.assertIn(received.status, (200, 201, 400, 403, 415))
