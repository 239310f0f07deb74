"""Deltas in parts between nodes: sessions, limits, and what breaks off (R7, R19)."""

from __future__ import annotations

from twisted.internet.defer import ensureDeferred

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.messages.peer import (
    Delta,
    Exchange,
    Hello,
    NextPart,
    PartAnswer,
    PeerAnswer,
    PeerRequest,
    Pull,
    PullAnswer,
    Refused,
    Standing,
)
from twisted_kvs.core.names import parse_name

STRANGER = parse_name("10.0.0.200:8080")


class SessionTests(ClusterCase):
    """What a sender gives part by part."""

    def setUp(self) -> None:
        """Let one of two nodes hold seven versions that the other lacks."""
        self.start(2, k=2, delta_part_versions_max=3, delta_sessions_max=2)
        one, two = self.names
        self.cluster.network.cut(one, two)
        client = self.client()
        for number in range(7):
            client.put(one, f"k{number}", "v")
        self.cluster.advance(0.5)

    def ask(self, request: PeerRequest, *, by: Name | None = None) -> PeerAnswer:
        """Ask the node that has all, as the other."""
        answering = self.node(0).answer_peer(by or self.names[1], 5, request)
        return self.cluster.wait(answering)

    def pull(self, *, one_part: bool = False, by: Name | None = None) -> Delta | None:
        """Ask for all."""
        header = self.node(1).replication.messenger.header()
        answer = self.ask(Pull(header=header, base={}, one_part=one_part), by=by)
        assert isinstance(answer, PullAnswer)
        return answer.delta

    def part(self, session: int, index: int, *, by: Name | None = None) -> PeerAnswer:
        """Ask for a part."""
        return self.ask(NextPart(session=session, index=index), by=by)

    def test_a_delta_ends_with_the_process_that_began_it(self) -> None:
        """
        A restarted sender refuses the parts of a delta that its earlier process began.
        """
        first = self.pull()
        assert first is not None
        self.simulation.injector.restart(0)
        self.cluster.advance(0.5)
        second = self.pull()
        assert second is not None
        self.assertIsInstance(self.part(first.session, 1), Refused)
        self.assertIsInstance(self.part(second.session, 1), PartAnswer)

    def test_parts_come_in_order_and_the_last_may_come_again(self) -> None:
        """
        Seven versions come in parts of three, three and one.  The receiver can ask
        again for a lost answer.
        """
        first = self.pull()
        assert first is not None
        self.assertEqual(len(first.versions), 3)
        second = self.part(first.session, 1)
        assert isinstance(second, PartAnswer)
        self.assertEqual((len(second.versions), second.more), (3, True))
        self.assertIs(self.part(first.session, 1), second)
        third = self.part(first.session, 2)
        assert isinstance(third, PartAnswer)
        self.assertEqual((len(third.versions), third.more), (1, False))
        self.assertIs(self.part(first.session, 2), third)
        dots = {v.dot for v in (*first.versions, *second.versions, *third.versions)}
        self.assertEqual(len(dots), 7)

    def test_what_is_not_next_is_refused(self) -> None:
        """A session belongs to the node that began it, and no part is skipped."""
        first = self.pull()
        assert first is not None
        for asked in (
            self.part(first.session, 2),
            self.part(first.session, 0),
            self.part(first.session + 1, 1),
            self.part(first.session, 1, by=self.names[0]),
        ):
            self.assertIsInstance(asked, Refused)

    def test_who_wants_one_part_gets_all_or_nothing(self) -> None:
        """A pull that asks for one part gets nothing if the delta needs several."""
        self.assertIsNone(self.pull(one_part=True))

    def test_a_withheld_delta_is_not_read(self) -> None:
        """A peer that is far behind asks for one part in every exchange."""
        self.patch(
            self.node(0).replication.delta_sender,
            "_missing_versions",
            lambda *_: self.fail("was read"),
        )
        self.assertIsNone(self.pull(one_part=True))

    def test_deltas_in_parts_are_few_at_a_time(self) -> None:
        """
        Each transfer holds a snapshot of the store, so those beyond the limit wait.
        """
        sessions = [self.pull(), self.pull(by=parse_name("10.0.0.201:8080"))]
        self.assertNotIn(None, sessions)
        self.assertIsNone(self.pull(by=STRANGER))
        self.assertEqual(self.node(0).replication.delta_sender.open_transfers, 2)
        first = sessions[0]
        assert first is not None
        self.part(first.session, 1)
        self.part(first.session, 2)
        self.assertIsNotNone(self.pull(by=STRANGER))

    def test_one_peer_does_not_take_all_places(self) -> None:
        """A peer receives one delta at a time, so its unused one gives way."""
        used, unused = self.pull(), self.pull()
        assert used is not None and unused is not None
        self.cluster.advance(0.1)
        self.part(used.session, 1)
        self.assertIsNotNone(self.pull(by=STRANGER))
        self.assertIsInstance(self.part(unused.session, 1), Refused)
        self.assertIsInstance(self.part(used.session, 2), PartAnswer)

    def test_an_abandoned_pull_takes_no_place(self) -> None:
        """A disk that was full does not make all refuse for 10 s."""
        first, second = self.pull(), self.pull()
        third = self.pull()
        assert first is not None and second is not None and third is not None
        self.assertEqual(self.node(0).replication.delta_sender.open_transfers, 2)
        self.assertIsInstance(self.part(first.session, 1), Refused)
        self.assertIsInstance(self.part(second.session, 1), PartAnswer)
        self.cluster.advance(1.5)
        self.assertIsInstance(self.part(third.session, 1), PartAnswer)
        self.cluster.advance(1)
        self.assertIsNotNone(self.pull(by=STRANGER))
        self.assertIsInstance(self.part(second.session, 2), Refused)
        self.assertIsInstance(self.part(third.session, 2), PartAnswer)

    def test_an_abandoned_session_is_forgotten(self) -> None:
        """A receiver that died holds no snapshot for ever."""
        first = self.pull()
        assert first is not None
        self.cluster.advance(11)
        self.assertEqual(self.node(0).replication.delta_sender.open_transfers, 0)
        self.assertIsInstance(self.part(first.session, 1), Refused)
        self.simulation.end_faults()


