"""R12: the members and the writes for which compaction waits."""

from __future__ import annotations

from random import Random

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import A, B
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.messages.peer import Exchange
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class ReportTests(SynchronousTestCase):
    """What a node remembers of the reports of others (R12)."""

    def test_a_report_that_meets_a_drop_of_all_data(self) -> None:
        """The report is not kept, because too much would count as stable."""
        cluster = SimulatedCluster(1, k=2)
        cluster.start([A, B])
        cluster.advance(3)
        cluster.wait(Answers(cluster.nodes[A]).put("k", b"1", EMPTY_PAYLOAD))
        cluster.advance(1)
        replica_set, vectors = (
            cluster.nodes[B].replication.replica_set,
            cluster.nodes[A].replication.messenger.vectors(B),
        )
        self.assertIsNotNone(replica_set.of(A).report)
        # The old data is on disk until the next commit.
        replica_set._replica.forget_all(Random(1))
        replica_set.forget_reports()
        replica_set.learn_report(A, vectors)
        self.assertIsNone(replica_set.of(A).report)


class RemovalTests(ClusterCase):
    """Compaction waits for the last writes of a removed node (R12)."""

    def test_a_confirmation_with_other_cuts(self) -> None:
        """
        The view of a node with other cuts does not count, since its version vector does
        not.
        """
        self.start(3, k=2).injector.partition(0b100)
        self.simulation.injector.view(0, 2)
        self.cluster.advance(1)
        node, removed = self.node(0), self.names[2]
        self.simulation.testbed.timeline.destroy(Cause.ONLY_COPY)
        node.replication.lost_writes.learn(
            self.names[1], {Actor(f"{A}#0123456789abcdef"): 0}
        )
        self.cluster.advance(0.1)
        vectors = msgspec.structs.replace(
            self.node(2).replication.messenger.vectors(node.me),
            view=dict(node.members.view.entries),
        )
        request = Exchange(
            header=self.node(2).replication.messenger.header(),
            vectors=vectors,
            delta=None,
        )
        node.answer_peer(removed, self.node(2).runtime.boot_id, request)
        self.assertEqual(node.members.unaware(), [removed])
