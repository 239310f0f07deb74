"""Many keys are sealed together, and no replica does the work twice (R9)."""

from __future__ import annotations

from tests.support.eviction.capped import CappedCase
from tests.support.resp.notifications import PATTERN, told
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.payload import Payload
from twisted_kvs.requests.feed import events

KEYS = [f"k{number}" for number in range(60)]


class ManySealsTests(ClusterCase):
    """Three replicas have the tombstones of ``KEYS``; the first one seals them."""

    def setUp(self) -> None:
        self.start(
            3, compact_versions=2, push_batch_versions_max=2, delta_part_versions_max=6
        )
        self.cluster.advance(1)
        self.sealer, self.events = (
            self.node(0).replication.compactor,
            self.simulation.events,
        )
        node, wall_us = self.node(0), self.cluster.wall_us(self.names[0])
        deletes = [(key, None, 0) for key in KEYS]
        made = node.replica.put_together(deletes, Payload({}, 0), wall_us=wall_us)
        node.committer.expect([one.version for one in made])
        node.committer.kick()
        self.cluster.advance(20, until=lambda: self.sealer.seals > 0)

    def assert_only_graves_are_left(self) -> None:
        self.cluster.advance(20)
        for node in self.nodes():
            storage = node.storage
            self.assertEqual((storage.count(), storage.count_graves()), (0, len(KEYS)))

    def test_slow_replica(self) -> None:
        """A slow replica keeps up by pushes, and so does not stage the same seals."""
        staged = self.events["delta in parts"]
        self.cluster.disks[self.names[2]].delay_s = 0.1, 0.1
        self.assert_only_graves_are_left()
        self.assertEqual(self.events["delta in parts"], staged)

    def test_replica_that_ends(self) -> None:
        """The others seal all keys without it, and it catches up later."""
        self.simulation.injector.kill(2, True)
        self.cluster.advance(5)
        self.assertEqual(self.sealer.seals, len(KEYS))
        self.simulation.injector.start(2)
        self.assert_only_graves_are_left()

    def test_tombstones_are_not_rewritten(self) -> None:
        """A replica leaves their pasts to the seals, also if these take long."""
        self.cluster.disks[self.names[0]].delay_s = 0.2, 0.2
        self.assert_only_graves_are_left()
        self.assertEqual(self.node(1).replication.compactor.compacted, len(KEYS))


class BulkSealTests(CappedCase):
    """``KEYS`` expire together."""

    def begin(self) -> None:
        self.start_capped("noeviction", 3, data_bytes_max=None)
        self.ask("MULTI")
        for key in KEYS:
            self.ask("SET", key, "v", "EX", 1)
        self.ask("EXEC")

    def count_rows_after_seals(self) -> list[int]:
        self.cluster.advance(
            9, until=lambda: self.node(0).replication.compactor.seals > 0
        )
        self.cluster.advance(0.2)
        return [disk.count() for disk in self.cluster.disks.values()]

    def test_only_graves_are_left(self) -> None:
        """Each replica stores one row for all seals, which no client sees."""
        self.begin()
        self.assertEqual(self.count_rows_after_seals(), [1] * 3)
        self.assertEqual((self.ask("DBSIZE"), self.ask("KEYS", "*")), (0, []))
        self.cluster.advance(6)
        for disk in self.cluster.disks.values():
            self.assertEqual((disk.count(), disk.count_graves()), (0, len(KEYS)))

    def test_notifications(self) -> None:
        """Each key has one event, also if it is sealed before that is due."""
        for grace_s in 0, 5:
            self.patch(events, "GRACE_US", grace_s * 10**6)
            self.begin()
            self.cluster.advance(0.1)
            (line := self.connect(1)).ask("PSUBSCRIBE", PATTERN)
            self.cluster.advance(8)
            self.assertCountEqual(told(line), [f"{key} expired" for key in KEYS])

    def test_watch(self) -> None:
        """WATCH notices a key that has come and gone while the bulk seal is stored."""
        self.begin()
        watcher = self.connect().ask
        watcher("WATCH", "brief")
        self.ask("SET", "brief", "v", "PX", 990)
        self.assertEqual(self.count_rows_after_seals(), [1] * 3)
        watcher("MULTI")
        watcher("SET", "brief", "new")
        self.assertIsNone(watcher("EXEC"))