class FullJoinTests(ClusterCase):
    """Sessions that only list what is live (R10)."""

    def pull(self) -> Delta | None:
        """Ask as a node that has lost its disk."""
        header = self.node(1).replication.messenger.header()
        request = Pull(header=header, base={}, one_part=False)
        answer = self.cluster.wait(self.node(0).answer_peer(self.names[1], 5, request))
        assert isinstance(answer, PullAnswer)
        return answer.delta

    def test_an_abandoned_full_join_takes_no_place(self) -> None:
        """A node that has begun two of them need not wait for 10 s."""
        self.start(2, k=2, delta_sessions_max=2)
        client = self.client()
        client.put(self.names[0], "k", "v")
        client.put(self.names[0], "k", "w")
        self.cluster.advance(20)
        for _ in range(3):
            delta = self.pull()
            assert delta is not None
            self.assertTrue(delta.full)
        self.assertEqual(self.node(0).replication.delta_sender.open_transfers, 2)


class ReceiverTests(ClusterCase):
    """What a receiver makes of what it is given."""

    def test_a_delta_that_is_refused_is_not_under_way(self) -> None:
        """
        If a refused delta stayed under way, the node could never receive another one in
        parts.
        """
        self.start(2, k=2)
        node, peer = self.node(0), self.names[1]
        bad = Delta(
            base={},
            claim={},
            lamport=0,
            standing=Standing.SERVING,
            versions=[],
            session=1,
            floor={make_actor(peer, 1): 1},
        )
        taking = ensureDeferred(node.replication.delta_receiver.take(peer, bad, None))
        self.assertRaises(BadPeerMessage, self.cluster.wait, taking)
        self.assertIsNone(node.replication.delta_receiver.receiving_from)

    def test_a_copy_ends_although_messages_are_lost(self) -> None:
        """An empty node gets 300 parts, and the network loses one message in 50."""
        self.start(2, k=2, delta_part_versions_max=1)
        for number in range(300):
            self.client().put(self.names[0], f"k{number}", "v")
        self.simulation.injector.wipe(1)
        self.simulation.injector.lose(2)
        self.simulation.injector.start(1)
        copied = self.cluster.advance(
            60, until=lambda: self.node(1).replication.delta_receiver.applied == 300
        )
        self.assertTrue(copied)

    def test_a_copy_goes_on_after_its_snapshot_was_closed(self) -> None:
        """
        A copy ends although its sender never keeps a snapshot for more than a tenth of
        it.
        """
        self.start(2, k=2, delta_part_versions_max=1)
        for number in range(200):
            self.client().put(self.names[0], f"k{number}", "v")
        self.simulation.injector.wipe(1)
        self.simulation.injector.start(1)
        for number in range(40):
            self.cluster.advance(0.1)
            self.client().put(self.names[0], f"k{number}", "new")
            self.simulation.injector.close_snapshots(0)
        self.assertEqual(self.client().get(self.names[1], "k199"), "v")
        self.assertGreaterEqual(self.node(1).replication.delta_receiver.applied, 200)
        self.simulation.end_faults()

    def is_copying(self) -> bool:
        """Whether the last node receives a delta in parts."""
        return self.nodes()[-1].replication.delta_receiver.receiving_from is not None

    def test_a_copy_that_goes_on_removes_what_was_deleted(self) -> None:
        """A member returns with old data, wherever its copy breaks off (H11)."""
        for milliseconds in range(0, 40, 5):
            self.start(3, delta_part_versions_max=1, leaving_s=1, delta_part_dots_max=1)
            for number in range(12):
                self.client().put(self.names[number % 2], f"k{number}", "old")
            self.cluster.advance(5)
            self.simulation.injector.partition(0b100)
            self.change_view(0, "remove", self.names[2])
            client = self.client()
            for key in ("k0", "k1"):
                client.get(self.names[0], key)
                client.delete(self.names[0], key)
            self.client().put(self.names[1], "k2", "new")
            self.cluster.advance(20)
            self.simulation.injector.heal()
            self.change_view(0, "add", self.names[2])
            self.cluster.advance(1, until=self.is_copying)
            self.cluster.advance(milliseconds / 1000)
            self.simulation.injector.close_snapshots(0)
            self.simulation.injector.close_snapshots(1)
            self.cluster.advance(10)
            values = [self.client().get(self.names[2], f"k{n}") for n in range(4)]
            self.assertEqual(values, [None, None, "new", "old"])
            self.simulation.end_faults()

    def test_a_report_ends_with_its_process_also_while_it_is_received(self) -> None:
        """R12: a node that lost its disk lacks what its earlier process reported."""
        self.start(2, k=2)
        one, two = self.names
        self.cluster.network.cut(one, two)
        self.client().put(two, "k", "v")
        node, peer = self.node(0), self.node(1)
        told = Exchange(
            header=peer.replication.messenger.header(),
            vectors=peer.replication.messenger.vectors(one),
            delta=peer.replication.delta_sender.make(
                one, node.replica.durable.vv, one_part=True
            ),
            pull_me=False,
            one_part=False,
            wants=False,
        )
        waiting = node.answer_peer(two, 5, told)
        self.cluster.wait(node.answer_peer(two, 6, Hello(told.header)))
        self.cluster.wait(waiting)
        self.assertIsNone(node.replication.replica_set.of(two).report)
        self.cluster.wait(node.answer_peer(two, 6, told))
        self.assertEqual(node.replication.replica_set.of(two).report, told.vectors.vv)
