"""Freed disk space returns in linear time, since no vacuum searches a long list."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing
from random import Random
from typing import Any

import apsw

from tests.support.storage.commits import A, version
from tests.support.storage.sqlite.store_case import FilesCase
from twisted_kvs.core.errors import DiskFull
from twisted_kvs.storage.sqlite import file_space
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection
from twisted_kvs.storage.sqlite.tables.pieces import PieceWriter

SHORT, LONG, MIB = 256, 2048, 2**20
"""The limits for the free list in these tests, in pages; and a mebibyte."""


class FreeListTests(FilesCase):
    """Each test frees at least three times the pages of a long list."""

    def setUp(self) -> None:
        self.patch(file_space, "SHORT_LIST_PAGES", SHORT)
        self.patch(file_space, "LONG_LIST_PAGES", LONG)
        self.searched: list[int] = []
        """The length of the free list at each vacuum."""
        pragma = StoreConnection.pragma

        def note_search(connection: StoreConnection, name: str, *value: Any) -> Any:
            if name == "incremental_vacuum":
                self.searched.append(pragma(connection, "freelist_count"))
            return pragma(connection, name, *value)

        self.patch(StoreConnection, "pragma", note_search)
        self.values: dict[int, bytes] = {}
        super().setUp()

    def fill(self, count: int, size: int) -> None:
        self.values = {n: b"1" + Random(n).randbytes(size) for n in range(1, count + 1)}
        new = [version(A, n, f"k{n}", value=value) for n, value in self.values.items()]
        for start in range(0, count, step := max(MIB // size, 1)):
            self.put(*new[start : start + step])
        self.storage.clean_up_idle()

    def delete(self, counters: Iterable[int]) -> None:
        dots = [(A, n) for n in counters if self.values.pop(n)]
        for start in range(0, len(dots), 500):
            self.put(remove=dots[start : start + 500])

    def leave_long_list(self) -> None:
        """Close a store with a long free list, as release 0.9.0 may leave it."""
        self.fill(4, MIB)
        self.close()
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            connection.execute(f"CREATE TABLE old AS SELECT zeroblob({30 * MIB})")
            connection.execute("DROP TABLE old")
        self.storage = self.again()

    def assert_returned(self, *, longest: float = LONG) -> None:
        """Let the store rest; check its searches, its size and its content."""
        self.clock.pump([5] * 3)
        self.assertLessEqual(max(self.searched), longest)
        left = sum(map(len, self.values.values()))
        self.assertLess((self.path / "kvs.sqlite").stat().st_size, 1.5 * left + MIB)
        stored = {one.counter: one.value for one in self.visible()}
        self.assertTrue(stored == self.values)
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            self.assertEqual(connection.pragma("integrity_check"), "ok")

    def forbid_filler(self) -> None:
        self.patch(PieceWriter, "write_filler", lambda _: self.fail("wrote filler"))

    def test_values_in_rows(self) -> None:
        self.forbid_filler()
        self.fill(36, MIB)
        self.delete(range(1, 31))
        self.assert_returned()

    def test_values_in_pieces(self) -> None:
        self.forbid_filler()
        self.fill(12, 3 * MIB)
        self.delete(n for n in range(1, 13) if n % 4)
        self.assert_returned()

    def test_small_values(self) -> None:
        self.forbid_filler()
        self.fill(8000, 3000)
        self.delete(Random(0).sample(range(1, 8001), 7000))
        self.assert_returned()

    def test_a_whole_store_at_once(self) -> None:
        self.fill(30, MIB)
        self.finish(self.commits.of(forget_all=True))
        self.values = {}
        self.assert_returned()

    def test_long_list_at_the_start(self) -> None:
        self.leave_long_list()
        self.storage.open()
        self.assert_returned()

    def test_killed_while_writing_filler(self) -> None:
        """The next process deletes the filler that it finds."""
        self.leave_long_list()
        write, calls = PieceWriter.write_filler, iter(range(10))

        def write_some(pieces: PieceWriter) -> None:
            if next(calls, None) is None:
                raise DiskFull("this ends the maintenance")
            write(pieces)

        interrupted = self.patch(PieceWriter, "write_filler", write_some)
        self.storage.open()
        self.assertEqual([*calls], [])
        interrupted.restore()
        self.restart()
        self.assert_returned()

    def test_no_filler_on_a_nearly_full_disk(self) -> None:
        """Filler would count as used space, and the node would refuse writes."""
        self.leave_long_list()
        disk = os.statvfs_result((4096, 4096, 12_000, 9000, 9000, 9, 9, 9, 0, 255))
        self.patch(os, "statvfs", lambda path: disk)
        self.forbid_filler()
        self.storage.open()
        self.assert_returned(longest=float("inf"))
