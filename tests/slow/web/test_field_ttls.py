"""The TTLs of hash fields over HTTP, and in backups (R63)."""

from __future__ import annotations

from typing import Any

from tests.support.web.backup_case import PROXY, REPLICA, KindCase, line
from twisted_kvs.commands import collection_chunks
from twisted_kvs.requests.background.active_expiry import ActiveExpiry
from twisted_kvs.web.messages.bodies import format_time

PAST, LATE = "1.000000", "4000000000.001000"


class FieldCase(KindCase):
    """A new cluster that writes no hash by itself."""

    def setUp(self) -> None:
        self.patch(ActiveExpiry, "beat", lambda _: None)
        super().setUp()
        self.ask = self.connect().ask

    def after(self, seconds: int) -> str:
        """Return a time that is so many seconds ahead."""
        return format_time(self.node(REPLICA).runtime.wall_us() + seconds * 10**6)

    def states(self, at: int = PROXY) -> list[Any]:
        """Return what each kind of read shows of the key ``h``."""
        return [
            self.get("/kv-store/h", at),
            self.get("/v1/keys", at)["keys"][0],
            self.get("/v1/keys?key=h", at)["keys"][0],
            self.get("/v1/versions/h", at)["versions"][0],
            self.exported(at)["h"],
        ]


class FieldTests(FieldCase):
    """Hashes are written and read with ``field_expires``."""

    def check_reads(self, count: int) -> None:
        value = {f"f{n}": "v" for n in range(count)}
        times = {"<": self.after(5), "f0": LATE}
        write = {"kind": "hash", "value": value | {"<": "v"}, "field_expires": times}
        self.assertEqual(self.batch({"key": "h", **write})["result"], "success")
        for state in self.states():
            self.assertEqual({name: state[name] for name in write}, write)
        self.cluster.advance(5)
        for state in self.states(REPLICA):
            self.assertEqual(state["value"], value)
            self.assertEqual(state["field_expires"], {"f0": LATE})
            self.assertNotIn("expires", state)

    def test_small(self) -> None:
        """Every read shows the TTLs, and no read an expired field."""
        self.check_reads(2)

    def test_pages(self) -> None:
        """The same holds for a hash in pages, and a batch may write all of it."""
        self.check_reads(1200)

    def test_last_field(self) -> None:
        """A hash ends with its last field, but that time is no TTL of the key."""
        for count in 2, 400:
            self.ask("HSETEX", "h", "EX", 3, "FIELDS", count, *range(2 * count))
            self.assertEqual([x for x in self.states() if "expires" in x], [])
            self.cluster.advance(3)
            self.assertEqual(self.http(PROXY, "GET", "/kv-store/h").status, 404)
            self.assertEqual(self.get("/v1/keys")["keys"], [])
            self.assertEqual(self.get("/v1/keys?values=false")["keys"], [])
            self.assertNotIn("value", self.get("/v1/versions/h")["versions"][0])
            self.assertNotIn("value", self.exported(REPLICA).get("h", {}))

    def test_length(self) -> None:
        """The length of a large hash does not count expired fields."""
        self.patch(collection_chunks, "ITEMS_MAX", 300)
        self.ask("HSET", "h", *range(800))
        self.ask("HEXPIRE", "h", 1, "FIELDS", 2, 0, 2)
        self.cluster.advance(1)
        self.assertEqual(self.get("/v1/keys")["keys"][0]["length"], 398)

    def test_binary_names(self) -> None:
        """The names are spelled as in the value."""
        write = {"value": {"/w==": ""}, "field_expires": {"/w==": LATE}}
        self.batch({"key": "h", "kind": "hash+base64", **write})
        self.assertEqual(self.states()[0]["field_expires"], {"/w==": LATE})
        times = self.ask("HPEXPIRETIME", "h", "FIELDS", 1, b"\xff")
        self.assertEqual(times, [4000000000001])

    def test_refusals(self) -> None:
        """An error says what is wrong with ``field_expires``."""
        cases: list[tuple[dict[str, object], str]] = [
            ({"field_expires": {"b": LATE}}, "['b'] names no field of value"),
            ({"field_expires": {"a": LATE, "b": LATE}}, "more fields than value"),
            ({"field_expires": {"a": 5}}, "an object whose values are strings"),
            ({"field_expires": None}, "an object whose values are strings"),
            ({"field_expires": {"a": "soon"}}, "must be a time such as"),
            ({"field_expires": {"a": "70368744177.664"}}, "limit is 70368744177.663"),
            ({"field_expires": {}, "kind": "zset"}, "only a hash has field_expires"),
        ]
        for fields, message in cases:
            write = {"key": "h", "kind": "hash", "value": {"a": "1"}, **fields}
            self.assertIn(message, self.batch(write)["msg"])

    def test_expired_lines(self) -> None:
        """Expired fields do not return, even if a whole line or part has expired."""
        gone = {"kind": "hash", "value": {"a": "1"}, "field_expires": {"a": PAST}}
        kept = {"kind": "hash", "value": {"b": "2"}, "field_expires": {"b": LATE}}
        lines = [line("old", **gone), line("new", **gone)]
        lines += line("none", **gone), line("none", **gone, offset=1)
        for offset, part in enumerate([gone, kept, gone]):
            lines.append(line("h", **part, offset=offset, expires=LATE))
        self.ask("HSET", "old", "x", "y")
        for headers in {}, {"if_none_match": "*"}:
            loaded = self.load(PROXY, b"".join(lines), **headers)
            self.assertEqual(loaded["result"], "success", loaded)
            self.assertEqual(self.ask("KEYS", "*"), [b"h"])
            state = self.exported(REPLICA)["h"]
            self.assertEqual({name: state[name] for name in kept}, kept)
            self.assertEqual(state["expires"], LATE)
            self.ask("DEL", "h")

    def test_hidden(self) -> None:
        """A hash that has lost to another type is restored with all its TTLs."""
        times = {"a": self.after(3)}
        lost = {"kind": "hash", "value": {"a": "1", "b": "2"}, "expires": LATE}
        self.load(PROXY, line("h", lost | {"field_expires": times}, value="text"))
        [hidden] = self.exported(REPLICA)["h"]["hidden"]
        self.assertEqual(hidden, lost | {"field_expires": times})
        self.cluster.advance(3)
        [hidden] = self.exported(REPLICA)["h"]["hidden"]
        self.assertEqual(hidden, lost | {"value": {"b": "2"}})
