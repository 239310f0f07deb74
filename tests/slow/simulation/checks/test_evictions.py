"""The checker excuses an older value only as far as a forgotten eviction does (R46)."""

from __future__ import annotations

from dataclasses import replace

from twisted.internet.defer import succeed

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.eviction.outdated import OutdatedWrites
from twisted_kvs.replication.compaction import absence as outage_compaction
from twisted_kvs.replication.compaction.absence import AbsenceCompaction
from twisted_kvs.simulation.histories import SMALL
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.scenarios.evictions import CAP_BYTES
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation


class ForgottenTests(ClusterCase):
    """Both sides write a key; one evicts the newer value, and forgets that."""

    def forget(self, policy: str) -> Simulation:
        """Return the cluster, still in the partition; the older value has no TTL."""
        self.patch(outage_compaction, "EVICTIONS_SHARE", 10_000)
        settings = replace(SMALL, data_bytes_max=CAP_BYTES, eviction_policy=policy)
        simulation = Simulation(settings, nodes=2)
        for op in parse(
            "partition members=n0; put node=n0; advance milliseconds=1000; "
            "put_with_ttl client=1 node=n1 seconds=3600; "
            "advance milliseconds=1000; evict node=n1; advance milliseconds=6000"
        ):
            simulation.step(op)
        self.assertIsNotNone(
            simulation.oracle.winner("k0", simulation.testbed.joined_vv())
        )
        return simulation

    def check(self, simulation: Simulation) -> None:
        simulation.monitor.evictions.check_outcome("k0", simulation.testbed.joined_vv())

    def test_until_the_member_returns(self) -> None:
        """An outdated value may show while its member is away, but not afterwards."""
        simulation = self.forget("allkeys-lru")
        self.check(simulation)
        simulation.run([], brief=True)
        self.assertIsNone(
            simulation.oracle.winner("k0", simulation.testbed.joined_vv())
        )

    def test_a_value_that_the_policy_protects(self) -> None:
        """A value without a TTL may stay for good under a volatile policy."""
        simulation = self.forget("volatile-lru").run([], brief=True)
        self.assertIsNotNone(
            simulation.oracle.winner("k0", simulation.testbed.joined_vv())
        )

    def test_a_value_that_stays_after_the_return(self) -> None:
        """The checker notices if a member keeps an outdated value."""
        self.patch(OutdatedWrites, "_evict_some", lambda *_: succeed(None))
        with self.assertRaisesRegex(Violation, "has brought .* back"):
            self.forget("allkeys-lru").run([], brief=True)

    def test_without_a_record(self) -> None:
        """Nothing is excused if no replica has recorded what it has forgotten."""
        self.patch(AbsenceCompaction, "_store_bypass", lambda *_: None)
        with self.assertRaisesRegex(Violation, "has brought .* back"):
            self.check(self.forget("volatile-lru"))
