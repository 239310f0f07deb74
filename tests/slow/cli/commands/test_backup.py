"""``kvs import``: which files it accepts, and which lines it sends."""

from __future__ import annotations

import gzip
import json
import lzma
import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.commands.restore import _naming_lines, arriving
from twisted_kvs.client.connections.http1 import BODY_BYTES_MAX
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.core.payload import Checkpoint, PayloadCodec
from twisted_kvs.transfer.backups.files import (
    BackupChain,
    choose_backups,
    increment_header,
    locate_line,
    pieces_of,
    read_backup,
)
from twisted_kvs.transfer.backups.foreign_files import describe

RESET = '{"type":"reset"}'


def key(name: str) -> str:
    """Return a line about a key."""
    return json.dumps({"type": "key", "key": name, "value": 1})


def end(checkpoint: str, *, live: bool = True) -> str:
    """Return a line with a checkpoint."""
    return json.dumps({"type": "checkpoint", "checkpoint": checkpoint, "live": live})


class FileTests(SynchronousTestCase):
    """Reading and choosing files."""

    def file(self, *lines: str, last: str = "\n") -> str:
        """Write a file; return its path."""
        return self.save(("\n".join(lines) + last).encode())

    def save(self, content: bytes) -> str:
        """Write any file; return its path."""
        path = Path(self.mktemp())
        path.write_bytes(content)
        return str(path)

    def test_incomplete_files(self) -> None:
        """A file that is not a complete backup is refused."""
        for lines, last in (
            ([], ""),
            ([RESET, key("a")], "\n"),
            ([RESET, key("a"), end("c1", live=False)], "\n"),
            ([RESET, key("a"), end("c1")[:-1]], "\n"),
            ([RESET, "[]"], "\n"),
        ):
            with self.assertRaises(BadRequest):
                read_backup(self.file(*lines, last=last))

    def test_broken_connection(self) -> None:
        """The error names the file, and says what to do."""
        path = self.file(RESET, end("c1"))

        def load() -> None:
            with _naming_lines([read_backup(path)]):
                raise Unanswered("reset")

        error = self.assertRaises(Unanswered, load)
        self.assertEqual(str(error), f"{path}: reset; import all of it again")

    def test_joined_backups(self) -> None:
        """In one file or pipe, too, each backup must continue the one before it."""
        full = [RESET, key("a"), end("c1")]
        first = [increment_header("c1").decode().strip(), key("b"), end("c2")]
        second = [increment_header("c2").decode().strip(), key("c"), end("c3")]
        for lines, sent, is_whole in (
            ([*full, *first, *second], 9, True),
            ([*first, *second], 6, True),
            ([*full, *second], 4, False),
            ([*full[:2], *first], 3, False),
            ([*full, *first[:2]], 5, False),
            ([*full, key("b")], 4, False),
        ):
            text = "\n".join(lines).encode()
            for size in (1, 7, len(text)):
                pipe = BackupChain()
                pieces = (text[at : at + size] for at in range(0, len(text), size))
                passed = b"".join(pipe.until_gap(pieces)).decode().splitlines()
                self.assertEqual(passed, lines[:sent])
                self.assertEqual(pipe.is_complete and not pipe.gap, is_whole)
            if is_whole:
                self.assertEqual(read_backup(self.save(text)).checkpoint, "c3")
            else:
                self.assertRaises(BadRequest, read_backup, self.save(text))

    def test_files_of_other_programs(self) -> None:
        """Files saved by editors or gzip are read; errors name the damage."""
        line = '{"type":"key","key":"\u00e4\u2028\U0001f600","value":1}'
        good = "\n".join([RESET, line, end("c1"), ""]).encode()
        more = self.file(end("c1"), key("b"), end("c2"))
        mark = "\ufeff".encode()
        for saved in (
            good[:-1],
            good + b"\n \n",
            mark + good,
            good.replace(b"\n", b"\r\n"),
            good.replace(b"\n", b"\r"),
            gzip.compress(mark + good),
            *[good.decode().encode(f"utf-{n}") for n in ("16", "16-le", "16-be", "32")],
            gzip.compress(good.replace(b"\n", b"\r\n").decode().encode("utf-16")),
        ):
            path = self.save(saved)
            chosen = choose_backups([read_backup(path), read_backup(more)])
            lines = b"".join(pieces_of(chosen)).splitlines()
            sent = [json.loads(line) for line in lines if line.strip()]
            self.assertEqual((len(sent), sent[0]), (5, json.loads(line)))
        for damaged, word in (
            (good.decode().encode("utf-16")[:-1], "UTF-16 from line 3 on: it is cut"),
            (good.decode().encode("cp1252", "ignore"), "UTF-8 from line 2 on"),
            (good[:-9], "its end is missing"),
            (good[:-1] + b",", "last line is no valid checkpoint"),
            (good + b"Done.\n", "ends with 'Done.'"),
            (lzma.compress(good), "unpack"),
            (gzip.compress(good)[:-1], "end"),
            (gzip.compress(good)[:-9] + b"x" * 9, "damaged"),
        ):
            with self.assertRaisesRegex(BadRequest, word):
                read_backup(self.save(damaged))

    def test_files_of_other_stores(self) -> None:
        """The message says what a file is, and what is expected."""
        consul = '[\n\t{\n\t\t"key": "a",\n\t\t"flags": 0,\n\t\t"value": ""\n\t}\n]'
        for content, words in (
            (consul.encode(), "Consul"),
            (consul.encode("utf-16"), "Consul"),
            (gzip.compress(consul.encode("utf-8-sig")), "Consul"),
            (b'{"header":{"revision":2},"kvs":[{"key":"YQ=="}],"count":1}', "etcd"),
            (bytes(16) + b"\xed\xda\x0c\xed", "snapshot of etcd"),
            (b"REDIS0011\xfa\x09redis-ver", "RDB"),
            (b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", "append-only"),
            (b'{"db":0,"key":"a","ttl":-1,"type":"string","value":"b"}', "redis-dump"),
            (b"SQLite format 3\0\x10\0", "SQLite"),
            (b"key;value\r\ncolour;gr\xfcn\r\n", "CSV"),
            (b'{\n  "type": "reset"\n}\n', "indented"),
            (b'{"key": "colour", "value": "green"}\n', "bulk load"),
            (f"[{RESET}, {key('a')}]".encode(), "a JSON array"),
            (b"hello", "no backup"),
            (b"\n", "empty"),
        ):
            with self.subTest(words), self.assertRaises(BadRequest) as caught:
                read_backup(self.save(content))
            self.assertRegex(str(caught.exception), f"{words}.*kvs import")

    def test_beginning_of_standard_input(self) -> None:
        """Lines of a backup are taken for nothing else; UTF-16 is named."""
        text = "\n".join([key("a"), key("b"), ""])
        self.assertEqual(describe(text.encode("utf-8-sig")), "")
        self.assertIn("UTF-16", describe(text.encode("utf-16")))

    def test_file_without_line_breaks(self) -> None:
        """A file without line breaks is not read into memory as a whole."""
        path = Path(self.mktemp())
        with path.open("wb") as file:
            file.write(f"{RESET}\n".encode())
            file.truncate(len(RESET) + BODY_BYTES_MAX + 1)
        with self.assertRaisesRegex(BadRequest, "line 2 is too long"):
            read_backup(str(path))

    def test_pipes(self) -> None:
        """A pipe is refused, because a file is read twice."""
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        os.write(writing, "\n".join([RESET, end("c1"), ""]).encode())
        os.close(writing)
        with self.assertRaises(BadRequest):
            read_backup(f"/dev/fd/{reading}")

    def test_standard_input(self) -> None:
        """Each part is passed on when it arrives, and an empty one while none does."""
        reading, writing = os.pipe()
        with os.fdopen(reading, "rb") as file:
            pieces = arriving(file)
            os.write(writing, b"a")
            self.assertEqual(next(pieces), b"a")
            self.assertEqual(next(pieces), b"")
            os.write(writing, b"b")
            os.close(writing)
            self.assertEqual(list(pieces), [b"b"])

    def test_begins_with_the_last_reset(self) -> None:
        """Lines before the last reset are skipped; errors name lines of the files."""
        old = self.file(RESET, key("old"), end("c1"))
        new = self.file(end("c1"), key("x"), '{"type": "reset"}', key("a"), end("c2"))
        more = self.file(end("c2"), key("b"), end("c3"))
        chosen = choose_backups([read_backup(path) for path in (old, new, more)])
        self.assertEqual([backup.path for backup in chosen], [new, more])
        lines = b"".join(pieces_of(chosen)).decode().splitlines()
        self.assertEqual(lines, [key("a"), end("c2"), end("c2"), key("b"), end("c3")])
        self.assertEqual(locate_line(chosen, 1), (new, 4))
        self.assertEqual(locate_line(chosen, 4), (more, 2))
        self.assertEqual(locate_line(chosen, 6), (more, 4))

    def test_gaps(self) -> None:
        """Changes are refused if those before them are missing."""
        full = self.file(RESET, key("a"), end("c1"))
        later = self.file(end("c2"), key("b"), end("c3"))
        with self.assertRaises(BadRequest):
            choose_backups([read_backup(full), read_backup(later)])
        self.assertEqual(len(choose_backups([read_backup(later)])), 1)

    def test_wrong_order(self) -> None:
        """Changes that are named before their backup are refused, not skipped."""
        full = self.file(RESET, key("a"), end("c1"))
        tuesday = self.file(end("c1"), key("b"), end("c2"))
        wednesday = self.file(end("c2"), key("c"), end("c3"))
        later = self.file(RESET, key("d"), end("c4"))
        for order in ((tuesday, full), (wednesday, tuesday, full)):
            with self.assertRaises(BadRequest):
                choose_backups([read_backup(path) for path in order])
        # The order of a shell; files before the last full backup are not needed.
        chosen = choose_backups([read_backup(path) for path in (full, tuesday, later)])
        self.assertEqual([backup.path for backup in chosen], [later])

    def test_different_prefixes(self) -> None:
        """Backups of different prefixes cannot be imported together."""
        codec = PayloadCodec(Secrets([DEFAULT_SECRET]))
        paths = []
        for prefix in ("cart/", "user/"):
            checkpoint = codec.encode_checkpoint(Checkpoint(prefix, {}, {}))
            paths.append(self.file(RESET, key(f"{prefix}1"), end(checkpoint)))
        cart, user = map(read_backup, paths)
        self.assertEqual((cart.prefix, user.prefix), ("cart/", "user/"))
        with self.assertRaises(BadRequest):
            choose_backups([cart, user])
