"""The law of backups: what any client can store, export and import restore."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterable
from typing import Any
from urllib.parse import quote

from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.web.backup_case import (
    GONE,
    JSON,
    LINES,
    NAMES,
    ODD,
    PROXY,
    RED,
    REPLICA,
    TEXTS,
    BackupCase,
    content_and_expiry,
    line,
)
from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.crdt.contents import content_of
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.keys.validation import RESERVED, stored_key
from twisted_kvs.core.messages.requests import HIDDEN_MAX, TTL_S_MAX
from twisted_kvs.core.replica.operations.hidden_siblings import hidden_versions
from twisted_kvs.core.values import VALUE_BYTES_MAX, from_stored, to_stored
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.world.values import durable_values
from twisted_kvs.web.messages.bodies import format_time

FUTURE_US = 2 * 10**15
DEEP = b"[" * 100 + b"]" * 100

KEYS = st.text(st.characters(exclude_categories=["Cc", "Cs"]), min_size=1, max_size=200)
SCALARS = st.none() | st.booleans() | st.integers() | st.text()
TREES = st.recursive(SCALARS, lambda s: st.lists(s) | st.dictionaries(st.text(), s))
JSON_TEXTS = st.sampled_from([DEEP, b"1e400", b"9" * 5000, b'{"a":1,\r\n"a":2}']) | (
    TREES.map(lambda tree: json.dumps(tree, ensure_ascii=False).encode())
)
MEDIA_TYPES = st.sampled_from([JSON, "text/plain", 'a/b; c="\\"', "x" * 100])
EXPIRIES = st.sampled_from([0, COUNTER_MAX]) | st.integers(FUTURE_US, COUNTER_MAX)
TTLS = st.sampled_from([0, 3600, TTL_S_MAX])
FIELDS = JSON_TEXTS.map(b'"value":%b'.__mod__) | st.builds(
    lambda content, kind: (
        b'"base64":"%b","content_type":%b'
        % (b64encode(content), json.dumps(kind).encode())
    ),
    st.binary(),
    MEDIA_TYPES,
)
DATABASES = st.sampled_from([0, 1, 15])
SCORES = st.floats(allow_nan=False).map(repr)
COMMANDS = st.one_of(
    st.tuples(st.just("INCRBY"), st.integers(-(2**63), 2**63 - 1).map(str)),
    st.tuples(st.just("INCRBYFLOAT"), st.sampled_from(["0.1", "-1e-17", "1e4000"])),
    st.tuples(st.just("HSET"), TEXTS, TEXTS, TEXTS, TEXTS),
    st.tuples(st.just("HINCRBY"), st.just("n"), st.just("2")),
    st.tuples(st.just("SADD"), TEXTS, TEXTS),
    st.tuples(st.just("ZADD"), SCORES, TEXTS, SCORES, TEXTS),
)
AFTERWARDS = st.sampled_from([(), ("DEL",), ("SET", "5"), ("EXPIREAT", "2000000000")])
WRITES = st.one_of(
    st.tuples(st.just("json"), JSON_TEXTS, TTLS),
    st.tuples(st.just("raw"), st.binary(), MEDIA_TYPES, TTLS),
    st.tuples(st.sampled_from(["batch", "bulk"]), FIELDS, EXPIRIES),
    st.tuples(
        st.just("redis"),
        st.binary() | st.text().map(str.encode),
        st.just(0) | st.integers(FUTURE_US // 1000, COUNTER_MAX),
    ),
    st.just(("delete",)),
)
MERGING_WRITES = st.tuples(st.just("merging"), COMMANDS, AFTERWARDS)


def contents(writes: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Draw for each key the writes of nodes that do not reach each other."""
    plain = st.tuples(KEYS.filter(lambda key: key not in RESERVED), _some(writes))
    of_redis = writes.filter(lambda write: write[0] in {"redis", "merging"})
    marked = st.tuples(st.builds(stored_key, DATABASES, NAMES), _some(of_redis))
    return _some(plain | marked).map(dict)


