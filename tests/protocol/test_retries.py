"""R22: a request that is sent again takes effect once."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.protocol.history_case import HistoryCase
from tests.protocol.names import NAMES, A, B, C, D
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.messages.requests import Operation, RequestOptions, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.executed import forwarding_id
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class LateWriteTests(SynchronousTestCase):
    """A write that its forwarder has given up is not made later."""

    def test_not_by_a_node_that_was_still_looking(self) -> None:
        """Found by review: the look took no time from the write's own."""
        cluster = SimulatedCluster(1, k=1)
        cluster.start([A, B, C])
        cluster.advance(3)
        cluster.network.cut(A, C)
        cluster.network.cut(C, A)
        cluster.kill(A)
        cluster.start([A], view=[A, B, C])
        client = cluster.client()
        old = Answers(cluster.nodes[B]).put("k", b'"old"', EMPTY_PAYLOAD)
        cluster.advance(0.05)
        process = cluster.process(cluster.nodes[A])
        assert process is not None
        cluster.pause(process)
        client._take(old)
        client.put(B, "k", "new")
        cluster.advance(1.5)
        cluster.resume(process)
        cluster.network.heal()
        cluster.advance(8)
        self.assertEqual({client.get(name, "k") for name in (A, B, C)}, {"new"})

    def test_a_write_is_refused_if_its_sender_gave_up_during_the_wait(self) -> None:
        """Found on a lossy link: the sender had written the value itself meanwhile."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start(NAMES)
        cluster.advance(3)
        forward = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            options=RequestOptions(id=forwarding_id(1, 1), tried=(A,)),
            vector={},
            lamport=0,
            upto={},
            budget_ms=300,
        )
        gave_up = False
        answering = cluster.nodes[B].answer_peer(
            D, 1, forward, asker_left=lambda: gave_up
        )
        # It asks the replica that got the write before.
        self.assertNoResult(answering)
        gave_up = True
        self.assertIsInstance(cluster.wait(answering), Refused)
        self.assertIsNone(cluster.client().get(B, "k"))


class RepeatedRequestTests(SynchronousTestCase):
    """The ids of requests travel with their writes (R22)."""

    def test_a_request_is_not_executed_a_third_time(self) -> None:
        """Found by `kvs simulate`: a delta did not name the second execution."""
        simulation = Simulation(
            SETTINGS["small limits"], seed=5000377, nodes=4, k=2, keys=2
        )
        simulation.run(
            [
                ("read_own_write", 0, 0, 0),
                ("reconnect_and_read", 3, 0),
                ("concurrent_requests", 2, 0, 0),
                ("repeat", 0, 2),
                ("give_up_on_both_sides", 2, 3),
                ("repeat", 1, 0),
                ("put_with_ttl", 0, 2, 1, 1),
                ("write_at_same_time", 0, 1, 1),
                ("give_up_on_both_sides", 0, 1),
                ("batch", 0, 1, 0),
                ("repeat", 1, 3),
            ]
        )
        self.assertGreater(simulation.events["write repeated"], 0)


class SilentReplicaTests(HistoryCase):
    """An increment is not repeated where its outcome stays unknown."""

    def test_increment_over_a_one_way_link(self) -> None:
        """An increment is not sent to a replica whose answers do not arrive."""
        self.assert_passes(
            "cut_one_way 0 0; list_crdts 4 158; change_crdts_at_all 0; advance 700; "
            "change_crdts_at_all 0",
            seed=3100561,
            nodes=3,
            k=1,
            brief=True,
        )

    def test_write_that_waits_for_the_data_in_vain(self) -> None:
        """A write that may have run gets UNKNOWN when its wait for a replica ends."""
        self.assert_passes(
            "k 0 1; downgrade 0; fill 0; lose 5; race_compare_and_set 0 0; race 0 0 0",
            seed=3200552,
            nodes=4,
            k=2,
        )
