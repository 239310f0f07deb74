"""R58, R40: every request gets its answer in the promised time."""

from __future__ import annotations

from collections.abc import Container
from itertools import count

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocol.written import LOCAL, play_at_sites
from tests.support.resp.early_case import EarlyCase
from tests.support.resp.order_case import FailoverCase
from tests.support.resp.sites_case import SitesCase
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.commands import meter
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.messages.peer import Refused
from twisted_kvs.requests.request import KeyRequest
from twisted_kvs.simulation.world.redis_client import (
    RefusedCommand,
    encode_command,
)
from twisted_kvs.simulation.world.sites import Sites


class RoundTripTests(SynchronousTestCase):
    """Time limits follow the round trip (R40)."""

    def test_far_condition_that_fails(self) -> None:
        """A far client that has just written gets 412 in time, and not 504."""
        history = (
            "put node=n1; advance milliseconds=10; put node=n1; "
            "advance milliseconds=10; get node=n1; put client=1 node=n0; "
            "compare_and_set node=n1"
        )
        play_at_sites(history, Sites("ab", 300), k=2)

    def test_round_trips_are_known_soon(self) -> None:
        """Seconds after its start, a far proxy sends no write a second time."""
        sites = Sites("aaabb", 300, named=False)
        play_at_sites("reconnect_and_read node=n2", sites, k=1, settings=LOCAL)


class ReplyTimeTests(FailoverCase):
    """The waits on the way of a command do not add up (R58)."""

    def test_many_silent_tries(self) -> None:
        """All tries of an increment together end within the promised 12 s."""
        for at in range(3):
            self.patch(
                self.node(at).from_peers.forwarded,
                "answer",
                lambda *_: Deferred(),
            )
        self.lines[3].send("INCR", "n")
        self.cluster.advance(12)
        self.assertEqual(len(self.lines[3].received()), 1)

    def test_request_that_is_passed_on_to_a_silent_primary(self) -> None:
        """The node in between stops confirming it, so both timeouts run at once."""
        keepalive = self.node(3).requests.routing.keepalive
        waiting = keepalive.wait(Deferred[None](), self.names[0], "id", silence_s=3)
        ensureDeferred(waiting)
        self.assertEqual(keepalive.without_silent(["id"]), ["id"])
        self.cluster.advance(0.5)
        self.assertEqual(keepalive.without_silent(["id"]), [])

    def test_read_is_forwarded_late(self) -> None:
        """The primary waits for missing writes only for the rest of the second."""
        clock, deadlines = self.cluster.clock, list[float]()

        def execute(request: KeyRequest) -> Deferred[object]:
            deadlines.append(request.deadline - self.cluster.settings.answer_reserve_s)
            return Deferred()

        late: Deferred[None] = deferLater(clock, 0.8)
        self.patch(self.node(3).requests.routing.forwarder, "ready", lambda: late)
        reading = self.node(self.first).requests.reading
        self.patch(reading.replica_reads, "read", execute)
        began = clock.seconds()
        self.lines[3].send("SCAN", 0)  # A GET would go straight to the primary.
        self.assertTrue(self.cluster.advance(1, until=lambda: bool(deadlines)))
        self.assertTrue(late.called)
        self.assertLess(deadlines[0] - began, 1)


class SentBackTests(FailoverCase):
    """Node 0, the primary, refuses all requests, and node 1 finds each read long."""

    def setUp(self) -> None:
        super().setUp()

        async def refuse(*_: object) -> Refused:
            return Refused(421, "not serving")

        self.patch(self.node(0).from_peers.forwarded, "answer", refuse)
        self.patch(meter, "SHORT_US_MAX", 1)

    def assert_shared_reads_in_time(self) -> None:
        """Check that new clients of node 1 get their replies within a second."""
        lines = [self.connect(1) for _ in range(4)]
        for line in lines:
            line.send("MGET", "a", "b")
        self.cluster.advance(1)
        self.assertEqual([line.received() for line in lines], [[[None, None]]] * 4)

    def test_one_wait_for_a_primary(self) -> None:
        """Reads that are sent again alone do not wait for a primary a second time."""
        self.assert_shared_reads_in_time()

    def test_one_pull(self) -> None:
        """
        Reads that are sent again do not wait a second time for a member that does not
        answer a pull.
        """
        self.cluster.network.faults.jams.add((self.names[2], self.names[1]))
        self.assert_shared_reads_in_time()


