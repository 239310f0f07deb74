"""GETs that a proxy forwards together."""

from __future__ import annotations

from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Actor, Name
from twisted_kvs.core.errors import Overloaded
from twisted_kvs.core.messages.forwards import (
    GET_ACTORS_MAX,
    GETS_BYTES_MAX,
    GETS_MAX,
    Forward,
    ForwardGets,
)
from twisted_kvs.core.messages.options import NO_OPTIONS, ReadOptions, RequestOptions
from twisted_kvs.core.messages.peer import PeerRequest
from twisted_kvs.core.payload import EMPTY_PAYLOAD, Payload
from twisted_kvs.core.versions import etag
from twisted_kvs.peers.api import Reply
from twisted_kvs.requests.door import Door
from twisted_kvs.requests.from_peers.forwarded import ForwardedRequests
from twisted_kvs.web.answers import Answers
from twisted_kvs.web.api import Answer

PROXY = 3


class ProxyCase(ClusterCase):
    """Clients of a proxy that read at the same moment."""

    k = 1

    def setUp(self) -> None:
        self.start(4, k=self.k)
        self.cluster.advance(1)
        self.sent: list[PeerRequest] = []
        self.asked: list[Name] = []
        transport = self.node(PROXY).replication.messenger._transport
        ask = transport.ask

        def noted(peer: Name, request: PeerRequest, **limits: Any) -> Deferred[Reply]:
            if isinstance(request, Forward | ForwardGets):
                self.sent.append(request)
                self.asked.append(peer)
            return ask(peer, request, **limits)

        self.patch(transport, "ask", noted)

    def get(
        self,
        key: str,
        payload: Payload = EMPTY_PAYLOAD,
        options: RequestOptions = NO_OPTIONS,
    ) -> Deferred[Answer]:
        """Send a GET to the proxy."""
        answered = Answers(self.node(PROXY)).get(key, payload, options)
        assert isinstance(answered, Deferred)
        return answered

    def put(self, key: str, value: str) -> Payload:
        """Write at the replica."""
        client = self.client()
        client.put(self.names[0], key, value)
        return self.payload(client)

    def value(self, reading: Deferred[Answer]) -> str:
        """Return what a GET has found, which must not be flagged."""
        answer = self.cluster.wait(reading)
        self.assertNotIn("KVS-Stale", dict(answer.headers))
        return str(msgspec.json.decode(answer.body)["value"])

    def kinds(self) -> list[str]:
        """Return what the proxy has sent."""
        return [type(request).__name__ for request in self.sent]


class SharedGetTests(ProxyCase):
    """With one replica."""

    def test_each_gets_its_own_answer_from_one_message(self) -> None:
        """One message answers GETs of values, missing keys, ETags and bare values."""
        self.put("a", "1")
        self.put("b", "2")
        unless = RequestOptions(read=ReadOptions(unless=(etag_of(self, "b"),)))
        reading = [
            self.get("a"),
            self.get("none"),
            self.get("b", options=unless),
            self.get("b", options=RequestOptions(read=ReadOptions(bare=True))),
        ]
        found = [self.cluster.wait(each) for each in reading]
        self.assertEqual([answer.status for answer in found], [200, 404, 304, 200])
        self.assertEqual(msgspec.json.decode(found[0].body)["value"], "1")
        self.assertEqual(found[3].body, b"2")
        self.assertEqual(self.kinds(), ["ForwardGets"])

    def test_a_read_that_waits_delays_no_other(self) -> None:
        """A GET whose payload names a missing write holds up no other GET."""
        payload = self.put("a", "1")
        [(actor, counter)] = payload.vector.items()
        waits = self.get("a", Payload({actor: counter + 1}, 0))
        began = self.cluster.clock.seconds()
        self.assertEqual(self.value(self.get("a")), "1")
        self.assertLess(self.cluster.clock.seconds() - began, 0.05)
        self.assertNoResult(waits)
        answer = self.cluster.wait(waits)
        self.assertEqual(dict(answer.headers)["KVS-Stale"], "true")

    def test_a_read_that_fails_spoils_no_other(self) -> None:
        """The replica fails for one key; the others are answered, without a flag."""
        self.put("a", "1")
        at_once = Door.read_for_peer

        def failing(keys: Door, key: str, payload: Payload) -> object:
            if key == "bad":
                raise RuntimeError("a test")
            return at_once(keys, key, payload)

        self.patch(Door, "read_for_peer", failing)
        bad, good = self.get("bad"), self.get("a")
        self.assertEqual(self.value(good), "1")
        self.assertEqual(self.cluster.wait(bad).status, 404)
        self.assertEqual(self.kinds(), ["ForwardGets", "Forward", "Forward"])
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)

    def test_large_values_travel_alone(self) -> None:
        """
        A large value takes a message of its own, so small ones need not wait for it.
        """
        large = "x" * GETS_BYTES_MAX
        self.put("large", large)
        self.put("small", "1")
        reading = [self.get("large"), self.get("small")]
        self.assertEqual([self.value(each) for each in reading], [large, "1"])
        self.assertEqual(self.kinds(), ["ForwardGets", "Forward"])
        self.assertEqual(self.value(self.get("large")), large)
        self.assertEqual(self.kinds()[2:], ["ForwardGets"])

    def test_messages_are_limited(self) -> None:
        """
        A message has limits for the number of GETs and for the length of payloads.
        """
        self.put("a", "1")
        for reading in [self.get("a") for _ in range(GETS_MAX + 1)]:
            self.assertEqual(self.value(reading), "1")
        self.assertEqual(self.kinds(), ["ForwardGets", "ForwardGets"])
        actors = [Actor(f"10.0.0.{n}:80#{n:016x}") for n in range(GET_ACTORS_MAX + 1)]
        self.cluster.wait(self.get("a", Payload(dict.fromkeys(actors, 1), 0)))
        self.assertEqual(self.kinds()[2:], ["Forward"])

    def test_a_replica_that_does_not_answer(self) -> None:
        """The proxy answers in time, and says that the answer may be stale."""
        self.simulation.injector.partition(0b0001)
        began = self.cluster.clock.seconds()
        reading = [self.get("a"), self.get("b")]
        for each in reading:
            answer = self.cluster.wait(each)
            self.assertEqual(dict(answer.headers)["KVS-Stale"], "true")
        self.assertLess(self.cluster.clock.seconds() - began, 0.9)


