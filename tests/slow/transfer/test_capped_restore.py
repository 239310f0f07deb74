"""A restore under a cap brings back a state that fits it, or says that it has not."""

from __future__ import annotations

import gzip
import json
import os
import random
from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import chain
from pathlib import Path
from typing import Any

import apsw

from tests.support.cli.machines import CommandsCase
from tests.support.groups.machines import Machine
from tests.support.transfer.backup_lines import (
    JOBS,
    PAGE,
    SECRET,
    Line,
    delete,
    put,
    saved,
)
from twisted_kvs.cli.commands import restore as command
from twisted_kvs.client import Client, backup
from twisted_kvs.client.results import Loaded
from twisted_kvs.core.auth.access_tokens import AccessToken
from twisted_kvs.core.auth.client_tokens import encode_token
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.transfer.backups import index as backup_index
from twisted_kvs.transfer.loads import pipes, resumed_loads


def state(lines: Iterable[Line]) -> dict[object, int]:
    """Return the length of each value that remains after these lines."""
    lengths = {
        (one.get("db", 0), one.get("key") or one["key_base64"]): (
            one.get("offset", 0) + len(one.get("value", ""))
        )
        * ("expires" not in one)
        for one in lines
        if one["type"] == "key"
    }
    return {key: length for key, length in lengths.items() if length}


ODD: Line = {"type": "key", "db": 3, "key_base64": "/w=="}
MONDAY: list[Line] = [
    *[put(f"login{n}", 3) for n in range(5)],
    *[JOBS, JOBS | {"offset": 2}, JOBS | {"offset": 4}, ODD | {"value": "x" * 9}],
    *[put(f"old{n}") for n in range(20)],
]
TUESDAY: list[Line] = [
    *[put(f"new{n}") for n in range(18)],
    *[put(f"brief{n}") for n in range(9)],
    *[JOBS, JOBS | {"offset": 2}, ODD | {"deleted": True}],
    *[delete(f"brief{n}") for n in range(9)],
    *[delete(f"old{n}") for n in range(6)],
    *[put(f"old{n}", expires="1.000000") for n in range(6, 12)],
    *[put(f"old{n}", 1) for n in range(12, 18)],
]
"""New values precede the deletes, expiries and smaller values that make room."""