class FollowUpTests(FailoverCase):
    """Node 0, the primary, leaves a pipeline of long steps unanswered (R33)."""

    def test_one_wait_for_a_primary(self) -> None:
        """It refuses all further tries, and the follow-up requests share one wait."""
        statuses = iter([Unanswered.status])

        async def refuse(*_: object) -> Refused:
            return Refused(next(statuses, 421), "not serving")

        self.patch(self.node(0).from_peers.forwarded, "answer", refuse)
        self.patch(meter, "SHORT_US_MAX", 1)
        sets = [encode_command("MSET", "k", str(number)) for number in range(4)]
        self.lines[1].write(b"".join(sets))
        self.cluster.advance(12)
        self.assertEqual(self.lines[1].received(), ["OK"] * 4)
        self.assertEqual(self.lines[1].ask("GET", "k"), b"3")


class DeafPrimaryTests(EarlyCase):
    """The primary still sends, but hears nothing (R55)."""

    def test_held_commands(self) -> None:
        """A client that has seen the window is disconnected within four seconds."""
        self.begin(nodes=2)
        self.patch(self.node(0).replication.pushes, "_send_next", lambda *_: None)
        self.write_early(1)
        self.cluster.network.faults.jams.add((self.names[1], self.names[0]))
        self.lines[1].send("GET", "k")
        self.cluster.advance(4)
        self.assertTrue(self.lines[1].closed)

    def test_one_lost_message(self) -> None:
        """A message that was lost seconds ago does not shorten the wait."""
        self.begin()
        # In a large cluster, a node may send nothing to the primary for this long.
        self.patch(self.node(1).replication.exchanges, "start", lambda *_: None)
        jams = self.cluster.network.faults.jams
        jams.add((self.names[1], self.names[0]))
        self.node(1).replication.probes.start(self.names[0])
        self.cluster.advance(0.05)
        jams.clear()
        self.cluster.advance(3)
        self.hold_gossip()
        self.write_early(3)
        self.injector.pause(0, 1200)
        self.lines[3].send("GET", "k")
        self.cluster.advance(2)
        self.assertFalse(self.lines[3].closed)
        self.assertEqual(self.lines[3].received(), [b"new"])


class RefusalTests(SitesCase):
    """A command leaves a far primary early enough to run elsewhere (R40)."""

    def assert_in_time(self, command: str, *, silent: Container[int] = ()) -> None:
        """
        Check that a far proxy replies within a second and eight round trips.

        :param silent: the tries that the primary ignores; it refuses all others.
        """
        self.spread("aab", 300, k=2, named=False)
        first = self.names.index(self.node(2).primary_order.queue()[0])
        tries = count()

        async def answer(*_: object) -> Refused:
            if next(tries) in silent:
                await Deferred()
            return Refused(421, "not serving")

        self.patch(self.node(first).from_peers.forwarded, "answer", answer)
        began = self.cluster.clock.seconds()
        reply = self.lines[2].ask(*command.split(), limit_s=12)
        self.assertNotIsInstance(reply, RefusedCommand)
        self.assertLess(self.cluster.clock.seconds() - began, 1 + 8 * 0.3)

    def test_a_far_primary_that_keeps_refusing(self) -> None:
        """A read stops waiting for it."""
        self.assert_in_time("GET k")

    def test_second_try_at_a_distant_primary(self) -> None:
        """A read gets no try whose silence would outlast its time limit."""
        self.assert_in_time("GET k", silent=(0, 3))


class LoadTests(ClusterCase):
    """Load is no distance (R40)."""

    def test_a_busy_peer(self) -> None:
        """The lag that a peer reports is no part of the round trip."""
        self.start(2, k=2)
        self.cluster.advance(6)
        self.simulation.injector.partition(0b10)
        sites, peer = self.node(0).members.sites, self.names[1]
        for _ in range(24):
            self.cluster.advance(0.5)
            sites.measured(peer, self.cluster.clock.seconds() - 0.3, peer_lag_s=0.3)
        self.assertFalse(sites.is_far(peer))
