"""An import replaces keys only if asked to, but goes on with its own work."""

from __future__ import annotations

import gzip
import json
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.support.cli.machines import CommandsCase
from tests.support.groups.machines import Machine
from tests.support.transfer.backup_lines import JOBS, SECRET, delete, put, saved
from tests.support.transfer.foreign_exports import EXPORTS
from twisted_kvs.cli.commands import restore as command
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.transfer.backups.files import increment_header
from twisted_kvs.transfer.loads import resumed_loads

EVERY_KIND = (
    "SET text x EX 9000",
    "INCRBY invoice 100",
    "HSET user password old name ann",
    "HEXPIRE user 9000 FIELDS 1 name",
    "SADD tags a b c",
    "ZADD scores 1.5 a 2 b",
    "RPUSH orders a b c",
    "XADD events 1-1 f v",
    "XADD events 2-1 f v",
    "XGROUP CREATE events workers 0",
    "XREADGROUP GROUP workers ann COUNT 1 STREAMS events >",
)
NEWER_WRITES = (
    "SET other x",
    "EXPIRE text 5000",
    "INCR invoice",
    "HSET user password new",
    "HPERSIST user FIELDS 1 name",
    "SREM tags a",
    "ZINCRBY scores 1 a",
    "RPOP orders",
    "LPUSH orders new",
    "XACK events workers 1-1",
    "XREADGROUP GROUP workers ann STREAMS events >",
)


def library(name: str, function: str, result: int = 1) -> dict[str, Any]:
    """Return the line of a library with one function."""
    code = (
        f"#!lua name={name}\n"
        f"redis.register_function('{function}', function() return {result} end)"
    )
    functions = [{"name": function}]
    return {"type": "library", "name": name, "code": code, "functions": functions}


