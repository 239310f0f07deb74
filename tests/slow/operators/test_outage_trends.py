"""What a node tells its operator in a long outage."""

from __future__ import annotations

from tests.support.web.fakes import RawClient
from tests.support.web.metrics_case import MetricsCase
from twisted_kvs.cli.admin.status_table import status_table
from twisted_kvs.core.status import Status
from twisted_kvs.operators import outage_trends
from twisted_kvs.simulation.world.disk import SimulatedDisk

FREE = 10**9


class OutlookCase(MetricsCase):
    """Reads the status of a node."""

    def status(self, at: int = 0) -> Status:
        """Return the status of a node."""
        return self.node(at).reports.status()


class BlockedCompactionTests(OutlookCase):
    """The third node is down, and a key was deleted meanwhile."""

    def setUp(self) -> None:
        self.open()
        self.away, client = self.names[2], self.client()
        client.put(self.names[0], "k", "v")
        self.cluster.advance(1)
        self.simulation.injector.kill(2, True)
        client.delete(self.names[0], "k")
        self.deleted_at = self.cluster.wall_us(self.names[0]) / 1e6
        self.cluster.advance(30)

    def restart(self) -> None:
        """Restart the first node."""
        self.simulation.injector.restart(0)
        self.client_of_port = RawClient.of(self.port_of(0))

    def test_member_time_and_cost(self) -> None:
        """The status and the metrics say which member, since when, and the cost."""
        status = self.status()
        since = status.compaction.blocked_since
        self.assertEqual(list(since), [self.away])
        self.assertApproximates(since[self.away], self.deleted_at, 2)
        cost = status.compaction.waiting_bytes
        self.assertGreater(cost, 0)
        self.assertEqual(self.value("kvs_compaction_waiting_bytes"), cost)
        self.assertRegex(
            status_table(status),
            rf"blocked by {self.away}, .* for \d+ s, since [-\d]+ [:\d]+ UTC\n"
            rf"stored only because compaction waits: {cost} bytes",
        )

    def test_the_time_survives_a_restart(self) -> None:
        """The member is named without a gap, and with the same time."""
        since = self.status().compaction.blocked_since
        self.restart()
        for seconds in (0, 5, 15):
            self.cluster.advance(seconds)
            self.assertEqual(self.status().compaction.blocked_since, since)
        self.assertGreater(self.value("kvs_compaction_blocked_seconds", self.away), 48)

    def test_a_member_that_has_returned_is_forgotten(self) -> None:
        """
        The member is forgotten even if it returns while this node restarts.  The next
        restart finds no record of it.
        """
        self.restart()
        self.simulation.injector.start(2)
        self.cluster.advance(8)
        self.assertEqual(self.status().compaction.blocked_since, {})
        self.restart()
        self.assertNotIn("compaction", status_table(self.status()))

    def test_a_removed_member_is_forgotten(self) -> None:
        """A removed member never reports, but no longer blocks compaction."""
        self.restart()
        self.cluster.advance(4)
        self.change_view(0, "remove", self.away)
        self.cluster.advance(1)
        self.assertEqual(self.status().compaction.blocked_since, {})

    def test_waiting_costs_no_commits(self) -> None:
        """The time is stored once."""
        commits = self.status().commits
        self.cluster.advance(20)
        self.assertEqual(self.status().commits, commits)


class DiskTests(OutlookCase):
    """When the disk of a single node will be full."""

    def setUp(self) -> None:
        self.patch(outage_trends, "SAMPLE_INTERVAL_S", 1.0)
        # The write-ahead log would grow faster than so little data.
        size = property(lambda disk: disk.usage.data + disk.usage.tombstones)
        self.patch(SimulatedDisk, "size_bytes", size)
        self.open(1)
        self.written = 0

    def give_disk(self) -> None:
        """Let the simulated store report free space."""
        self.patch(
            self.cluster.disks[self.names[0]], "disk_space", lambda: (FREE, FREE)
        )

    def grow(self, seconds: int) -> None:
        """Write about 10,000 bytes in each second."""
        for _ in range(seconds):
            self.written += 1
            self.client().put(self.names[0], f"k{self.written}", "v" * 10_000)
            self.cluster.advance(1)

    def test_forecast(self) -> None:
        """The forecast is free space by growth, and ends when the growth is past."""
        self.give_disk()
        self.grow(3)
        self.assertIsNone(self.status().disk.full_in_s)
        self.grow(30)
        status = self.status()
        self.assertApproximates(status.disk.full_in_s, 100_000, 10_000)
        growth = self.value("kvs_store_growth_bytes_per_second")
        self.assertApproximates(growth, 10_000, 1000)
        self.assertRegex(status_table(status), r"953.7 MiB free, full in \d\d hours at")
        self.cluster.advance(2 * outage_trends.SAMPLES_MAX)
        self.assertIsNone(self.status().disk.full_in_s)

    def test_a_store_at_its_cap(self) -> None:
        """Growth up to the cap is no trend; growth of the files after that is one."""
        self.open(1, data_bytes_max=100_000)
        self.give_disk()
        self.grow(10)
        self.cluster.advance(15)
        self.assertIsNone(self.status().disk.full_in_s)
        disk = self.cluster.disks[self.names[0]]
        self.patch(type(disk), "size_bytes", 2 * disk.size_bytes)
        self.cluster.advance(3)
        self.assertIsNotNone(self.status().disk.full_in_s)

    def test_a_store_that_shrinks(self) -> None:
        """A negative growth would raise the alert."""
        self.grow(1)
        self.cluster.advance(2 * outage_trends.SAMPLES_MAX)
        self.give_disk()
        self.client().delete(self.names[0], "k1")
        self.cluster.advance(5)
        self.assertEqual(self.value("kvs_store_growth_bytes_per_second"), 0)

    def test_a_store_in_memory(self) -> None:
        """Without a disk there is no forecast, and no alert."""
        self.grow(15)
        self.assertIsNone(self.status().disk.full_in_s)
        self.assertEqual(self.value("kvs_store_growth_bytes_per_second"), 0)


class NoPrimaryTests(OutlookCase):
    """Whether a node has a primary."""

    def test_a_proxy_that_reaches_no_replica(self) -> None:
        """The status and a metric say so until the partition heals."""
        self.open(4, at=3)
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(30)
        self.assertEqual([self.status(n).no_primary_s for n in range(4)], [None] * 4)
        self.simulation.injector.partition(0b1000)
        self.cluster.advance(25)
        self.assertApproximates(self.status(3).no_primary_s, 22, 3)
        self.assertIn("NO PRIMARY for 2", status_table(self.status(3)))
        self.assertEqual(self.value("kvs_has_primary"), 0)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertNotIn("NO PRIMARY", status_table(self.status(3)))
        self.assertEqual(self.value("kvs_has_primary"), 1)

    def test_a_single_node(self) -> None:
        """A node without peers is its own primary."""
        self.open(1)
        self.cluster.advance(1)
        self.assertEqual(self.value("kvs_has_primary"), 1)

    def test_sites(self) -> None:
        """Each site has a primary, also while the link between the sites is cut."""
        self.start(2, k=2)
        self.cluster.locate(dict(zip(self.names, "ab", strict=True)), round_trip_s=0.1)
        for node in (0, 1):
            self.simulation.injector.restart(node)
            self.cluster.advance(10)
        for _ in ("connected", "cut"):
            found = [self.status(node).no_primary_s for node in (0, 1)]
            self.assertEqual(found, [None, None])
            self.simulation.injector.partition(0b01)
            self.cluster.advance(15)
