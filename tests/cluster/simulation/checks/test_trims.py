"""An eviction between a read and its trim excuses only what that trim removes."""

from __future__ import annotations

import math
from random import Random

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.simulation.checks.trims import ConsumedList
from twisted_kvs.simulation.model.jobs import Act
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.queue_clients import Script, call_of


class ShortListTests(ClusterCase):
    """Jobs 1 and 2 are read and evicted; 3, 4 and 5 are pushed before the trim."""

    size = 0

    def consume(self, *, evicts: bool, trimmed: int = 2, popped: int = 0) -> list[int]:
        """Run the consumer, and let the checker judge; return the jobs that stay."""
        simulation = self.start(2, k=2, eviction_policy="allkeys-lru")
        self.cluster.advance(2)
        clients, node = simulation.ids_and_trims, self.node(0)
        simulation.monitor.trims.lists["q"] = ConsumedList()

        def script() -> Script:
            yield clients.push(Random(0), "q", 2, left=False, sizes=[self.size])
            yield call_of(Act.READ, "q", "LRANGE q 0 -1")
            if evicts:
                node.eviction.evictions.evict({"q": math.inf})
                node.committer.kick()
            yield 0.1
            yield clients.push(Random(0), "q", 3, left=False, sizes=[self.size])
            yield call_of(Act.CLEAR, "q", f"LTRIM q {trimmed} -1")
            yield call_of(Act.CLEAR, "q", f"LPOP q {popped}")

        clients.connect(0, script())
        self.cluster.advance(1)
        clients.conclude()
        return clients.calls[-1].jobs

    def test_the_trim_removes_unread_jobs(self) -> None:
        """Redis would do the same."""
        self.assertEqual(self.consume(evicts=True), [5])

    def test_another_job_is_lost(self) -> None:
        """It was pushed before the trim, which has not removed it."""
        with self.assertRaisesRegex(Violation, r"no read has shown \[5\]"):
            self.consume(evicts=True, popped=1)

    def test_without_an_eviction(self) -> None:
        """A trim that removes more than was read has no excuse."""
        with self.assertRaisesRegex(Violation, r"no read has shown \[3\]"):
            self.consume(evicts=False, trimmed=3)


class RowTests(ShortListTests):
    """The same with jobs that are too large for the head of their list."""

    size = 2100