class ExistingKeysTests(CommandsCase):
    """``kvs import`` into a machine that has keys."""

    def setUp(self) -> None:
        super().setUp()
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.patch(command, "arriving", lambda file: iter([file.read()]))

    def file(self, name: str, content: bytes) -> str:
        (self.directory / name).write_bytes(content)
        return str(self.directory / name)

    def filled(self, lines: Iterable[dict[str, Any]], groups: int = 1) -> Machine:
        at = self.machine(groups)
        self.kvs(at, "import", "-", text="\n".join(map(json.dumps, lines)))
        return at

    def source(self, *large: dict[str, Any]) -> tuple[Machine, bytes]:
        """Return a machine with a value of each kind, and its backup."""
        at = self.filled([library("lib", "f"), *large])
        for words in EVERY_KIND:
            self.kvs(at, "run", *words.split())
        return at, self.kvs(at, "export").stdout_bytes

    def content(self, at: Machine) -> list[str]:
        """Return the lines of an export, without what only describes the writes."""
        lines = [*map(json.loads, self.kvs(at, "export").stdout.splitlines())]
        other = {"etag", "timestamp", "node_id"}
        return sorted(
            json.dumps({name: one[name] for name in sorted(one.keys() - other)})
            for one in lines
            if one["type"] in ("key", "library")
        )

    def assert_refused(self, at: Machine, *words: str, text: str = "") -> str:
        before = self.content(at)
        said = self.kvs(at, "import", *words, text=text, status=2).stderr
        self.assertIn("nothing was written", said)
        self.assertEqual(self.content(at), before)
        return said

    def test_newer_writes(self) -> None:
        """After a restore, any write of a client stops the same import."""
        _, backup = self.source()
        at, path = self.machine(1), self.file("backup", backup)
        self.kvs(at, "import", path)
        for words in NEWER_WRITES:
            self.kvs(at, "import", path)
            self.kvs(at, "run", *words.split())
            self.assertRegex(self.assert_refused(at, path), "--keep.*--overwrite")
            self.assert_refused(at, "-", text=backup.decode())
            self.kvs(at, "import", "--overwrite", path)
            self.kvs(at, "run", "DEL", "other")

    def test_original_keys(self) -> None:
        """Finished orders do not return to the cluster from which they were saved."""
        at, backup = self.source()
        self.kvs(at, "run", "DEL", "orders")
        self.assert_refused(at, self.file("backup", backup))

    def test_broken_off(self) -> None:
        """The same command goes on, after whichever line the first one has ended."""
        items = [str(n) for n in range(2100)]
        old, backup = self.source(
            {"key": "long", "kind": "list", "value": items[:900]},
            {"key": "long", "kind": "list", "value": items[900:1800], "offset": 900},
            {"key": "wide", "kind": "set", "value": items[:900]},
            {"key": "wide", "kind": "set", "value": items[900:1800], "offset": 900},
        )
        lines, path = backup.splitlines(keepends=True), self.file("backup", backup)
        ends = [n for n, line in enumerate(lines) if b'"offset"' in line]
        self.assertGreater(len(ends), 1)
        for number, end in enumerate([2, *ends, len(lines) - 1]):
            at = self.machine(1 + number % 2)
            self.kvs(at, "import", "-", text=b"".join(lines[:end]).decode(), status=2)
            if number % 3:
                self.kvs(at, "import", path)
            else:
                self.kvs(at, "import", "-", text=backup.decode())
            self.assertEqual(len(self.content(at)), len(self.content(old)))
            self.assertEqual(self.kvs(at, "run", "LLEN", "long").stdout, "1800\n")
            self.assertEqual(self.kvs(at, "run", "SCARD", "wide").stdout, "1800\n")
            at.stop()

    def test_chain(self) -> None:
        """Incremental backups follow one by one, until a client writes."""
        days = [[put(x, 1) for x in "abde"], [put("a", 2), delete("b")], [put("c", 3)]]
        texts = [saved(day, lines) for day, lines in enumerate(days)]
        monday = self.file("monday", gzip.compress(texts[0]))
        tuesday, wednesday = self.file("tue", texts[1]), self.file("wed", texts[2])
        at = self.machine(2)
        self.assertIn("lacks 2 writes", self.assert_refused(at, tuesday))
        self.kvs(at, "import", monday)
        self.assert_refused(at, wednesday)
        for path in tuesday, tuesday, wednesday:
            self.kvs(at, "import", path)
        self.assertEqual(len(self.content(at)), 4)
        self.assert_refused(at, monday)
        self.kvs(at, "put", put("c")["key"], "an order of today")
        self.assert_refused(at, wednesday)

    def test_skipped_deletes(self) -> None:
        """A backup that was not imported is noticed also if it only deletes."""
        days = [[put("a", 1), put("b", 1)], [delete("b")], [put("c", 1)]]
        paths = [self.file(str(day), saved(day, x)) for day, x in enumerate(days)]
        at = self.machine(1)
        self.kvs(at, "import", paths[0])
        self.assertIn("name them, too", self.assert_refused(at, paths[2]))
        self.kvs(at, "import", *paths[1:])
        self.assertEqual(len(self.content(at)), 2)

    def test_changes_alone(self) -> None:
        """Without the earlier backups, an import cannot end with 0 by mistake."""
        at, path = self.machine(1), self.file("tuesday", saved(1, [put("a", 1)]))
        self.assertIn("not in its directory", self.assert_refused(at, path))
        self.kvs(at, "import", "--overwrite", path, status=5)
        self.kvs(at, "import", "--overwrite", path)

    def test_deletes_are_unknown(self) -> None:
        """An incremental backup that has all keys leaves deleted keys, and says so."""
        monday = self.file("monday", saved(0, [put("a", 1), put("b", 1)]))
        whole = saved(0, [put("a", 2)]).replace(b'"c0"', b'"c1"')
        tuesday = self.file("tuesday", increment_header("c0") + whole)
        at = self.machine(1)
        self.kvs(at, "import", monday)
        said = self.kvs(at, "import", tuesday, status=5).stderr
        self.assertIn("1 deleted keys stay", said)
        self.kvs(at, "import", "--overwrite", tuesday, status=5)
        self.kvs(self.machine(1), "import", tuesday)

    def test_prefix_in_all_databases(self) -> None:
        """Only keys under the backup's prefix count, also after it was edited."""
        old = self.filled([{"key": "cart/1", "value": 1}])
        backup = self.kvs(old, "export", "cart/").stdout
        path = self.file("carts", backup.encode())
        for groups in 1, 2:
            others = [{"key": "user/1", "value": 2}, library("lib", "f")]
            at = self.filled(others, groups)
            self.assert_refused(at, "-", text=backup.replace('"cart/', '"user/'))
            self.kvs(at, "import", "-", text=backup)
            self.kvs(at, "put", "--db", "15", "cart/2", "x")
            self.assertIn("database 15", self.assert_refused(at, path))

    def test_libraries(self) -> None:
        """A library stops the import if that would replace it, or its function."""
        path = self.file("backup", saved(0, [library("lib", "f")]))
        for other in library("lib", "f", 2), library("other", "F"):
            self.assertIn(
                "the library", self.assert_refused(self.filled([other]), path)
            )
        self.kvs(self.filled([library("other", "g")]), "import", path)

    def test_lines_and_other_stores(self) -> None:
        """Consul's keys go to database 0, so other databases do not count."""
        at, consul = self.filled([{"db": 3, "key": "a", "value": 1}]), "consul.json"
        self.assert_refused(at, "-", text='{"db": 3, "key": "a", "value": 2}')
        for _ in range(2):
            self.kvs(at, "import", str(EXPORTS / consul), status=5)  # It has flags.
        self.kvs(at, "put", "new", "x")
        self.assert_refused(at, str(EXPORTS / consul))

    def test_token_that_may_not_read(self) -> None:
        """It cannot tell whether the cluster has keys, so it needs --overwrite."""
        token = AccessToken("ann", frozenset({"write"}), "", 2**40)
        given = {"KVS_TOKEN": encode_token(token, SECRET.encode())}
        self.patch(os, "environ", os.environ | given)
        auth = self.file("auth", SECRET.encode())
        path = self.file("backup", saved(0, [put("a", 1)]))
        at = self.machine(1, KVS_AUTH_FILE=auth)
        self.assertIn("--overwrite", self.kvs(at, "import", path, status=3).stderr)
        self.assertEqual(self.kvs(at, "import", "--overwrite", path).stderr, "")
        cap = {"KVS_DATA_BYTES_MAX": "99MiB", "KVS_EVICTION_POLICY": "allkeys-lru"}
        at = self.machine(1, KVS_AUTH_FILE=auth, **cap)
        self.kvs(at, "import", "--overwrite", path, status=5)
        line = json.dumps(put("a", 1))
        said = self.kvs(at, "import", "--overwrite", "-", text=line, status=5).stderr
        self.assertIn("may have evicted", said)

    def test_silent_member(self) -> None:
        """It may have keys that the others lack."""
        first, second = self.cluster(2, 1, 2)
        second.stop()
        path = self.file("backup", saved(0, [put("a", 1)]))
        self.assertIn("--keep", self.kvs(first, "import", path, status=3).stderr)

    def test_endless_pipe(self) -> None:
        """Changes after the first keys are written, also under a prefix."""
        at = self.filled([put("a", 1)])
        later = json.dumps(put("a", 2)).encode() + b"\n" + saved(1, []).split(b"\n")[1]
        pieces = [saved(0, [put("a", 1)]), b"", later]
        self.patch(command, "arriving", lambda _: iter(pieces))
        self.kvs(at, "import", "-")
        self.assertEqual(self.kvs(at, "get", put("a")["key"]).stdout, "xx\n")

    def test_keep_writes_the_last_value(self) -> None:
        """That holds also if the backups need several loads."""
        self.patch(resumed_loads, "LOAD_BYTES", 1)
        monday = self.file("monday", saved(0, [put("a", 1), put("b", 1)]))
        tuesday = self.file("tuesday", saved(1, [put("c", 1), put("a", 2)]))
        at = self.machine(1)
        self.kvs(at, "import", "--keep", monday, tuesday)
        self.assertEqual(self.kvs(at, "get", put("a")["key"]).stdout, "xx\n")

    def test_keep_follows_a_pipe(self) -> None:
        """Later lines change the keys that the same import has written."""
        self.patch(resumed_loads, "LOAD_BYTES", 1)
        monday = saved(0, [put("a", 1), put("b", 1), put("old", 1)])
        tuesday = saved(1, [put("c", 1), put("a", 2), delete("b"), put("old", 2)])
        changes = tuesday.partition(b"\n")[2]
        for pieces in (
            [monday, b"", tuesday],
            [monday + changes],
            [monday.partition(b"\n")[2], changes],
        ):
            at = self.filled([put("old", 3)], groups=2)
            self.patch(command, "arriving", lambda _, given=pieces: iter(given))
            self.kvs(at, "import", "--keep", "-")
            sizes = [len(json.loads(one)["value"]) for one in self.content(at)]
            self.assertEqual(sizes, [2, 1, 3])
            self.patch(command, "arriving", lambda file: iter([file.read()]))

    def test_keep_names_a_list_without_its_end(self) -> None:
        """The list stays as it is, since a worker may have shortened it."""
        path = self.file("backup", saved(0, [JOBS, JOBS | {"offset": 2}]))
        at = self.filled([JOBS])
        said = self.kvs(at, "import", "--keep", path, status=5).stderr
        self.assertIn("'jobs' in database 0: the cluster has only the beginning", said)
        self.kvs(at, "delete", "jobs")
        self.kvs(at, "import", "--keep", path)
