"""No writer loads or keeps more than a few of the long values that it touches (R64)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from twisted.internet.defer import ensureDeferred

from tests.support.protocol.loads import FEW, KEYS, STORED, Loads, LoadsCase, Words
from tests.support.resp.foreign_keys import KEY, example
from tests.support.resp.notifications import PATTERN, told
from tests.support.web.backup_case import JSON, LINES, BackupCase
from twisted_kvs.commands.command import Command
from twisted_kvs.commands.table import KEY_COMMANDS, UNNAMED
from twisted_kvs.core.crdt.contents import Content, ValueKind, pack_content
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.eviction import evictor
from twisted_kvs.links.ends.store import LinkStore

NEED_NO_VALUE = {"exists", "touch", "type", "strlen", "watch", "del", "unlink"}
NEED_NO_VALUE |= {"set", "setex", "psetex", "setnx", "mset", "msetnx"}
NEED_THE_TTL = {"ttl", "pttl", "expiretime", "pexpiretime"}
"""These load nothing of a lone string, but must compare two renewals of it."""
RENEW = {"expire", "pexpire", "expireat", "pexpireat", "persist"}
HOLD_STRINGS = {"rename", "renamenx", "copy", "move"}
HOLD_STRINGS |= {"incr", "decr", "incrby", "decrby", "incrbyfloat"}
"""These put a stored value into a write, which counts for the limit of their step."""
_LATER = {"1": 4 * 10**12}
COMMANDS = [one for one in KEY_COMMANDS.values() if one.keys is not UNNAMED]


def calls_of(command: Command[Any, Any], keys: list[str]) -> Iterator[Words]:
    """Yield a call for each key; a second key is one that has no value."""
    for key in keys:
        names = iter([key, f"new:{key}", f"third:{key}"])
        words = [next(names) if one is KEY else one for one in example(command)]
        yield tuple(
            [_LATER.get(w, w) for w in words] if command.name in RENEW else words
        )


class CommandTests(LoadsCase):
    """Each command of the table, in one transaction over all keys."""

    def walk(self, kind: str, *, siblings: bool) -> None:
        self.begin()
        names = {one.name if one.writes else "read" for one in COMMANDS}
        keys = {name: [f"{name}:{at}" for at in range(KEYS)] for name in sorted(names)}
        self.store(kind, [k for own in keys.values() for k in own], siblings=siblings)
        for command in COMMANDS:
            name, own = command.name, keys[command.name if command.writes else "read"]
            if name == "watch":
                self.assertEqual(self.line.ask("WATCH", *own, limit_s=30), "OK")
                reply = self.transact([("PING",)])
            else:
                reply = self.transact(list(calls_of(command, own)))
            self.assertIsInstance(reply, list, name)
            self.cluster.advance(0.3)
            self.check(name, kind, siblings=siblings)
            self.reset()

    def check(self, name: str, kind: str, *, siblings: bool) -> None:
        unread = NEED_NO_VALUE | (set() if siblings else NEED_THE_TTL)
        if kind == "string" and name in unread:
            self.assertEqual(self.loads[0].total, 0, name)
        for loads in self.loads:
            self.assertLessEqual(loads.in_one_turn, FEW, name)
            self.assertLessEqual(loads.total, 8 * KEYS * STORED, name)
            if not (kind == "string" and name in HOLD_STRINGS):
                self.assertLessEqual(loads.kept, FEW, name)

    def test_strings(self) -> None:
        self.walk("string", siblings=False)

    def test_strings_with_siblings(self) -> None:
        self.walk("string", siblings=True)

    def test_hashes(self) -> None:
        self.walk("hash", siblings=False)

    def test_hashes_with_siblings(self) -> None:
        self.walk("hash", siblings=True)

    def test_lists(self) -> None:
        self.walk("list", siblings=False)

    def test_lists_with_siblings(self) -> None:
        self.walk("list", siblings=True)


class SubscriberTests(LoadsCase):
    """A client listens to keyspace events."""

    def test_renewals(self) -> None:
        """No replica loads the values to find the events of EXPIRE."""
        self.begin()
        self.store("string", keys := [f"file:{at}" for at in range(KEYS)])
        self.connect(0).ask("PSUBSCRIBE", PATTERN)
        self.cluster.advance(1)
        self.reset()
        self.transact([("EXPIRE", key, 4 * 10**6) for key in keys])
        self.cluster.advance(1)
        self.assertLessEqual(max(one.in_one_turn for one in self.loads), FEW)


class WriterTests(LoadsCase):
    """Each other way to replace the values of many keys; a subscriber listens."""

    kind, siblings = "string", False
    keys = [f"file:{at}" for at in range(KEYS)]
    http = BackupCase.http

    def prepare(self, policy: str = "noeviction", **tuned: Any) -> None:
        self.begin(policy, **tuned)
        self.store(self.kind, self.keys, siblings=self.siblings)

    def finish(self, left: int, *, is_blind: bool = True) -> None:
        """:param is_blind: whether a string is replaced without a look at its TTL."""
        if self.kind == "string" and is_blind:
            self.cluster.advance(0.3)
            self.assertEqual(self.loads[0].total, 0)
        self.cluster.advance(10)
        self.assert_bounded()
        self.assertTrue(self.cluster.converged())
        self.assertEqual(self.connect(0).ask("EXISTS", *self.keys, limit_s=9), left)

    def post(self, path: str, body: str, content_type: str) -> None:
        answer = self.http(0, "POST", path, body.encode(), content_type=content_type)  # type: ignore[misc]  # needs only a cluster
        self.assertEqual(answer.status, 200, answer.body)

    def batch(self, **fields: object) -> None:
        writes = [{"key": key, **fields} for key in self.keys]
        self.post("/v1/batch", json.dumps({"writes": writes}), JSON)

    def test_batch_that_deletes(self) -> None:
        self.prepare()
        self.batch(deleted=True)
        self.finish(0)

    def test_batch_that_overwrites(self) -> None:
        self.prepare()
        self.batch(value="short")
        self.finish(KEYS)
        self.assertEqual(self.line.ask("MGET", *self.keys), [b"short"] * KEYS)

    def test_import_of_hashes(self) -> None:
        self.prepare()
        lines = [{"key": key, "kind": "hash", "value": {"a": "b"}} for key in self.keys]
        self.post("/v1/bulk", "\n".join(map(json.dumps, lines)), LINES)
        self.finish(KEYS, is_blind=not self.siblings)
        self.assertEqual(self.line.ask("HGETALL", self.keys[-1]), [b"a", b"b"])

    def test_import_of_lists(self) -> None:
        self.prepare()
        lines = [{"key": key, "kind": "list", "value": ["a"]} for key in self.keys]
        self.post("/v1/bulk", "\n".join(map(json.dumps, lines)), LINES)
        self.finish(KEYS, is_blind=not self.siblings)
        self.assertEqual(self.line.ask("LRANGE", self.keys[-1], 0, -1), [b"a"])

    def test_mirror(self) -> None:
        self.prepare(data_bytes_max=10**8)
        small = pack_content(Content(ValueKind.HASH, {b"a": b"b"}))
        writes = [Write(key, small) for key in self.keys]
        writing = LinkStore(self.node(0)).write(*writes, for_mirror=True)
        self.cluster.wait(ensureDeferred(writing))
        self.finish(KEYS, is_blind=not self.siblings)

    def test_script(self) -> None:
        self.prepare()
        script = "for _, key in ipairs(KEYS) do redis.call('DEL', key) end"
        self.assertIsNone(self.line.ask("EVAL", script, KEYS, *self.keys, limit_s=30))
        self.finish(0)

    def test_flush(self) -> None:
        self.prepare()
        self.assertEqual(self.line.ask("FLUSHDB", limit_s=30), "OK")
        self.finish(0, is_blind=not self.siblings)

    def test_delete_beside_a_subscriber(self) -> None:
        self.prepare()
        subscriber = self.connect(0)
        subscriber.ask("PSUBSCRIBE", PATTERN)
        self.cluster.advance(1)
        self.assertEqual(self.line.ask("DEL", *self.keys, limit_s=30), KEYS)
        self.finish(0, is_blind=not self.siblings)
        self.assertEqual(
            sorted(told(subscriber)), sorted(f"{k} del" for k in self.keys)
        )

    def test_eviction(self) -> None:
        self.patch(evictor, "SLICE_BYTES", 2 * STORED)
        self.patch(evictor, "TURN_SLICES", 1)
        self.prepare("allkeys-lru", data_bytes_max=3 * KEYS * STORED)
        self.store("string", [f"new:{at}" for at in range(6 * KEYS)])
        self.assertIn(self.line.ask("EXISTS", *self.keys, limit_s=9), range(KEYS // 2))

    def test_catch_up(self) -> None:
        """A replica returns, and gets all tombstones in one small delta."""
        self.prepare()
        self.cluster.kill(self.names[1])
        self.cluster.advance(5)
        self.assertEqual(self.line.ask("DEL", *self.keys, limit_s=30), KEYS)
        self.cluster.start([self.names[1]], view=self.names)
        self.loads[1] = Loads(self.node(1))
        self.finish(0)
        self.assertEqual(self.loads[1].total, 0)


class SiblingStringTests(WriterTests):
    """Each string has two renewals as siblings."""

    siblings = True


class HashTests(WriterTests):
    """Each key is a hash with one long field."""

    kind = "hash"


class SiblingHashTests(WriterTests):
    """Each hash has two siblings."""

    kind, siblings = "hash", True


class ListTests(WriterTests):
    """Each key is a list with one long element."""

    kind = "list"


class SiblingListTests(WriterTests):
    """Each list has two siblings."""

    kind, siblings = "list", True
