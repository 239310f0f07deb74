"""Counters, hashes, sets, sorted sets, lists and streams as JSON."""

from __future__ import annotations

import json

from tests.support.web.backup_case import PROXY, RED, REPLICA, KindCase, line
from twisted_kvs.core.crdt.draft import ITEMS_MAX

SHOWN = [
    (("INCRBY", "5"), "counter", 5),
    (("INCRBYFLOAT", "-0.25"), "counter", -0.25),
    (("HSET", "f", "v", "é", "1\n"), "hash", {"f": "v", "é": "1\n"}),
    (("HSET", "f", b"\xff"), "hash+base64", {"Zg==": "/w=="}),
    (("SADD", "b", "a"), "set", ["a", "b"]),
    (("SADD", "a", b"\0"), "set+base64", ["AA==", "YQ=="]),
    (("ZADD", "inf", "m", "1.5", "n"), "zset", {"n": 1.5, "m": "inf"}),
    (("ZADD", "-inf", b"\xff"), "zset+base64", {"/w==": "-inf"}),
    (("RPUSH", "b", "a", "b"), "list", ["b", "a", "b"]),
    (("LPUSH", "a", b"\0"), "list+base64", ["AA==", "YQ=="]),
    (("XADD", "5-1", "f", "v"), "stream", [["5-1", ["f", "v"]]]),
    (("XADD", "5-1", "f", b"\xff"), "stream+base64", [["5-1", ["Zg==", "/w=="]]]),
]


class ReadTests(KindCase):
    """What reads show."""

    def test_everywhere_the_same(self) -> None:
        """Reads, lists, the feed and versions have the same JSON and kind."""
        for (command, *words), kind, value in SHOWN:
            self.connect().ask("DEL", "k")
            self.connect().ask(command, "k", *words)
            for at in (REPLICA, PROXY):
                for state in (
                    self.get("/kv-store/k", at),
                    self.get("/v1/keys", at)["keys"][0],
                    self.get("/v1/versions/k", at)["versions"][0],
                    self.exported(at)["k"],
                ):
                    self.assertEqual((state["kind"], state["value"]), (kind, value))
                raw = self.http(at, "GET", "/v1/raw/k")
                self.assertEqual((raw.headers["kvs-kind"], raw.json), (kind, value))

    def test_plain_again(self) -> None:
        """A plain value that has replaced a hash has no kind."""
        self.connect().ask("HSET", "k", "f", "v")
        self.connect().ask("SET", "k", b"\xff")
        self.assertNotIn("kind", self.get("/kv-store/k"))
        self.assertEqual(self.http(PROXY, "GET", "/v1/raw/k").body, b"\xff")

    def versions(self) -> tuple[object, ...]:
        """Return why the key shows what it does."""
        found = self.get("/v1/versions/k")
        each = [(one.get("value"), one["shown"]) for one in found["versions"]]
        return found["decided_by"], found.get("merged"), each

    def test_joined_versions(self) -> None:
        """Both sides are shown, with their sum, and neither write is called hidden."""
        self.apart("INCRBY k 2", "INCRBY k 3")
        merged = {"kind": "counter", "value": 5}
        self.assertEqual(self.versions(), ("merge", merged, [(3, True), (2, True)]))
        for one in self.get("/v1/versions/k")["versions"]:
            found = self.get(f"/v1/versions/k?dot={one['dot'].replace('#', '%23')}")
            self.assertEqual(found["write"]["fate"], "shown")

    def test_later_delete(self) -> None:
        """An addition outlives it, also in a list without values."""
        self.connect().ask("SADD", "k", "a")
        self.apart("SADD k b", "DEL k")
        each = [(None, False), (["a", "b"], True)]
        merged = {"kind": "set", "value": ["b"]}
        self.assertEqual(self.versions(), ("merge", merged, each))
        self.assertEqual(len(self.get("/v1/keys?values=false")["keys"]), 1)

    def test_different_types(self) -> None:
        """They are not joined: the later one wins."""
        self.apart("SADD k a", "HSET k f v")
        each = [({"f": "v"}, True), (["a"], False)]
        self.assertEqual(self.versions(), ("timestamp", None, each))


