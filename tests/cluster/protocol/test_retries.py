"""R22: a request that is sent again takes effect once."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.names import NAMES, A, B, C, D
from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.messages.forwards import Forward
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.messages.wire_options import WireOptions
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.records.executed import forwarding_id
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class LateWriteTests(SynchronousTestCase):
    """A write that its forwarder has given up is not made later."""

    def test_not_by_a_node_that_was_still_looking(self) -> None:
        """The search for a replica counts as part of the write's time."""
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
        """The sender may have written the value itself meanwhile."""
        cluster = SimulatedCluster(1, k=3)
        cluster.start(NAMES)
        cluster.advance(3)
        forward = Forward(
            operation=Operation.PUT,
            writes=(Write("k", b"1"),),
            options=WireOptions(id=forwarding_id(1, 1), tried=(A,)),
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


class SilentReplicaTests(RedisCase):
    """A proxy's only replica gets its messages, but does not answer (R33)."""

    def test_increment_over_a_one_way_link(self) -> None:
        """Once the proxy has noticed that, it sends the replica no increment."""
        self.start(3, k=1).injector.cut_one_way(0, 1)
        self.cluster.advance(5)
        line = self.connect(1)
        line.send("INCR", "n")
        self.cluster.advance(12)
        self.assertEqual(self.cluster.network.forwards[self.names[1]], 0)
        self.assertEqual(line.received(), [1])

    def test_write_that_waits_for_the_data_in_vain(self) -> None:
        """A write that may have run gets UNKNOWN when its wait for a replica ends."""
        self.start(2, k=1)
        self.cluster.advance(2)
        answers = [Deferred[Refused]()]

        async def answer(*_: object) -> Refused:
            return await answers.pop() if answers else Refused(421, "not serving")

        self.patch(self.node(0).from_peers.forwarded, "answer", answer)
        self.assert_refused(self.connect(1).ask("DEL", "k", limit_s=12), "UNKNOWN")
