"""Tests that all three clients pass, with nodes in memory or in processes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import Any, Protocol, cast

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.client import BadName, BadPayload, NoNodeReached
from twisted_kvs.client.batch import AsyncBatch, Batch
from twisted_kvs.core.errors import BadRequest, ConditionFailed, TooLarge, Unanswered


class Kind(Protocol):
    """One of the three clients."""

    def connect(self, nodes: str | Sequence[str], **options: Any) -> Any:
        """Make a client."""

    def wait(self, result: Any) -> Any:
        """Return the result of a call, or raise its error."""


def write_together(kind: Kind, kvs: Any, fill: Callable[[Any], None]) -> Any:
    """Write a batch; return the results."""
    batch = kvs.batch()
    if isinstance(batch, Batch):
        with batch:
            fill(batch)
    else:
        kind.wait(_fill(batch, fill))
    return batch.written


async def _fill(batch: AsyncBatch, fill: Callable[[Any], None]) -> None:
    async with batch:
        fill(batch)


def listed(
    kind: Kind, kvs: Any, *prefix: object, method: str = "keys", **options: object
) -> list[Any]:
    """Return all keys with a prefix, or all items."""
    found = getattr(kvs, method)(*prefix, **options)
    return kind.wait(_all(found)) if isinstance(found, AsyncIterator) else list(found)


async def _all(found: AsyncIterator[Any]) -> list[Any]:
    return [one async for one in found]


class Promises(SynchronousTestCase):
    """A client, and four nodes: three replicas and a proxy."""

    kind: Kind
    names: Sequence[str]

    def kill(self, name: str) -> None:
        """Kill a node."""
        raise NotImplementedError

    def hang(self, name: str) -> None:
        """Let a node neither answer nor refuse."""
        raise NotImplementedError

    def connect(self, *nodes: str, **options: Any) -> Any:
        """Return a client of these nodes, or of all nodes."""
        kvs = self.kind.connect(nodes or self.names, **options)
        self.addCleanup(kvs.close)
        return kvs

    def wait(self, result: Any) -> Any:
        """Return the result of a call."""
        return self.kind.wait(result)

    def test_values(self) -> None:
        """A value comes back as it was written; a key without one has the default."""
        kvs = self.connect()
        for value in ({"milk": [2, None, 0.5]}, "grüezi", None, "", False, 2**70):
            self.wait(kvs.put("a b/../ü?", value))
            self.assertEqual(self.wait(kvs.get("a b/../ü?", "default")), value)
        self.assertIs(self.wait(kvs.get("nothing")), None)
        self.assertEqual(self.wait(kvs.get("nothing", 5)), 5)
        self.assertIs(self.wait(kvs.read("nothing")), None)

    def test_counters(self) -> None:
        """Each increment returns the sum; the first time to live stays."""
        kvs = self.connect()
        self.assertEqual(self.wait(kvs.incr("n", ttl_s=timedelta(minutes=1))), 1)
        expires = self.wait(kvs.read("n")).expires
        self.assertEqual(self.wait(kvs.incr("n", -3, ttl_s=500)), -2)
        self.assertEqual(self.wait(kvs.incr("n", 0.5)), -1.5)
        found = self.wait(kvs.read("n"))
        self.assertEqual((found.kind, found.value), ("counter", -1.5))
        self.assertTrue(expires and found.expires == expires)

    def test_collections(self) -> None:
        """Members, fields and scores come back; bytes if they are no text."""
        kvs, inf = self.connect(), float("inf")
        for method, arguments, expected in (
            ("add_members", ("s", "a", "b", 3), 3),
            ("remove_members", ("s", "b", "c"), 1),
            ("add_members", ("s",), 0),
            ("members", ("s",), {"a", "3"}),
            ("get", ("s",), ["3", "a"]),
            ("set_fields", ("h", {"f": "v", "raw": b"\xff"}), 2),
            ("get_field", ("h", "raw"), b"\xff"),
            ("get", ("h",), {b"f": b"v", b"raw": b"\xff"}),
            ("delete_fields", ("h", "raw"), 1),
            ("get_field", ("h", "raw", "default"), "default"),
            ("incr_field", ("h", "n", 2), 2),
            ("get", ("h",), {"f": "v", "n": "2"}),
            ("set_scores", ("z", {"a": inf, "b": 1, "c": 0}), 3),
            ("incr_score", ("z", "b", 0.5), 1.5),
            ("delete_scores", ("z", "c"), 1),
            ("scores", ("z",), {"b": 1.5, "a": inf}),
            ("get", ("z",), {"b": 1.5, "a": inf}),
            ("run", (["ZRANK", "z", "a"], ("TYPE", "h")), [1, "hash"]),
        ):
            self.assertEqual(self.wait(getattr(kvs, method)(*arguments)), expected)

    def test_a_hash_stays_a_hash(self) -> None:
        """Neither update nor a call for another kind changes it."""
        kvs = self.connect()
        self.wait(kvs.set_fields("h", {"f": "v"}))
        with self.assertRaisesRegex(BadRequest, "has a hash"):
            self.wait(kvs.update("h", lambda values: values[0]))
        with self.assertRaisesRegex(BadRequest, "^WRONGTYPE"):
            self.wait(kvs.incr("h", ttl_s=5))
        with self.assertRaisesRegex(BadRequest, "expected a list of words"):
            self.wait(kvs.run("DEL", "h"))
        found = self.wait(kvs.read("h"))
        self.assertEqual((found.kind, found.expires), ("hash", None))

    def test_writes(self) -> None:
        """A write returns whether it created the key; a read has the write's ETag."""
        kvs = self.connect()
        first, second = self.wait(kvs.put("k", 1)), self.wait(kvs.put("k", 2))
        self.assertEqual((first.created, second.created), (True, False))
        self.assertNotEqual(first.dot, second.dot)
        found = self.wait(kvs.read("k"))
        self.assertEqual(
            found,
            (2, second.etag, second.timestamp, second.node_id, None, 1, False, ""),
        )
        acks = self.wait(kvs.put("k", 3, acks=3)).acks
        self.assertEqual(acks, 3)

    def test_deletes(self) -> None:
        """A delete returns whether the key had a value."""
        kvs = self.connect()
        self.wait(kvs.put("k", 1))
        self.assertTrue(self.wait(kvs.delete("k")))
        self.assertFalse(self.wait(kvs.delete("k")))
        self.assertIs(self.wait(kvs.read("k")), None)

    def test_own_writes_are_seen_on_every_node(self) -> None:
        """A write to one node can be read from all others at once."""
        first = self.connect(self.names[0])
        for n in range(5):
            self.wait(first.put("k", n))
            for name in self.names:
                other = self.connect(name, payload=first.payload)
                found = self.wait(other.read("k"))
                self.assertEqual((found.value, found.stale), (n, False))

    def test_nodes_are_killed(self) -> None:
        """While one node after the other is killed, every call succeeds."""
        kvs = self.connect()
        for n, name in enumerate([*self.names[:3], None]):
            for key in "abc":
                self.wait(kvs.put(key, [n, key]))
                self.assertEqual(self.wait(kvs.get(key)), [n, key])
            if name is not None:
                self.kill(name)

    def test_a_node_hangs(self) -> None:
        """A call tries the next node, and later calls begin with that one."""
        kvs = self.connect()
        self.wait(kvs.put("k", 1, acks=3))
        self.hang(self.names[0])
        self.assertEqual(self.wait(kvs.get("k")), 1)
        self.wait(kvs.put("k", 2))
        self.assertEqual(self.wait(kvs.get("k")), 2)

    def test_no_node(self) -> None:
        """The error names all nodes that were tried, and why there is no answer."""
        nowhere = ["127.0.0.1:1", "127.0.0.1:2"]
        with self.assertRaises(NoNodeReached) as raised:
            self.wait(self.connect(*nowhere).put("k", 1))
        for name in nowhere:
            self.assertIn(f"http://{name}", str(raised.exception))
        self.assertIn("refused", str(raised.exception))

    def test_conditions(self) -> None:
        """A write with a condition fails if the value has changed."""
        kvs = self.connect()
        old = self.wait(kvs.put("k", 1, if_new=True))
        self.wait(kvs.put("k", 2, if_etag=old.etag))
        for write in (
            lambda: kvs.put("k", 3, if_etag=old.etag),
            lambda: kvs.put("k", 3, if_new=True),
            lambda: kvs.delete("k", if_etag=old.etag),
        ):
            with self.assertRaises(ConditionFailed) as raised:
                self.wait(write())
            self.assertNotIn("writes[", str(raised.exception))
        self.assertEqual(self.wait(kvs.get("k")), 2)

    def test_a_condition_in_doubt(self) -> None:
        """If a lost try may have made a condition false, the error says so."""
        kvs = self.connect()
        self.wait(kvs.put("other", 1))
        self.hang(self.names[0])
        self.wait(self.connect(self.names[1]).put("k", 1))
        with self.assertRaises(Unanswered) as raised:
            self.wait(kvs.put("k", 2, if_new=True))
        self.assertIn("may or may not", str(raised.exception))

    def test_batches(self) -> None:
        """All writes of a batch are made, or none."""
        kvs = self.connect()
        self.wait(kvs.put("old", 0))

        def good(batch: Any) -> None:
            batch.put("a", 90)
            batch.put("b", 110, if_new=True)
            batch.delete("old", if_etag="*")
            batch.delete("nothing")

        a, b, old, nothing = write_together(self.kind, kvs, good)
        self.assertEqual((a.created, b.created, nothing), (True, True, None))
        self.assertNotEqual(old.dot, "")

        def bad(batch: Any) -> None:
            batch.put("a", 0)
            batch.check("b", if_etag=a.etag)

        with self.assertRaises(ConditionFailed) as raised:
            write_together(self.kind, kvs, bad)
        self.assertEqual(raised.exception.at, 1)
        values = [self.wait(kvs.get(key)) for key in ("a", "b", "old")]
        self.assertEqual(values, [90, 110, None])

    def test_a_batch_is_discarded(self) -> None:
        """A batch writes nothing if its block raises an exception."""
        kvs = self.connect()

        def fails(batch: Any) -> None:
            batch.put("k", 1)
            raise ZeroDivisionError

        with self.assertRaises(ZeroDivisionError):
            write_together(self.kind, kvs, fails)
        self.assertIs(self.wait(kvs.get("k")), None)

    def test_sessions(self) -> None:
        """A new session has no payload, or that of another session."""
        kvs = self.connect()
        self.wait(kvs.put("k", 1))
        self.assertEqual(kvs.session().payload, "")
        other = kvs.session(kvs.payload)
        self.assertEqual(self.wait(other.get("k")), 1)
        self.wait(other.put("k", 2))
        self.assertNotEqual(other.payload, kvs.payload)

    def test_bad_requests(self) -> None:
        """Invalid keys, values and payloads raise an error."""
        kvs = self.connect()
        for call, error in (
            (lambda: kvs.put("k" * 201, 1), TooLarge),
            (lambda: kvs.get("k" * 201), TooLarge),
            (lambda: kvs.get("get_node_details"), BadRequest),
            (lambda: kvs.get(""), BadRequest),
            (lambda: kvs.put("", 1), BadRequest),
            (lambda: kvs.put("k", {1, 2}), BadRequest),
            (lambda: kvs.put("k", float("nan")), BadRequest),
            (lambda: kvs.put("k", "\ud800"), BadRequest),
            (lambda: kvs.get("\ud800"), BadRequest),
            (lambda: kvs.session("v1.forged").get("k"), BadPayload),
            (lambda: kvs.session("v1.forged").put("k", 1), BadPayload),
        ):
            with self.assertRaises(error):
                self.wait(call())

    def test_arguments_of_other_types(self) -> None:
        """Bytes do for a text, and a timedelta or a float for a time to live."""
        kvs, key = self.connect(timeout_s=timedelta(seconds=3)), "a/ü".encode()
        for ttl, whole in ((timedelta(minutes=5), 300), (60.0, 60), (99.2, 100)):
            etag = self.wait(kvs.put(key, bytearray(b"1"), ttl_s=ttl)).etag
            found = self.wait(kvs.read("a/ü"))
            self.assertEqual(
                round(float(found.expires) - float(found.timestamp)), whole
            )
        self.wait(kvs.put(bytearray(key), 1, if_etag=etag.encode()))
        self.assertEqual(self.wait(kvs.update(key, sum, ttl_s=timedelta(1))), 1)
        self.assertEqual(self.wait(kvs.session(kvs.payload.encode()).get(key)), 1)
        self.assertEqual(kvs.session(None).payload, "")
        many = kvs.get_many([bytearray(key), "a/ü", b"none"])
        self.assertEqual(self.wait(many), {key: 1, "a/ü": 1})
        self.assertEqual(listed(self.kind, kvs, b"a", delimiter=b"/"), ["a/"])
        write_together(self.kind, kvs, lambda batch: batch.delete(key))
        self.assertIs(self.wait(kvs.delete(key)), False)

    def test_wrong_arguments_are_named(self) -> None:
        """The error names the parameter and the type; nothing is written."""
        kvs = self.connect()
        for call, message in (
            (lambda: kvs.get(7), "got int as key"),
            (lambda: kvs.get(None), "got None as key"),
            (lambda: kvs.put(Path("k"), 1), "Path as key"),
            (lambda: kvs.delete(b"\xff"), "key is not valid UTF-8"),
            (lambda: kvs.put("\ud800", 1), "key is not valid UTF-8"),
            (lambda: kvs.versions("k", dot=1), "got int as dot"),
            (lambda: kvs.get_many("key"), "got str as keys"),
            (lambda: kvs.get_many([1.5]), "got float as key"),
            (lambda: listed(self.kind, kvs, 7), "got int as prefix"),
            (lambda: kvs.mirror(7), "got int as prefix"),
            (lambda: kvs.put("k", date.max), "value .* date"),
            (lambda: kvs.put("k", 1, ttl_s=date.max), "got date as ttl_s"),
            (lambda: kvs.put("k", 1, ttl_s=True), "got bool as ttl_s"),
            (lambda: kvs.put("k", 1, ttl_s="60"), "got str as ttl_s"),
            (lambda: kvs.put("k", 1, ttl_s=float("inf")), "got inf s as ttl_s"),
            (lambda: kvs.put("k", 1, ttl_s=timedelta(-1)), "-86400 s as ttl_s"),
            (lambda: kvs.put("k", 1, ttl_s=timedelta.max), "ttl"),
            (lambda: kvs.put("k", 1, acks=None), "got None as acks"),
            (lambda: self.connect(timeout_s=None), "got None as timeout_s"),
            (lambda: self.connect(token=7), "got int as token"),
        ):
            with self.assertRaisesRegex(BadRequest, message):
                self.wait(call())
        for nodes, message in (
            (8080, "got int as a node"),
            (b"localhost:8080", "got bytes as a node"),
            ("redis://:secret@localhost", "^got a Redis URL as a node[^@]*$"),
        ):
            with self.assertRaisesRegex(BadName, message):
                self.kind.connect(cast(Any, nodes))
        self.assertIs(self.wait(kvs.read("k")), None)

    def test_other_requests(self) -> None:
        """``ask`` sends any other request to a node."""
        replicas = self.wait(self.connect().ask("GET", "/kv-store/get_all_replicas"))
        self.assertEqual(replicas["replicas"], list(self.names[:3]))

    def test_bytes(self) -> None:
        """Bytes come back as bytes, from a read, a batch and among versions."""
        kvs = self.connect()
        photo = bytes(range(256))
        self.wait(kvs.put("photo", photo))
        write_together(self.kind, kvs, lambda batch: batch.put("empty", b""))
        self.assertEqual(self.wait(kvs.get("photo")), photo)
        self.assertEqual(self.wait(kvs.get("empty")), b"")
        self.assertEqual(self.wait(kvs.versions("photo")).versions[0].value, photo)

    def test_keys(self) -> None:
        """Keys are listed by prefix, over all pages, in the order of their bytes."""
        kvs = self.connect()
        names = [*(f"a/{n:04}" for n in range(1001)), "b/ü", "b/\uffff", "b/\U0001f600"]

        def fill(batch: Any) -> None:
            for name in part:
                batch.put(name, 1)

        for start in range(0, len(names), 500):
            part = names[start : start + 500]
            write_together(self.kind, kvs, fill)
        self.assertEqual(listed(self.kind, kvs), names)
        self.assertEqual(listed(self.kind, kvs, "b/"), names[-3:])
        self.assertEqual(listed(self.kind, kvs, "nothing"), [])

    def test_folders(self) -> None:
        """With a delimiter, the keys below a folder are one entry."""
        kvs = self.connect()
        for name in ("cart/1", "cart/2", "cart/old/3", "cart/old/4", "cart/z", "x/1"):
            self.wait(kvs.put(name, 1))
        folder = listed(self.kind, kvs, "cart/", delimiter="/")
        self.assertEqual(folder, ["cart/1", "cart/2", "cart/old/", "cart/z"])
        self.assertEqual(listed(self.kind, kvs, delimiter="/"), ["cart/", "x/"])

    def test_items(self) -> None:
        """Values come with their keys, over all pages, also those of many bytes."""
        kvs = self.connect()
        for key, value in (("a", 1), ("b/1", b"\xff"), ("b/2", "x" * 700_000)):
            self.wait(kvs.put(key, value))
        self.wait(kvs.put("b/3", "y" * 700_000))
        self.wait(kvs.put("b/4", None))
        found = listed(self.kind, kvs, "b/", method="items")
        long = ("b/2", "x" * 700_000), ("b/3", "y" * 700_000)
        self.assertEqual(found, [("b/1", b"\xff"), *long, ("b/4", None)])
        named = ["b/4", "b/3", "nothing", "b/2", "b/4"]
        self.assertEqual(
            list(self.wait(kvs.get_many(named)).items()),
            [("b/4", None), *reversed(long)],
        )

    def test_many_named_keys(self) -> None:
        """Any number of keys can be read by name, whatever they are called."""
        kvs = self.connect()
        names = [f"{n:03}{'/ü' * 40}" for n in range(250)]

        def fill(batch: Any) -> None:
            for name in names:
                batch.put(name, name[:3])

        write_together(self.kind, kvs, fill)
        found = self.wait(kvs.get_many(names))
        self.assertEqual(found, {name: name[:3] for name in names})
        self.assertEqual(self.wait(kvs.get_many([])), {})

    def test_update(self) -> None:
        """An update makes the new value from the present one."""
        kvs = self.connect()

        def add(baskets: list[Any]) -> list[str]:
            return sorted(set().union(*baskets, {"milk" if baskets else "tea"}))

        self.assertEqual(self.wait(kvs.update("basket", add)), ["tea"])
        self.assertEqual(self.wait(kvs.update("basket", add)), ["milk", "tea"])
        self.assertEqual(self.wait(kvs.get("basket")), ["milk", "tea"])
        with self.assertRaises(ZeroDivisionError):
            self.wait(kvs.update("basket", lambda _: 1 // 0))
        self.assertEqual(self.wait(kvs.get("basket")), ["milk", "tea"])

    def test_versions(self) -> None:
        """``versions`` says which version is shown, and which write was replaced."""
        kvs = self.connect()
        first, second = self.wait(kvs.put("k", 1)), self.wait(kvs.put("k", 2, acks=3))
        found = self.wait(kvs.versions("k", dot=first.dot))
        [version] = found.versions
        self.assertEqual((version.dot, version.value), (second.dot, 2))
        self.assertEqual((version.shown, version.deleted), (True, False))
        self.assertEqual((found.etag, found.decided_by), (second.etag, None))
        self.assertEqual(found.write, ("replaced", (0, 1, 2)))
        found = self.wait(kvs.versions("never", dot="10.0.0.1:80#" + 16 * "0" + ":1"))
        self.assertEqual((found.versions, found.write), ((), ("unknown", ())))
