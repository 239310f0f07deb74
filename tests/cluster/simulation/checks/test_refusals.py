"""The checker judges each refusal for a full disk, and excuses no needless one."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.errors import StorageFull
from twisted_kvs.eviction.evictor import Evictor
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.violation import Violation


class ReturnedRefusalTests(ClusterCase):
    """The primary refuses a conditional write."""

    def setUp(self) -> None:
        self.start(1, k=1)
        self.cluster.advance(8)
        self.simulation.clients.get(0, 0, 0)
        self.simulation.clients.finish()

    def write(self) -> None:
        self.simulation.clients.compare_and_set(0, 0, 0)
        self.cluster.advance(1)

    def test_a_disk_that_is_almost_full(self) -> None:
        self.simulation.injector.short(0)
        self.cluster.advance(2)
        self.write()
        self.assertEqual(self.simulation.events["answered StorageFull"], 1)

    def test_without_a_cause(self) -> None:
        self.patch(Evictor, "refuses", True)
        self.patch(Evictor, "refusal", lambda _: StorageFull("full"))
        with self.assertRaisesRegex(Violation, "answers: .* refused"):
            self.write()


class LastReplicaTests(ClusterCase):
    """One of two replicas is full, and a proxy passes on its refusal."""

    def setUp(self) -> None:
        self.start(3, k=2)
        self.cluster.advance(8)
        self.simulation.injector.short(0)

    def check(self) -> Cause | None:
        now, refusals = self.cluster.clock.seconds(), self.simulation.monitor.refusals
        return refusals.check(
            self.names[2],
            StorageFull("full"),
            sent=now,
            needs=Requires.DISK,
            what="PUT",
        )

    def test_the_other_one_is_dead(self) -> None:
        """The proxy has not noticed that yet."""
        self.simulation.injector.kill(1)
        self.assertIs(self.check(), Cause.FULL_DISK)

    def test_its_successor_catches_up(self) -> None:
        """The excuse ends when the successor serves."""
        self.simulation.injector.kill(1)
        successor = self.node(2)
        self.cluster.advance(9, until=lambda: successor.members.is_replica)
        self.assertFalse(successor.replication.standing.serves)
        self.assertIs(self.check(), Cause.FULL_DISK)
        self.cluster.advance(3)
        self.assertRaises(Violation, self.check)

    def test_the_other_one_has_room(self) -> None:
        with self.assertRaisesRegex(Violation, "refused PUT"):
            self.check()
