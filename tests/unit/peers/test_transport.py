"""Asking peers: the real client, with the real server and with none."""

from __future__ import annotations

import gc
import tracemalloc
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.error import ConnectError, ConnectionDone
from twisted.python.failure import Failure

from tests.support.peers.peer_case import (
    ANSWER,
    ASK,
    ME,
    Peer,
    PeerCase,
    forward,
    version,
)
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerTimedOut, PeerUnreachable
from twisted_kvs.core.messages.peer import (
    NextPart,
    PartAnswer,
    PeerAnswer,
    PeerRequest,
    Push,
    Refused,
)
from twisted_kvs.core.messages.requests import Operation
from twisted_kvs.peers import transport
from twisted_kvs.peers.transport import (
    CALLS_MAX,
    CONNECTION_IDLE_S,
    CONNECTIONS_KEPT_MAX,
    PEERS_MAX,
)

PROGRESS_S = 2.0
MAKING_S = 1.0


class GoodPeerTests(PeerCase):
    """A peer as it should be."""

    def test_question_is_answered(self) -> None:
        """The peer gets the question, the asker the answer and the peer's boot id."""
        reply = self.successResultOf(self.ask())
        self.assertEqual((reply.boot_id, reply.answer), (9, ANSWER))
        self.assertEqual(self.peer.node.asked, [(ME, 7, ASK)])

    def test_refusal_is_an_answer(self) -> None:
        """A signed refusal reaches the asker."""
        self.peer.node.answer = lambda _: succeed(Refused(410, "removed"))
        reply = self.successResultOf(self.ask())
        self.assertEqual(reply.answer, Refused(410, "removed"))

    def test_large_messages_travel_both_ways(self) -> None:
        """A version of the largest size crosses whole, there and back."""
        large = version(1, size=16 * 2**20)
        self.peer.node.answer = lambda _: succeed(
            PartAnswer(versions=[large], more=False)
        )
        asked = self.ask(Push(lamport=0, versions=[large]))
        answer: Any = self.successResultOf(asked).answer
        request: Any = self.peer.node.asked[0][2]
        self.assertEqual(request.versions[0].value, large.value)
        self.assertEqual(answer.versions[0].value, large.value)

    def test_bodies_are_freed_at_once(self) -> None:
        """With either HTTP client, no body waits for the garbage collector."""
        large = [version(1, size=2**20)]
        answer = PartAnswer(versions=large, more=False)
        self.peer.node.answer = lambda _: succeed(answer)
        gc.disable()
        self.addCleanup(gc.enable)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for with_treq in (), (Push,):
            self.patch(transport, "_GOSSIP", with_treq)
            self.successResultOf(self.ask(Push(lamport=0, versions=large)))
            self.peer.node.asked.clear()
            for end in self.net.connections[0]:
                end.deliveries.clear()
            self.assertLess(tracemalloc.get_traced_memory()[0], 2**20)

    def test_connection_is_kept_and_used_again(self) -> None:
        """Questions one after another take one connection."""
        for _ in range(5):
            self.successResultOf(self.ask())
        self.assertEqual(len(self.net.connections), 1)

    def test_small_message_leaves_at_once_and_in_one_piece(self) -> None:
        """Neither side waits for an acknowledgement before it sends."""
        self.successResultOf(self.ask())
        for end in self.net.connections[0]:
            self.assertTrue(end.no_delay)
            self.assertEqual(len(end.deliveries), 1)

    def test_kept_connections_are_few_and_not_for_ever(self) -> None:
        """After a burst some connections are kept, and after a while none."""
        held: list[Deferred[PeerAnswer]] = []

        def hold(_: PeerRequest) -> Deferred[PeerAnswer]:
            held.append(Deferred())
            return held[-1]

        self.peer.node.answer = hold
        asked = [self.ask() for _ in range(CONNECTIONS_KEPT_MAX + 5)]
        self.assertEqual(self.net.open_connections, CONNECTIONS_KEPT_MAX + 5)
        for deferred in held:
            deferred.callback(ANSWER)
        self.net.flush()
        for question in asked:
            self.successResultOf(question)
        self.assertEqual(self.net.open_connections, CONNECTIONS_KEPT_MAX)
        self.net.advance(CONNECTION_IDLE_S + 1)
        self.assertEqual(self.net.open_connections, 0)

    def test_questions_under_way_are_limited(self) -> None:
        """A peer that does not answer is not asked more and more."""
        self.peer.node.answer = lambda _: Deferred()
        asked = [self.ask() for _ in range(CALLS_MAX)]
        late = self.ask(connect_s=0.15)
        self.assertEqual(self.net.open_connections, CALLS_MAX)
        self.net.advance(0.2)
        error = self.failureResultOf(late, PeerUnreachable)
        self.assertIn("in progress", str(error.value))
        self.net.advance(PROGRESS_S + 0.1)
        for question in asked:
            self.failureResultOf(question, PeerTimedOut)

    def test_burst_of_questions_is_answered_in_turn(self) -> None:
        """More questions than may be under way wait for each other, and none fails."""
        held: list[Deferred[PeerAnswer]] = []

        def hold(_: PeerRequest) -> Deferred[PeerAnswer]:
            held.append(Deferred())
            return held[-1]

        self.peer.node.answer = hold
        asked = [self.ask() for _ in range(3 * CALLS_MAX)]
        asked[-1].addErrback(lambda failure: failure.trap(CancelledError))
        asked[-1].cancel()
        while held:
            self.assertLessEqual(len(held), CALLS_MAX)
            held.pop(0).callback(ANSWER)
            self.net.flush()
        for question in asked:
            self.successResultOf(question)

    def test_who_comes_later_does_not_overtake(self) -> None:
        """A place that is free goes to the question that has waited longest."""
        self.peer.node.answer = lambda _: Deferred()
        asked = [self.ask() for _ in range(CALLS_MAX)]
        waiting = self.ask(NextPart(session=1, index=2))
        asked[0].cancel()
        self.failureResultOf(asked.pop(0), CancelledError)
        late = self.ask(NextPart(session=1, index=3))
        self.assertEqual(
            [request for _, _, request in self.peer.node.asked[CALLS_MAX:]],
            [NextPart(session=1, index=2)],
        )
        self.net.advance(PROGRESS_S + 0.1)
        for question in (*asked, waiting):
            self.failureResultOf(question, PeerTimedOut)
        self.failureResultOf(late, PeerUnreachable)

    def test_a_burst_that_fails_fails_as_one(self) -> None:
        """
        When all questions to a peer fail at once, all their places are free again.
        """
        found: Deferred[list[str]] = Deferred()
        self.transport._wiring.addresses._lookup = lambda _: found
        name = Name("box:80")
        asked = [self.ask(peer=name, connect_s=1) for _ in range(10 * CALLS_MAX)]
        self.net.advance(0.9)
        found.errback(OSError("no such name"))
        self.net.advance(1)
        for question in asked:
            self.failureResultOf(question, PeerUnreachable)
        # All places are free again.
        self.transport._wiring.addresses._lookup = lambda _: succeed(["10.0.0.2"])
        self.net.advance(1)
        named = Peer(self.net, name)
        self.net.listen("10.0.0.2", 80, named.site)
        named.node.answer = lambda _: Deferred()
        asked = [self.ask(peer=name) for _ in range(CALLS_MAX)]
        self.net.advance(0.1)
        self.assertEqual(len(named.node.asked), CALLS_MAX)
        self.net.advance(PROGRESS_S)
        for question in asked:
            self.failureResultOf(question, PeerTimedOut)

    def test_questions_in_the_queue_end_when_the_node_stops(self) -> None:
        """A node that stops keeps no request waiting for its turn."""
        self.peer.node.answer = lambda _: Deferred()
        asked = [self.ask() for _ in range(CALLS_MAX + 1)]
        self.transport.close()
        self.failureResultOf(asked[-1], PeerUnreachable)
        for question in asked[:-1]:
            self.failureResultOf(question, PeerTimedOut)

    def test_many_peers_do_not_keep_many_connections(self) -> None:
        """Whoever names addresses cannot make a node keep connections to all."""
        for number in range(PEERS_MAX + 10):
            name = Name(f"10.0.1.{number}:80")
            self.net.listen(f"10.0.1.{number}", 80, Peer(self.net, name).site)
            self.successResultOf(self.ask(peer=name))
        self.net.flush()
        self.assertEqual(self.net.open_connections, PEERS_MAX)

    def test_connections_to_many_peers_are_not_being_made_at_once(self) -> None:
        """A node keeps trying to connect to at most ``PEERS_MAX`` peers."""
        for number in range(PEERS_MAX + 10):
            self.net.dropped.add((f"10.0.1.{number}", 80))
            asked = self.ask(peer=Name(f"10.0.1.{number}:80"))
            asked.cancel()
            self.failureResultOf(asked, CancelledError)
        making = [c for c in self.net.connecting if not c.given_up]
        self.assertEqual(len(making), PEERS_MAX)

    def test_every_kind_of_name_is_reached(self) -> None:
        """A peer may have an IPv6 address, or a host name that IDNA forbids."""
        self.names = {"kvs_1": ["10.0.0.3"], "ab--c.xn--0": ["10.0.0.4"]}
        for name, address, port, host in (
            ("[fd00::2]:81", "fd00::2", 81, b"[fd00::2]:81"),
            ("[fd00::2]:80", "fd00::2", 80, b"[fd00::2]"),
            ("[::ffff:10.0.0.5]:81", "::ffff:10.0.0.5", 81, b"[::ffff:10.0.0.5]:81"),
            ("kvs_1:81", "10.0.0.3", 81, b"kvs_1:81"),
            ("ab--c.xn--0:81", "10.0.0.4", 81, b"ab--c.xn--0:81"),
        ):
            self.net.listen(address, port, Peer(self.net, Name(name)).site)
            reply = self.successResultOf(self.ask(peer=Name(name)))
            self.assertEqual(reply.answer, ANSWER)
            [request] = self.net.connections[-1][0].deliveries
            self.assertIn(b"\r\nHost: %b\r\n" % host, request)

    def test_gossip_keeps_a_connection_open_for_forwarded_requests(self) -> None:
        """Both HTTP clients take turns on one connection, for any length of time."""
        for _ in range(3):
            for _ in range(10):
                self.successResultOf(self.ask())
                self.net.advance(CONNECTION_IDLE_S / 2)
            self.successResultOf(self.ask(forward(Operation.PUT)))
        self.assertEqual(len(self.net.connections), 1)


