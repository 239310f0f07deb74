"""Rows of small commits, which wait until many can be moved together."""

from __future__ import annotations

from contextlib import closing

import apsw
from msgspec.structs import replace

from tests.storage.commits import A, dots, hash_of, listed, run_of, version
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.storage.sqlite.tables import write_buffer

from .store_case import SqliteCase


class FreshTests(SqliteCase):
    """Small commits in a store of the present format."""

    def setUp(self) -> None:
        super().setUp()
        # The first commit of a process never counts as small.
        self.put()

    def waiting(self, table: str = "fresh") -> int:
        """Return how many versions, or removals, wait to be moved."""
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            return len(connection.execute(f"SELECT dot FROM {table}").fetchall())

    def test_removed_versions_leave_the_checksum(self) -> None:
        """It is right if a commit brings the versions along, also a damaged one."""
        old = run_of(A, range(1, 21), keys=20)
        self.put(*old)
        for first, damaged in ((21, False), (41, True)):
            new = run_of(A, range(first, first + 20), keys=20)
            if damaged:
                old[0] = replace(old[0], value=DAMAGED)
            commit = self.commits.of(insert=new, remove=dots(old))
            self.finish(replace(commit, removed=tuple(old)))
            self.assertEqual(self.storage.result.live_hash, hash_of(new))
            self.assertEqual(self.storage.count(), 20)
            old = new
        self.restart()
        self.assertEqual(dots(listed(self.storage.snapshot())), dots(old))

    def test_large_values_are_moved_sooner(self) -> None:
        """Commits never wait for a move of hundreds of megabytes."""
        value, most = b"1" * write_buffer.SMALL_BYTES, 0
        for counter in range(1, 100):
            self.put(version(A, counter, f"k{counter}", value=value))
            most = max(most, self.waiting())
        self.assertTrue(2**19 < most * len(value) < 2**21, most)

    def test_a_backlog_of_removals(self) -> None:
        """Moves are short, and the removals that they leave stay few and in effect."""
        self.patch(write_buffer, "FRESH_MAX", 10)
        self.patch(write_buffer, "BACKLOG_MAX", 15)
        live, backlogs = run_of(A, range(1, 51), keys=50), []
        self.put(*live)
        for first in range(51, 251, 5):
            places = [(first + n) * 7 % 50 for n in range(5)]
            old = [live[at] for at in places]
            for n, at in enumerate(places):
                live[at] = version(A, first + n, live[at].key)
            new = [live[at] for at in places]
            self.finish(self.commits.of(insert=new, remove=dots(old)))
            self.assertEqual(self.waiting(), 0)
            backlogs.append(self.waiting("replaced"))
        self.assertTrue(10 < min(backlogs[5:]) <= max(backlogs) < 25, backlogs)
        self.restart()
        self.assertEqual(dots(listed(self.storage.snapshot())), dots(live))
