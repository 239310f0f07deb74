"""A node of the demo, whose network can be cut."""

from __future__ import annotations

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.demo.node import CuttableTransport, DistantTransport
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import PeerTimedOut, PeerUnreachable
from twisted_kvs.core.formats.protocol import PROTOCOL_VERSION
from twisted_kvs.core.messages.peer import NextPart, PeerRequest, Refused
from twisted_kvs.peers.api import Reply


class PlainTransport:
    """A transport whose answers the test gives."""

    def __init__(self) -> None:
        self.asked: list[Deferred[Reply]] = []

    def ask(
        self,
        peer: Name,
        request: PeerRequest,
        *,
        connect_s: float,
        total_s: float,
        version: int = PROTOCOL_VERSION,
    ) -> Deferred[Reply]:
        self.asked.append(Deferred())
        return self.asked[-1]

    def close(self) -> Deferred[None]:
        return succeed(None)


class CutTests(SynchronousTestCase):
    """Requests to peers during and after a cut."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.plain = PlainTransport()
        self.cuttable = CuttableTransport(self.plain, clock=self.clock, cut_off=["b:1"])

    def ask(self, peer: str) -> Deferred[Reply]:
        """Ask a peer, with a second to connect and three for all."""
        return self.cuttable.ask(
            Name(peer), NextPart(session=1, index=1), connect_s=1, total_s=3
        )

    def test_lost(self) -> None:
        """A request to a lost peer is not sent, and fails when connecting times out."""
        asked = self.ask("b:1")
        self.assertEqual(self.plain.asked, [])
        self.clock.advance(0.9)
        self.assertNoResult(asked)
        self.clock.advance(0.2)
        self.failureResultOf(asked, PeerUnreachable)

    def test_under_way(self) -> None:
        """A cut also loses the answers to requests that were sent before."""
        lost, other = self.ask("a:1"), self.ask("c:1")
        self.clock.advance(2)
        self.cuttable.cut_off(["a:1"])
        self.assertNoResult(lost)
        self.clock.advance(1)
        self.failureResultOf(lost, PeerTimedOut)
        reply = Reply(1, Refused(503, "busy"))
        self.plain.asked[1].callback(reply)
        self.assertEqual(self.successResultOf(other), reply)

    def test_distant(self) -> None:
        """Only a distant peer is 40 ms away in each direction, and can be cut off."""
        distant = DistantTransport(self.plain, clock=self.clock, distant=["b:1"])
        self.cuttable = CuttableTransport(distant, clock=self.clock, cut_off=[])
        _, answered, lost = map(self.ask, ["a:1", "b:1", "b:1"])
        self.assertEqual(len(self.plain.asked), 1)
        self.clock.advance(0.04)
        self.plain.asked[1].callback(Reply(1, Refused(503, "busy")))
        self.assertNoResult(answered)
        self.clock.advance(0.04)
        self.successResultOf(answered)
        self.cuttable.cut_off(["b:1"])
        self.clock.advance(3)
        self.failureResultOf(lost, PeerTimedOut)

    def test_heal(self) -> None:
        """After a cut, requests are sent again."""
        self.cuttable.cut_off([])
        asked = self.ask("b:1")
        self.plain.asked[0].errback(PeerUnreachable("down"))
        self.failureResultOf(asked, PeerUnreachable)