class AbsentPeerTests(PeerCase):
    """No connection in time, so the request was certainly not sent."""

    def test_refused_connection_is_unreachable(self) -> None:
        """A refused connection is reported at once."""
        self.net.stop("10.0.0.2", 80)
        self.failureResultOf(self.ask(), PeerUnreachable)

    def test_why_there_is_no_connection_is_told_in_words(self) -> None:
        """The message has no ``Failure`` in it, even if Twisted's error quotes one."""
        self.net.dropped.add(("10.0.0.2", 80))
        asked = self.ask()
        [connecting] = self.net.connecting
        connecting.refuse(Failure(ConnectError(string=Failure(ConnectionDone()))))
        self.net.flush()
        said = str(self.failureResultOf(asked, PeerUnreachable).value)
        self.assertTrue(said.startswith("cannot connect to 10.0.0.2:80: 10.0.0.2: "))
        self.assertNotIn("Failure", said)

    def test_the_port_of_a_group_is_named(self) -> None:
        """The port in the peer's name may be open although that of a group is not."""
        self.transport = self.make_transport(port_offset=101)
        said = str(self.failureResultOf(self.ask(), PeerUnreachable).value)
        self.assertIn("10.0.0.2:80 at its group's port 181: ", said)

    def test_connecting_has_a_limit(self) -> None:
        """A question for which no connection is made in time is given up."""
        self.net.dropped.add(("10.0.0.2", 80))
        asked = self.ask(connect_s=0.3)
        self.net.advance(0.2)
        self.assertNoResult(asked)
        self.net.advance(0.2)
        error = self.failureResultOf(asked, PeerUnreachable)
        self.assertIn("0.3 s", str(error.value))

    def test_total_limit_holds_while_connecting_too(self) -> None:
        """A question whose time is over while it connects was not sent."""
        self.net.dropped.add(("10.0.0.2", 80))
        asked = self.ask(connect_s=5, total_s=0.3)
        self.net.advance(0.4)
        self.failureResultOf(asked, PeerUnreachable)

    def test_a_connection_is_not_made_for_ever(self) -> None:
        """After a second, a connection that no request needs is given up."""
        self.net.dropped.add(("10.0.0.2", 80))
        asked = self.ask()
        asked.cancel()
        self.failureResultOf(asked, CancelledError)
        self.net.advance(MAKING_S + 0.1)
        self.net.dropped.clear()
        self.net.flush()
        self.assertEqual(self.net.connections, [])
