"""Rows of small commits, which wait until many can be moved together."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from dataclasses import replace

from msgspec import structs

from twisted_kvs.core.values import DAMAGED
from twisted_kvs.storage import fresh

from . import test_sqlite
from .commits import A, dots, hash_of, listed, run_of, version


class FreshTests(test_sqlite.SqliteCase):
    """Small commits in a store of the present format."""

    def setUp(self) -> None:
        super().setUp()
        # The first commit of a process never counts as small.
        self.put()

    def waiting(self) -> int:
        """Return how many versions wait to be moved."""
        with closing(sqlite3.connect(self.path / "kvs.sqlite")) as connection:
            return int(connection.execute("SELECT count(*) FROM fresh").fetchone()[0])

    def test_removed_versions_leave_the_checksum(self) -> None:
        """It is right if a commit brings the versions along, also a damaged one."""
        old = run_of(A, range(1, 21), keys=20)
        self.put(*old)
        for first, damaged in ((21, False), (41, True)):
            new = run_of(A, range(first, first + 20), keys=20)
            if damaged:
                old[0] = structs.replace(old[0], value=DAMAGED)
            commit = self.commits.of(insert=new, remove=dots(old))
            self.finish(replace(commit, removed=tuple(old)))
            self.assertEqual(self.storage.result.live_hash, hash_of(new))
            self.assertEqual(self.storage.count(), 20)
            old = new
        self.restart()
        self.assertEqual(dots(listed(self.storage.snapshot())), dots(old))

    def test_large_values_are_moved_sooner(self) -> None:
        """Commits never wait for a move of hundreds of megabytes."""
        value, most = b"1" * fresh.SMALL_BYTES, 0
        for counter in range(1, 100):
            self.put(version(A, counter, f"k{counter}", value=value))
            most = max(most, self.waiting())
        self.assertTrue(2**20 < most * len(value) < 4 * 2**20, most)

    def test_a_large_store_moves_fewer_at_once(self) -> None:
        """There each row is on a page of its own, so a move takes longer."""
        self.patch(fresh, "LARGE_STORE_ROWS", 30)
        self.patch(fresh, "LARGE_FRESH_MAX", 10)
        self.put(*run_of(A, range(1, 21)))
        self.assertEqual(self.waiting(), 20)
        self.put(*run_of(A, range(21, 31)))
        self.assertEqual(self.waiting(), 0)