class SeveralReplicasTests(ProxyCase):
    """With two replicas, of which each message may choose one."""

    k = 2

    def setUp(self) -> None:
        super().setUp()
        self.put("a", "1")
        self.cluster.advance(1)
        # Afterwards it is the turn of the first replica.
        while self.asked[-1:] != [self.names[1]]:
            self.read(1)
        self.sent.clear()
        self.asked.clear()

    def read(self, count: int) -> float:
        """Send GETs at once, check their values, and return how long they took."""
        began = self.cluster.clock.seconds()
        for reading in [self.get("a") for _ in range(count)]:
            self.assertEqual(self.value(reading), "1")
        return self.cluster.clock.seconds() - began

    def test_replicas_take_turns_with_whole_messages(self) -> None:
        """More replicas do not mean more messages."""
        for _ in range(3):
            self.read(10)
        self.assertEqual(self.asked, [self.names[0], self.names[1], self.names[0]])

    def test_a_slow_replica_costs_one_more_message(self) -> None:
        """The next replica answers all GETs before the first one has timed out."""
        self.simulation.injector.pause(0, 1000)
        self.assertLess(self.read(10), self.cluster.settings.read_try_s)
        self.assertEqual(self.kinds(), ["ForwardGets", "ForwardGets"])

    def test_a_slow_replica_is_asked_again_if_the_next_cannot_answer(self) -> None:
        """
        The slow replica's answer is late, but better than that of the proxy itself.
        """
        self.simulation.injector.pause(0, 250)
        self.node(1).requests.routing.in_flight.refuse()
        self.read(2)

    def test_all_replicas_are_overloaded(self) -> None:
        """Each client is told so, and the replicas get no further messages."""

        def overloaded(_: ForwardedRequests, message: ForwardGets) -> None:
            raise Overloaded("a test")

        self.patch(ForwardedRequests, "answer_gets", overloaded)
        reading = [self.get("a"), self.get("b")]
        self.cluster.advance(0.1)
        for each in reading:
            self.failureResultOf(each, Overloaded)
        self.assertEqual(self.kinds(), ["ForwardGets", "ForwardGets"])

    def test_a_stop_waits_for_gets_that_are_not_sent_yet(self) -> None:
        """The proxy has accepted these GETs, so it answers them."""
        reading = self.get("a")
        self.cluster.wait(self.node(PROXY).stop())
        self.assertEqual(self.successResultOf(reading).status, 200)


def etag_of(case: SharedGetTests, key: str) -> str:
    """Return the ETag of a key."""
    [version] = case.node(0).replica.antichains.durable(key)
    return etag([version.dot])
