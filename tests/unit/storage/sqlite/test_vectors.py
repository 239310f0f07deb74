"""A commit does not grow with the retired actors, and its vectors are read as given."""

from __future__ import annotations

from contextlib import closing

import apsw
from msgspec.structs import replace

from tests.support.storage.commits import NAME, A, version
from tests.support.storage.sqlite.store_case import FilesCase
from twisted_kvs.core.causality import VersionVector, make_actor
from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.gc.retired_actors import MARKER, NO_RETIRED
from twisted_kvs.core.replica.state import ReplicaState, Watermark

OLD = {make_actor(NAME, 100 + n): 5 for n in range(2000)}
RETIRED = NO_RETIRED.retire(OLD)
OF_MAJORITY = dict.fromkeys(OLD, 3)


class VectorTests(FilesCase):
    """A store with 2,000 retired actors."""

    retired = RETIRED

    def commit(self, majority: VersionVector = OF_MAJORITY) -> ReplicaState:
        self.written += 1
        self.commits.vv = past = RETIRED.layered(self.commits.vv or OLD)
        one = replace(version(A, self.written, f"k{self.written}"), past=past)
        commit = self.commits.of(insert=[one])
        state = replace(
            commit.state,
            vv=self.commits.vv,
            clock={},
            retired=self.retired.encode(),
            majority_writes=(7, {**majority, A: self.written}),
            watermark=Watermark(1, majority),
        )
        self.successResultOf(self.storage.commit(replace(commit, state=state)))
        return state

    def execute(self, sql: str) -> bytes:
        with closing(apsw.Connection(str(self.path / "kvs.sqlite"))) as connection:
            return b"".join([row[0] for row in connection.execute(sql)])

    def second_commit(self) -> bytes:
        """Return its record and its past as stored; check that a start reads them."""
        first, second = self.commit(), self.commit()
        self.kill()
        self.assertEqual(self.storage.open(), second)
        self.assertEqual(self.storage.versions("k2")[0].past, first.vv)
        with closing(self.storage.snapshot()) as snapshot:
            self.assertEqual(snapshot.state.vv, second.vv)
        self.storage.flush_memtable()
        return self.execute(
            "SELECT value FROM meta WHERE name = 'record';"
            "SELECT past FROM version WHERE key = 'k2'"
        )

    def test_small_commit(self) -> None:
        """Neither the record nor the past lists them."""
        self.assertLess(len(self.second_commit()), 1000)

    def test_generation_that_is_not_stored(self) -> None:
        """After a rollback, a vector in memory may have such a base."""
        self.retired = NO_RETIRED
        self.assertNotIn(MARKER.encode(), self.second_commit())

    def test_majority_vectors_fall(self) -> None:
        """Their earlier values do not come back."""
        self.second_commit()
        state = self.commit({})
        self.kill()
        self.assertEqual(self.storage.open(), state)

    def test_lost_generation(self) -> None:
        """That is damage, and not a shorter vector."""
        self.second_commit()
        self.kill()
        self.execute("DELETE FROM meta WHERE name = 'retired'")
        self.assertRaises(StoreRefused, self.storage.open)