class RestoreTests(CommandsCase):
    """``kvs import`` into one machine."""

    def capped(
        self, policy: str = "allkeys-lru", groups: int = 1, **more: str
    ) -> Machine:
        """Start a machine with a cap."""
        return self.machine(
            groups,
            KVS_DATA_BYTES_MAX=f"{groups}MiB",
            KVS_VALUE_BYTES_MAX="64KiB",
            KVS_EVICTION_POLICY=policy,
            **more,
        )

    def login(self, *rights: str) -> str:
        """Give the commands a token; return the file for ``KVS_AUTH_FILE``."""
        token = AccessToken("ann", frozenset(rights), "", 2**40)
        given = {"KVS_TOKEN": encode_token(token, SECRET.encode())}
        self.patch(os, "environ", os.environ | given)
        return self.file(SECRET.encode())

    def file(self, content: bytes) -> str:
        """Write a file; return its path."""
        path = Path(self.mktemp())
        path.write_bytes(content)
        return str(path)

    def pipe(self, at: Machine, pieces: Iterable[bytes], status: int = 0) -> str:
        """Import standard input, where an empty chunk is a pause; return the output."""
        self.patch(command, "arriving", lambda _: iter(pieces))
        return self.kvs(at, "import", "--overwrite", "-", status=status).output

    def assert_has(self, at: Machine, *days: list[Line]) -> None:
        """The machine has what remains of these lines, also after a while."""
        self.network.advance(2)
        lines = self.kvs(at, "export").stdout.splitlines()
        self.assertEqual(state(map(json.loads, lines)), state(chain(*days)))

    def test_files(self) -> None:
        """The files may be given together, one after the other, or again."""
        monday = self.file(saved(0, MONDAY))
        tuesday = self.file(gzip.compress(saved(1, TUESDAY)))
        for policy, groups in ("allkeys-lru", 1), ("noeviction", 1), ("allkeys-lru", 2):
            for imports in (
                [[monday, tuesday], [monday, tuesday]],
                [[monday], [tuesday]],
                [["--keep", monday, tuesday]],
            ):
                at = self.capped(policy, groups)
                for words in imports:
                    choice = [] if "--keep" in words else ["--overwrite"]
                    self.kvs(at, "import", *choice, *words)
                self.assert_has(at, MONDAY, TUESDAY)
                at.stop()

    def test_pipes(self) -> None:
        """Standard input may pause anywhere."""
        monday, tuesday = saved(0, MONDAY), saved(1, TUESDAY)
        for inputs in (
            [[monday + tuesday[:-1]]],
            [
                [
                    monday,
                    b"",
                    tuesday[:9],
                    b"",
                    tuesday[9:900_000],
                    b"",
                    tuesday[900_000:],
                ]
            ],
            [[monday], [tuesday]],
            [[saved(0, MONDAY + TUESDAY)]],
        ):
            at = self.capped()
            for pieces in inputs:
                self.pipe(at, pieces)
            self.assert_has(at, MONDAY, TUESDAY)

    def test_feed(self) -> None:
        """Changes after the first keys are written as they arrive, up to a reset."""
        at, first, later = self.capped(), put("a", 1), put("b", 2)

        def feed() -> Iterator[bytes]:
            yield from (saved(0, [first]), b"")
            self.assertEqual(at.get(first["key"]).status, 200)
            yield from (json.dumps(later).encode() + b"\n{", b"")
            self.network.advance(1)
            self.assertEqual(at.get(later["key"]).status, 200)
            yield saved(0, [])[1:]

        self.assertRegex(self.pipe(at, feed(), 2), "line 5: .* a reset")
        again = [saved(0, [first]), b"", saved(0, [])]
        self.assertRegex(self.pipe(at, again, 2), "line 4: .* a reset")

    def test_resumed(self) -> None:
        """Each load may lose its answer, and be sent again."""
        load, loads = backup.load, list[Loaded]()

        def failing(client: Client, pieces: Iterable[bytes], **more: Any) -> Loaded:
            loads.append(load(client, pieces, **more))
            if len(loads) % 2:
                raise Unanswered("no answer")
            return loads[-1]

        self.patch(backup, "load", failing)
        self.patch(resumed_loads, "LOAD_BYTES", 4 * PAGE)
        at = self.capped()
        for day, lines in enumerate([MONDAY, TUESDAY]):
            self.kvs(at, "import", "--overwrite", self.file(saved(day, lines)))
        self.assertGreater(len(loads), 12)
        self.assert_has(at, MONDAY, TUESDAY)

    def test_other_values_stay(self) -> None:
        """--keep deletes nothing, and each line counts once."""
        at, lines = self.capped(), [put("a", 1), put("b", 1)]
        self.kvs(at, "import", self.file(saved(0, lines)))
        more = self.file(saved(1, [put("a", 2), delete("b")]))
        self.kvs(at, "import", "--keep", more)
        self.assert_has(at, lines)
        said = self.kvs(at, "import", "--overwrite", "--json", more)
        self.assertEqual(
            json.loads(said.stdout), {"lines": 4, "written": 2, "skipped": 2}
        )

    def test_damaged_line(self) -> None:
        """The error names it; all before it is stored, and nothing after it."""
        lines, key = [put("a", 1), put("a", 2)], json.dumps(put("a")["key"]).encode()
        whole = saved(0, [*lines, {}, *MONDAY, delete("a"), delete("old0")])
        for end in b"", b',"valuf":1}', b',"kind":"list","length":2000,"value":null}':
            at = self.capped()
            self.pipe(at, [saved(0, MONDAY)])
            path = self.file(whole.replace(b"{}", b'{"key":' + key + end))
            said = self.kvs(at, "import", "--overwrite", path, status=2).output
            self.assertIn("line 4:", said)
            self.assert_has(at, MONDAY, lines)

    def test_refused_at_the_cap(self) -> None:
        """Each key keeps a value, and the error names the first that stays old."""
        at = self.capped("noeviction")
        old, new = ([put(f"k{n}", x) for n in range(99)] for x in (9000, PAGE))
        self.pipe(at, [saved(0, old)])
        said = self.pipe(at, [saved(0, [delete("k98"), *new, delete("other")])], 3)
        self.assertIn("import all of them again", said)
        number = int(said.partition(", line ")[2].partition(":")[0])
        self.assert_has(at, old, new[: number - 3])

    def test_suspicion(self) -> None:
        """Without a cap and admin, neither new names nor a client's delete fail."""
        at = self.machine(1, KVS_AUTH_FILE=self.login("read", "write"))
        self.pipe(at, [b'{"key":"cart/1","value":1}\n'])
        carts = self.kvs(at, "export", "cart/").stdout_bytes
        self.assertNotIn("gone", self.pipe(at, [carts.replace(b'"cart/', b'"basket/')]))
        load = backup.load

        def busy(client: Client, pieces: Iterable[bytes], **more: Any) -> Loaded:
            client.delete("basket/1")
            return load(client, pieces, **more)

        self.patch(backup, "load", busy)
        self.assertNotIn("gone", self.pipe(at, [saved(1, [put("a", 1)])]))

    def test_temporary_file(self) -> None:
        """A pipe is restored from disk, and also if that is full or read-only."""

        class Small(BytesIO):
            def write(self, data: Any) -> int:
                if self.tell() > 4 * PAGE:
                    raise OSError("full")
                return super().write(data[:999])

        def read_only(**_: object) -> None:
            raise OSError("read-only")

        self.patch(pipes, "LOAD_BYTES", 4 * PAGE)
        for fault in None, read_only, lambda **_: Small():
            if fault:
                self.patch(pipes, "TemporaryFile", fault)
            at = self.capped()
            self.assertEqual("TMPDIR" in self.pipe(at, [saved(0, MONDAY)]), bool(fault))
            self.assert_has(at, MONDAY)

    def test_no_room_for_the_index(self) -> None:
        """The lines are then written in their order."""

        def full(*_: object) -> None:
            raise apsw.FullError

        self.patch(backup_index, "BackupIndex", full)
        at = self.capped()
        self.assertIn("TMPDIR", self.pipe(at, [saved(0, MONDAY)]))
        self.assert_has(at, MONDAY)

    def test_commas_in_strings(self) -> None:
        """They do not count as items."""
        line = JOBS | {"value": ['",' * 1000]}
        with backup_index.indexed([saved(0, [line])]) as index:
            self.assertApproximates(index.stored_bytes, 2500, 500)

    def test_too_much(self) -> None:
        """Evictions are noticed, also without admin, and of earlier files' keys."""
        monday, more = saved(0, MONDAY), saved(1, TUESDAY[:3])
        for rights in ["admin"], []:
            auth = self.login("read", "write", *rights)
            for *earlier, last in [monday, more], [monday + more]:
                at = self.capped(KVS_AUTH_FILE=auth)
                for text in earlier:
                    self.kvs(at, "import", self.file(text))
                words = "import", "--overwrite", self.file(last)
                said = self.kvs(at, *words, status=5).stderr
                self.assertIn("cap has evicted", said)

    def test_index_on_disk(self) -> None:
        """An index that exceeds its memory finds the last line of each key."""
        self.patch(backup_index, "CACHE_KIB", 16)
        names = random.Random(0).choices(range(3000), k=9000)
        lines = [b'{"key":"%d","value":%d}\n' % (x, n) for n, x in enumerate(names)]
        with backup_index.indexed(lines) as index:
            kept = {*index.only(backup_index.Phase.MAY_GROW, lines)}
        kept.remove(backup_index.SKIPPED)
        self.assertEqual(kept, {*dict(zip(names, lines, strict=True)).values()})