class WriteTests(KindCase):
    """Batches and loads with a kind."""

    def test_batch(self) -> None:
        """What a read shows can be written, and replaces what is there."""
        for _, kind, value in SHOWN:
            self.batch({"key": "k", "kind": kind, "value": value})
            found = self.get("/kv-store/k")
            self.assertEqual((found["kind"], found["value"]), (kind, value))
        self.batch({"key": "k", "kind": "counter", "value": 41, "ttl": 100})
        self.assertEqual(self.connect().ask("INCR", "k"), 42)
        self.assertEqual(self.connect().ask("TTL", "k"), 100)

    def test_bad_values(self) -> None:
        """The error says what is expected, and nothing is written."""
        many = json.dumps(dict.fromkeys(range(ITEMS_MAX + 1), 1))
        for kind, value, words in (
            ("tree", "[]", "Invalid enum value 'tree'"),
            ("list", "[]", "cannot be empty"),
            ("list", "[1]", "a list of strings"),
            ("list", json.dumps([""] * 1001), "more than 1000 elements"),
            ("list", json.dumps(["x" * 2**23 + "x"]), "the limit is 8388608"),
            ("list", '["a"], "last_id": "1-1"', "only a stream"),
            ("counter", '5, "offset": 1', "only a hash, set, zset, list or stream"),
            ("set", '["a"], "offset": 1', "the line before does not end there"),
            ("set", json.dumps([""] * 1001) + ', "offset": 1', "more than 1000 fields"),
            ("stream", '[["*", ["f", "v"]]]', "the id of an entry"),
            ("stream", '[["1-0", ["f"]]]', "a list of entries"),
            ("stream", '[["2-0", ["f", "v"]], ["1-0", ["f", "v"]]]', "by id"),
            ("counter", '"5"', "must be a number"),
            ("counter", "true", "must be a number"),
            ("counter", "1e9999", "must be a number"),
            ("hash", '{"f": 1}', "values are strings"),
            ("hash", "{}", "cannot be empty"),
            ("hash", '{"f": "1", "f": "2"}', "the same name"),
            ("hash", json.dumps({"f": "x" * 2**22}), "the limit is 4194304"),
            ("hash+base64", '{"f": "é"}', "are base64"),
            ("set", '{"a": "b"}', "a list of strings"),
            ("zset", '{"m": "nan"}', "doubles"),
            ("zset", '{"m": NaN}', "not a JSON object"),
            ("zset", '{"m": 1e999}', "doubles"),
            ("zset", many, f"more than {ITEMS_MAX}"),
        ):
            text = f'{{"key": "k", "kind": "{kind}", "value": {value}}}'
            self.assertIn(words, self.load(PROXY, text.encode())["msg"])
        self.assertIn("has a kind", self.batch({"key": "k", "kind": "set"})["msg"])
        self.assertEqual(self.exported(REPLICA), {})

    def test_many_members(self) -> None:
        """A batch has a limit for all; a line of a backup has none."""
        half = {"kind": "set", "value": list(map(str, range(ITEMS_MAX // 2 + 1)))}
        refused = self.batch({"key": "a", **half}, {"key": "b", **half})
        self.assertEqual((refused["code"], refused["at"]), ("too_large", 1))
        members = list(map(str, range(ITEMS_MAX + 1)))
        self.load(PROXY, line("k", kind="set", value=members, etag="x"))
        self.assertEqual(self.connect().ask("SCARD", "k"), ITEMS_MAX + 1)

    def test_hidden_versions_stay_hidden(self) -> None:
        """They are not joined with what has beaten them."""
        self.connect().ask("INCR", "gone")
        self.load(REPLICA, line("gone", RED, deleted=True))
        lost = {"kind": "set", "value": ["lost"]}
        self.load(REPLICA, line("k", lost, kind="set", value=["won"]))
        shown = {key: one["value"] for key, one in self.exported(REPLICA, "").items()}
        self.assertEqual(shown, {"k": ["won"]})