def _some(items: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.lists(items, min_size=1, max_size=3)


NODES = st.sampled_from([REPLICA, PROXY])


class LawTests(BackupCase):
    """Whatever is stored returns."""

    def write(self, at: int, key: str, door: str, *what: Any) -> None:
        """Write a key as a client of this kind does."""
        name, status = quote(key, safe=""), 200
        database, raw = database_and_name(key)
        if door in {"redis", "merging"}:
            redis = self.connect(at)
            redis.ask("SELECT", str(database))
        if door == "redis":
            time = ("PXAT", str(what[1])) if what[1] else ()
            self.assertEqual(redis.ask("SET", raw, what[0], *time), "OK")
        elif door == "merging":
            for command, *words in filter(None, what):
                reply = redis.ask(command, raw, *words)
                self.assertNotIsInstance(reply, Exception)
        elif door == "delete":
            self.client().put(self.names[at], key, "deleted")
            status = self.http(at, "DELETE", f"/kv-store/{name}").status
        elif door in {"json", "raw"}:
            headers = {"kvs_ttl": str(what[-1])} if what[-1] else {}
            path, body, kind = f"/kv-store/{name}", b'{"val":%b}' % what[0], JSON
            if door == "raw":
                path, body, kind = f"/v1/raw/{name}", what[0], what[1]
            answer = self.http(at, "PUT", path, body, content_type=kind, **headers)
            status = answer.status
        else:
            time_field = (
                f',"expires":"{format_time(what[1])}"'.encode() if what[1] else b""
            )
            # One line, for a bulk load.
            fields = b" ".join(what[0].splitlines()) + time_field
            body, kind = b'{"key":%b,%b}' % (json.dumps(key).encode(), fields), LINES
            if door == "batch":
                body, kind = b'{"writes":[%b]}' % body, JSON
            status = self.http(
                at, "POST", f"/v1/{door}", body, content_type=kind
            ).status
        self.assertIn(status, (200, 201))

    def write_apart(self, content: dict[str, list[Any]]) -> None:
        """Start a cluster, and write siblings."""
        self.begin()
        for at in range(3):
            self.simulation.injector.partition(1 << at)
            for key, writes in content.items():
                if at < len(writes):
                    self.write(at, key, *writes[at])
        self.simulation.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        self.cluster.advance(2)
        for key, writes in content.items():
            self.assertEqual(len(durable_values(self.node(0))(key)), len(writes))

    @given(contents(WRITES), NODES, NODES)
    @example({"k": [("json", DEEP, 0), ("json", DEEP, 0), ("delete",)]}, PROXY, PROXY)
    @example({"k": [("delete",), ("redis", b"v", 1_800_000_000_000_000)]}, 0, 0)
    @example(
        {stored_key(n, odd): [("redis", b"%d" % n, 0)] for n in (0, 1) for odd in ODD},
        PROXY,
        PROXY,
    )
    def test_export_and_import_restore_everything(
        self, content: dict[str, list[Any]], exports: int, imports: int
    ) -> None:
        """Each replica gets the same siblings and winners, also the second time."""
        self.write_apart(content)
        saved, backup = self.stored(REPLICA, content), self.export(exports)
        self.begin()
        for _ in range(2):
            self.assertEqual(self.load(imports, backup)["result"], "success")
            for at in range(3):
                self.assertEqual(self.stored(at, content), saved)

    def shown(self, at: int, keys: Iterable[str]) -> dict[str, object]:
        """Return kind, items and expiry of the winner and of what it hides."""
        found: dict[str, object] = {}
        for key in keys:
            siblings = durable_values(self.node(at))(key)
            found[key] = [
                (content_of(value), expires)
                for value, expires in map(
                    content_and_expiry,
                    filter(None, [visible(siblings), *hidden_versions(siblings)[0]]),
                )
                if value
            ]
        return found

    @given(
        contents(st.booleans().flatmap(lambda b: MERGING_WRITES if b else WRITES)),
        NODES,
        NODES,
    )
    @example({"k": [("merging", ("INCR",), ())] * 3}, PROXY, PROXY)
    @example(
        {"k": [("merging", (c, "1", "2"), ()) for c in ("SADD", "HSET", "ZADD")]}, 0, 0
    )
    def test_values_that_merge_return_and_count_once(
        self, content: dict[str, list[Any]], exports: int, imports: int
    ) -> None:
        """
        An import restores CRDT values exactly, also if it is repeated, and if it runs
        on both sides of a partition.
        """
        self.write_apart(content)
        saved, backup = self.shown(REPLICA, content), self.export(exports)
        self.begin()
        for _ in range(2):
            self.assertEqual(self.load(imports, backup)["result"], "success")
            for at in range(3):
                self.assertEqual(self.shown(at, content), saved)
        lines = self.exported(REPLICA, "")
        self.simulation.injector.partition(0b0001)
        for at in (0, 1):
            self.assertEqual(self.load(at, backup)["result"], "success")
        self.simulation.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        again = self.exported(REPLICA, "")
        for field in ("kind", "value", "base64", "expires"):
            self.assertEqual(
                {key: one.get(field) for key, one in again.items()},
                {key: one.get(field) for key, one in lines.items()},
            )


BACKUP = line("both", RED, GONE, value="blue") + line("deleted", RED, deleted=True)


class HiddenTests(BackupCase):
    """Versions that reads do not show."""

    def setUp(self) -> None:
        self.begin()

    def test_ordinary_readers_see_none(self) -> None:
        """Without ``all=true`` the feed has what reads show, also in a shared page."""
        self.load(PROXY, BACKUP)
        for at in (REPLICA, PROXY):
            whole = self.exported(at)
            self.assertEqual(whole["both"].pop("hidden"), [RED, GONE])
            self.assertEqual(whole.pop("deleted")["hidden"], [RED])
            self.assertEqual(self.exported(at, ""), whole)

    def test_increments(self) -> None:
        """Changes since a checkpoint have the hidden versions, too."""
        checkpoint = json.loads(self.export(PROXY).splitlines()[-1])["checkpoint"]
        self.load(REPLICA, BACKUP)
        changes = self.exported(PROXY, f"all=true&since={checkpoint}")
        self.assertEqual(
            [one["hidden"] for one in changes.values()], [[RED, GONE], [RED]]
        )

    def test_no_new_actors(self) -> None:
        """The version vector does not grow with keys, siblings or loads."""
        for _ in range(2):
            self.load(
                REPLICA, b"".join(line(f"k{n}", RED, GONE, value=n) for n in range(9))
            )
        replica = self.node(REPLICA).replica
        self.assertEqual(replica.durable.vv, {replica.actor: 2 * 9 * 3})

    def test_a_write_replaces_all(self) -> None:
        """A later line replaces the hidden versions, at whichever replica."""
        self.load(PROXY, BACKUP + b'{"key": "both", "value": 1}')
        self.assertNotIn("hidden", self.exported(REPLICA)["both"])

    def test_only_new(self) -> None:
        """A key that is left alone gets no siblings."""
        self.client().put(self.names[0], "both", "mine")
        self.load(PROXY, BACKUP, if_none_match="*")
        found = self.exported(REPLICA)
        self.assertEqual([one.get("hidden") for one in found.values()], [None, [RED]])

    def test_expired_winner(self) -> None:
        """A value that has expired since the backup still hides what it had beaten."""
        self.load(PROXY, line("k", RED, value=1, expires="1600000000"))
        self.assertIsNone(self.client().get(self.names[0], "k"))
        self.assertEqual(self.exported(REPLICA)["k"]["hidden"], [RED])

    def test_renewals_count_as_one(self) -> None:
        """Of concurrent renewals of a value, a backup has the longest."""
        self.connect(0).ask("SET", "k", "v")
        self.cluster.advance(0.1)
        self.simulation.injector.partition(0b0001)
        for at, time in enumerate(("1900000000", "1800000000")):
            self.assertEqual(self.connect(at).ask("EXPIREAT", "k", time), 1)
        self.simulation.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        self.assertEqual(len(durable_values(self.node(REPLICA))("k")), 2)
        found = self.exported(REPLICA)["k"]
        self.assertEqual(
            (found["expires"], found.get("hidden")), ("1900000000.000000", None)
        )

    def test_too_large_together(self) -> None:
        """A line counts the versions that it cannot hold."""
        self.simulation.injector.partition(0b0001)
        self.cluster.advance(5)  # A large write gives a silent replica more time.
        for at in (0, 1):
            self.client().put(self.names[at], "k", "x" * (VALUE_BYTES_MAX // 2))
        self.simulation.injector.heal()
        self.cluster.advance(10, until=self.cluster.converged)
        backup = self.export(REPLICA)
        self.assertTrue(b'"omitted":1}' in backup)
        self.assertEqual(self.load(REPLICA, backup)["written"], 1)

    def test_bad_lines(self) -> None:
        """An error names the hidden version that is wrong."""
        deeper = json.loads(b"[%b]" % DEEP)
        half = "x" * (VALUE_BYTES_MAX // 2)
        for bad, words in (
            (line("k", RED, {}, value=1), "hidden[1]: there is neither"),
            (line("k", 1, value=1), "hidden[0]: it is not a JSON object"),
            (
                line("k", RED | {"ttl": 1}, value=1),
                "hidden[0]: Object contains unknown",
            ),
            (line("k", RED | GONE, value=1), "exclude each other"),
            (line("k", *[RED] * (HIDDEN_MAX + 1), value=1), "$.hidden"),
            (line("k", {"value": deeper}, value=1), "the limit is 100 levels"),
            (line("k", RED, value=deeper), "the limit is 100 levels"),
            (line("k", {"value": half}, {"value": half}, value=1), "bytes together"),
        ):
            self.assertIn(words, self.load(REPLICA, bad)["msg"])
        self.assertEqual(self.exported(REPLICA), {})


class NameTests(BackupCase):
    """Other databases, and names that are no keys of HTTP."""

    LINES = (
        b'{"key": "a", "value": 0}\n{"db": 3, "key": "a", "value": 3}\n'
        b'{"key_base64": "Yf8=", "value": 1}\n{"db": 3, "key": "", "value": 2}\n'
        b'{"db": 15, "key": "b", "value": 4, "hidden": [{"value": 5}]}\n'
    )

    def test_lines(self) -> None:
        """Only a backup has them, with a prefix or without hidden versions, too."""
        self.begin()
        self.assertEqual(self.load(PROXY, self.LINES)["written"], 5)
        with_a = {"a", (3, "a", None), (0, None, "Yf8=")}
        for at in (REPLICA, PROXY):
            self.assertEqual(set(self.exported(at, "")), {"a"})
            self.assertEqual(set(self.exported(at, "all=true&prefix=a")), with_a)
            self.assertIn("hidden", self.exported(at)[15, "b", None])
            winners = self.exported(at, "all=true&hidden=false")
            self.assertEqual(set(winners) - with_a, {(3, "", None), (15, "b", None)})
            self.assertNotIn("hidden", winners[15, "b", None])

    def test_continue_behind_the_longest_name(self) -> None:
        """A backup that was interrupted there misses no key, and repeats none."""
        self.begin()
        names = [b64encode(b"\xff" * 4095 + bytes([n])).decode() for n in range(9)]
        lines = [json.dumps({"key_base64": name, "value": 1}) for name in names]
        self.load(REPLICA, "\n".join(lines).encode())
        backup = list(map(json.loads, self.export(REPLICA).splitlines()))
        at = next(n for n, one in enumerate(backup) if one.get("live") is False)
        query = f"all=true&since={backup[at]['checkpoint']}"
        rest = [name for _, _, name in self.exported(PROXY, query)]
        before = [one["key_base64"] for one in backup[1:at]]
        self.assertEqual(sorted(before + rest), sorted(names))

    def test_bad_names(self) -> None:
        """Without ``db``, a key is checked as ever."""
        self.begin()
        for name, words in (
            ({"key": "\3a"}, "control characters"),
            ({"db": 16, "key": "a"}, "<= 15"),
            ({"db": 1}, "neither key nor key_base64"),
            ({"key": "a", "key_base64": "YQ=="}, "exclude each other"),
            ({"db": 0, "key": "a" * 4097}, "the limit is 4096"),
        ):
            text = json.dumps({**name, "value": 1}).encode()
            self.assertIn(words, self.load(REPLICA, text)["msg"])


class SizeTests(BackupCase):
    """The largest values of Redis clients."""

    def test_bytes(self) -> None:
        """
        An import restores a binary value that is too long for an HTTP client to write.
        """
        content = b"\xff" * VALUE_BYTES_MAX
        self.start(1, k=1, value_bytes_max=VALUE_BYTES_MAX)
        self.assertEqual(self.connect().ask("SET", "k", content), "OK")
        saved, backup = self.stored(0, "k"), self.export(0)
        self.start(1, k=1)
        self.assertEqual(self.load(0, backup)["written"], 1)
        self.assertTrue(self.stored(0, "k") == saved)

    def test_stored_form(self) -> None:
        """No value is stored in a form that other nodes or an import would refuse."""
        quotes = b'"' * (VALUE_BYTES_MAX * 2 // 3)
        stored = to_stored(quotes, VALUE_BYTES_MAX)
        self.assertTrue(
            len(stored) <= VALUE_BYTES_MAX and from_stored(stored) == quotes
        )
        with self.assertRaises(TooLarge):
            to_stored(b"x" * (VALUE_BYTES_MAX + 1), VALUE_BYTES_MAX)
