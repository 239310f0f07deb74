"""R12: the members and the writes for which compaction waits."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.history_case import HistoryCase
from tests.protocol.names import A, B
from tests.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor
from twisted_kvs.core.messages.peer import Exchange
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.histories import draw, run
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class ReportTests(SynchronousTestCase):
    """What a node remembers of the reports of others (R12)."""

    def test_a_report_that_meets_a_drop_of_all_data(self) -> None:
        """Found by `kvs simulate`: it was kept, and too much counted as stable."""
        cluster = SimulatedCluster(1, k=2)
        cluster.start([A, B])
        cluster.advance(3)
        cluster.wait(Answers(cluster.nodes[A]).put("k", b"1", EMPTY_PAYLOAD))
        cluster.advance(1)
        replica_set, vectors = (
            cluster.nodes[B].replica_set,
            cluster.nodes[A].messenger.vectors(B),
        )
        self.assertIsNotNone(replica_set.of(A).report)
        # The old data is on disk until the next commit.
        replica_set.replica.forget_all(Random(1))
        replica_set.forget_reports()
        replica_set.learn_report(A, vectors)
        self.assertIsNone(replica_set.of(A).report)


class RemovalTests(ClusterCase):
    """Compaction waits for the last writes of a removed node (R12)."""

    def test_a_confirmation_with_other_cuts(self) -> None:
        """Found by `kvs simulate`: its view counted, although its VV did not."""
        self.start(3, k=2).injector.partition(0b100)
        self.simulation.injector.view(0, 2)
        self.cluster.advance(1)
        node, removed = self.node(0), self.names[2]
        node.lost_writes.learn(self.names[1], {Actor(f"{A}#0123456789abcdef"): 0})
        self.cluster.advance(0.1)
        vectors = msgspec.structs.replace(
            self.node(2).messenger.vectors(node.me),
            view=dict(node.members.view.entries),
        )
        request = Exchange(
            header=self.node(2).messenger.header(), vectors=vectors, delta=None
        )
        node.answer_peer(removed, self.node(2).runtime.boot_id, request)
        self.assertEqual(node.members.unaware(), [removed])


class LastWritesTests(HistoryCase):
    """Compaction waits for every write that a member or a removed node has."""

    def test_removal_before_it_is_durable(self) -> None:
        """Compaction waits for a removed node's write that waits for the disk (R12)."""
        self.assert_passes(
            "slow 0 900; change_crdts_at_all 0; view 0 0; change_crdts_at_all 0",
            seed=1000547,
            nodes=2,
            k=2,
            settings="brisk and local",
            brief=True,
        )

    def test_removal_is_confirmed_before_the_last_writes_arrive(self) -> None:
        """Deleted increments do not return with a removed node's late change (R34)."""
        plan = draw(803000122, tuple(FAULTS))
        run(replace(plan, history=plan.history[:16], faults=(), brief=True))

    def test_removed_node_forgets_its_removal(self) -> None:
        """Compaction waits for a removed node even if that has confirmed it (R12)."""
        history = "remove_and_move 1 1; change_in_old_backup 0 0; list_crdts 1 943"
        self.assert_passes(history, seed=326938078, nodes=2, k=3, brief=True)
