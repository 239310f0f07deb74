"""R30, R38: a disk that stalls or fails harms only its own node."""

from __future__ import annotations

from itertools import product

from twisted.internet.defer import Deferred, ensureDeferred, succeed

from tests.support.protocol.speculation_case import SpeculationCase
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.core.messages.options import ReadOptions, RequestOptions
from twisted_kvs.core.messages.requests import Operation, Selection, WatchOptions
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.model.linearizability import LUA
from twisted_kvs.simulation.world import disk
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)
from twisted_kvs.web.answers import Answers

STALL_S = 100


def reply_within(
    limit_s: float, line: SimulatedRedisClient, *words: str | int
) -> object:
    """Return the reply to a command, or "no reply"."""
    try:
        return line.ask(*words, limit_s=limit_s)
    except AssertionError:
        return "no reply"


def read_slowly(line: SimulatedRedisClient) -> object:
    """Read ``k`` in a transaction that takes 0.6 s; return the reply to EXEC."""
    for command in ("MULTI",), ("EVAL_RO", LUA["slow"], "0", "0.6"), ("GET", "k"):
        line.ask(*command)
    return line.ask("EXEC", limit_s=15)


class OldValueTests(SpeculationCase):
    """Node 2 cannot store the write of ``k``, nor any later one."""

    def setUp(self) -> None:
        super().setUp()
        self.simulation.injector.full(2, True)
        self.assertEqual(self.lines[0].ask("SET", "k", "new"), "OK")
        self.cluster.advance(3)

    def read_all(self, at: int) -> list[tuple[bool, bool]]:
        """Return for each kind of HTTP read: whether it is new, and whether marked."""
        answers, options = Answers(self.node(at)), RequestOptions()
        values = RequestOptions(read=ReadOptions(selection=Selection(values=True)))
        read = answers.get("k", EMPTY_PAYLOAD)
        reads = [
            read if isinstance(read, Deferred) else succeed(read),
            answers.list_entries(Operation.KEYS, "", EMPTY_PAYLOAD, values),
            answers.list_entries(Operation.VERSIONS, "k", EMPTY_PAYLOAD, options),
        ]
        found = [
            (b'"new"' in answer.body, "KVS-Stale" in dict(answer.headers))
            for answer in map(self.cluster.wait, reads)
        ]
        feed = self.node(at).watch(WatchOptions(), EMPTY_PAYLOAD, ends=True)
        page = self.cluster.wait(ensureDeferred(self.cluster.wait(feed).next()))
        assert page is not None
        return [*found, (page.entries[0].value == b'"new"', not page.fresh)]

    def test_reads_go_to_a_healthy_replica(self) -> None:
        for at in 2, 3, 3, 3:
            self.assertEqual(self.read_all(at), [(True, False)] * 4)
            line = self.connect(at)
            line.ask("READONLY")
            self.assertEqual([line.ask("GET", "k") for _ in range(4)], [b"new"] * 4)

    def test_reads_are_marked_without_one(self) -> None:
        self.simulation.injector.cut_off(2)
        self.cluster.advance(5)
        self.assertEqual(self.read_all(2), [(False, True)] * 4)

    def test_reads_are_local_again_with_room(self) -> None:
        self.simulation.injector.full(2, False)
        self.cluster.advance(8)
        before = self.forwarded()
        self.assertEqual(self.read_all(2), [(True, False)] * 4)
        self.assertEqual(self.forwarded(), before)

    def test_an_open_feed_goes_on(self) -> None:
        opening = self.node(1).watch(WatchOptions(), EMPTY_PAYLOAD, ends=False)
        feed = self.cluster.wait(opening)
        self.cluster.wait(ensureDeferred(feed.next()))
        waiting = ensureDeferred(feed.next())
        self.simulation.injector.full(1, True)
        self.lines[0].ask("SET", "k", "newer")
        page = self.cluster.wait(waiting, limit_s=3)
        assert page is not None
        self.assertEqual([entry.value for entry in page.entries], [b'"newer"'])


class FailingTests(SpeculationCase):
    """Commits fail."""

    def test_no_read_misses_the_write(self) -> None:
        """
        A read finds the write, whichever disk is full and wherever the clients are.
        """
        for sick, writer, reader in product(range(3), range(3), range(4)):
            self.setUp()
            self.simulation.injector.full(sick, True)
            self.assertEqual(self.lines[writer].ask("SET", "k", "new"), "OK")
            found = self.lines[reader].ask("GET", "k")
            self.assertEqual(found, b"new", (sick, writer, reader))

    def test_the_primary_steps_down_with_its_rollback(self) -> None:
        """Its next commit may succeed, although only its peers have the write."""
        primary = self.node(self.first)
        self.simulation.injector.full(self.first, True)
        self.lines[self.first].send("SET", "k", "new")
        self.assertTrue(
            self.cluster.advance(2, until=lambda: primary.committer.disk_full)
        )
        self.simulation.injector.full(self.first, False)
        self.cluster.advance(0.02)
        self.assertFalse(primary.primary_order.is_primary)

    def fail_one_by_one(self) -> None:
        """Leave an acknowledged write only at node 1, and no replica with a place."""
        full = self.simulation.injector.full
        full(0, True)
        full(2, True)
        self.assertEqual(self.lines[1].ask("MSET", "k", "new", "added", 1), "OK")
        full(1, True)
        self.assertNotEqual(self.lines[1].ask("SET", "other", 1, limit_s=15), "OK")

    def test_all_disks_fail(self) -> None:
        """No replica can fetch the write, so reads find it where it is."""
        self.fail_one_by_one()
        for at in 0, 2, 3, 3, 3:
            self.assertEqual(self.connect(at).ask("MGET", "k", "x"), [b"new", None])

    def test_long_read(self) -> None:
        """A replica that lacks the write gives the one that has it enough time."""
        self.fail_one_by_one()
        for at in 0, 2, 3, 3, 3:
            self.assertEqual(read_slowly(self.connect(at)), [None, b"new"])

    def test_listings(self) -> None:
        """Listings have the key that only another replica has."""
        self.fail_one_by_one()
        keys = [b"added", b"k"]
        for line in self.lines[0], self.lines[3]:
            self.assertEqual(line.ask("DBSIZE"), 2)
            self.assertEqual(line.ask("KEYS", "*"), keys)
            self.assertEqual(line.ask("SCAN", 0), [b"0", keys])

    def test_at_a_replica_without_data(self) -> None:
        """The clients of a replica that is catching up get another replica's answer."""
        self.fail_one_by_one()
        self.simulation.injector.replace(2)
        self.simulation.injector.full(2, False)
        self.slow_down(2, seconds=STALL_S)
        self.cluster.advance(5)
        self.assertFalse(self.node(2).replication.standing.serves)
        self.assertEqual(self.connect(2).ask("GET", "k"), b"new")

    def scatter(self) -> None:
        """Also leave a write of another key only at node 2."""
        self.hold_pushes(2)
        self.simulation.injector.full(0, True)
        self.simulation.injector.partition(0b0100)
        Answers(self.node(2)).put("x", b"1", EMPTY_PAYLOAD)
        self.cluster.advance(0.05)
        self.fail_one_by_one()
        self.simulation.injector.heal()
        self.cluster.advance(5)

    def test_writes_at_two_replicas(self) -> None:
        """A read of both keys is refused rather than wrong."""
        self.scatter()
        self.assert_refused(self.lines[3].ask("MGET", "k", "x"), "TRYAGAIN")
        self.assertEqual(self.lines[3].ask("GET", "k"), b"new")

    def test_pipeline(self) -> None:
        """Reads that only share a request are not refused for each other's keys."""
        self.scatter()
        line = self.lines[3]
        line.write(encode_command("GET", "k") + encode_command("GET", "x"))
        self.cluster.advance(5)
        self.assertEqual(line.received(), [b"new", b"1"])

    def test_after_a_read_at_another_replica(self) -> None:
        """No replica has all that the node's clients have seen, and none needs to."""
        self.scatter()
        for line in self.lines:
            found = [line.ask("GET", key) for key in "kxkx"]
            self.assertEqual(found, [b"new", b"1"] * 2)


class StalledReplicaTests(SpeculationCase):
    """The disk of node 2 stalls while it stores a speculative push."""

    def setUp(self) -> None:
        super().setUp()
        self.slow_down(2, seconds=STALL_S)

    def test_handover(self) -> None:
        """Node 1 has the write, and takes over at once."""
        self.assertEqual(self.lines[2].ask("SET", "k", "new"), "OK")
        self.simulation.testbed.timeline.stops(self.process(0))
        self.cluster.stop(self.process(0))
        self.cluster.advance(0.1)
        self.assertEqual(reply_within(0.1, self.lines[1], "SETNX", "mutex", 1), 1)
        self.assertEqual(self.lines[1].ask("GET", "k"), b"new")

    def test_next_in_line(self) -> None:
        """A replica whose disk stalls lets a healthy one go first."""
        self.slow_down(2, seconds=0.001)
        self.slow_down(1, seconds=STALL_S)
        self.assertEqual(self.lines[2].ask("SET", "k", "new"), "OK")
        self.cluster.advance(8)
        self.simulation.testbed.timeline.stops(self.process(0))
        self.cluster.stop(self.process(0))
        self.cluster.advance(0.1)
        self.assertEqual(reply_within(0.1, self.lines[2], "SETNX", "mutex", 1), 1)
        self.assertEqual(self.primaries(), [2])

    def test_only_copy(self) -> None:
        """Node 1 waits for a write that no other node has, but not for long."""
        listener = self.connect(1)
        listener.ask("SUBSCRIBE", "__keyspace@0__:x")  # So it declines the push.
        self.cluster.advance(1)
        self.simulation.injector.full(0, True)
        self.assert_refused(self.lines[2].ask("INCR", "n", limit_s=3), "UNKNOWN")
        self.assertEqual(reply_within(3, self.lines[1], "SETNX", "a", 1), "no reply")
        self.assertEqual(reply_within(2, self.connect(1), "SETNX", "b", 1), 1)


class StalledPrimaryTests(SpeculationCase):
    """The primary's disk stalls, and gossip spreads the write of its commit."""

    def setUp(self) -> None:
        super().setUp()
        self.slow_down(0, seconds=STALL_S)
        self.connect(3).send("SET", "k", "new")
        self.cluster.advance(2)

    def test_reads_go_on(self) -> None:
        """
        Reads do not wait, even after an HTTP write that comes after the stalled one.
        """
        for _ in range(2):
            for line in self.lines[1:3]:
                self.assertEqual(reply_within(0.1, line, "GET", "x"), None)
                self.assertEqual(reply_within(0.1, line, "GET", "k"), b"new")
                self.assertEqual(reply_within(0.1, line, "KEYS", "k"), [b"k"])
            Answers(self.node(2)).put("web", b"1", EMPTY_PAYLOAD)
            self.cluster.advance(0.2)

    def test_no_read_goes_back(self) -> None:
        """Once a client has seen the write, all do."""
        self.assertEqual(self.lines[0].ask("GET", "k"), b"old")
        self.assertIn(b"new", [line.ask("GET", "k") for line in self.lines[1:3]])
        self.assertEqual(self.everywhere("GET", "k"), [b"new"] * 4)


class RelayedReadTests(SpeculationCase):
    """The primary's disk stalls, so it passes the reads of a proxy on to a peer."""

    def setUp(self) -> None:
        super().setUp()
        self.slow_down(0, seconds=STALL_S)
        self.connect(3).send("SET", "k", "new")
        self.cluster.advance(0.6)
        self.assertIn(b"new", [line.ask("GET", "k") for line in self.lines[1:3]])

    def test_long_read(self) -> None:
        """The peer gets as much time as the proxy has given to the primary."""
        forwards = self.cluster.network.forwards
        before = forwards[self.names[3]]
        self.assertEqual(read_slowly(self.lines[3]), [None, b"new"])
        # The proxy has needed no other replica after its two tries at the primary.
        self.assertEqual(forwards[self.names[3]] - before, 2)


class StallFailoverTests(SpeculationCase):
    """The primary's disk stalls while it grants a lock that no other node knows of."""

    def setUp(self) -> None:
        super().setUp()
        self.hold_pushes(0)
        self.lines[1].ask("GET", "k")
        self.slow_down(0, seconds=12)
        self.lines[0].send("SETNX", "mutex", "first")

    def test_one_winner(self) -> None:
        """The next primary grants the lock, so the first client does not get it."""
        self.cluster.advance(2.9)
        self.assertEqual(self.primaries(), [0])
        self.cluster.advance(1.6)
        self.assertEqual(reply_within(1, self.lines[1], "SETNX", "mutex", "second"), 1)
        self.slow_down(0, seconds=0.001)
        self.assert_refused(self.lines[0].answer(limit_s=10), "UNKNOWN")
        self.cluster.advance(10)
        self.assertEqual(self.everywhere("GET", "mutex"), [b"second"] * 4)
        self.assertTrue(self.node(0).primary_order.place)

    def test_a_refusal_that_waits_for_the_commit(self) -> None:
        """The client's node stops waiting, and asks the next primary."""
        self.cluster.advance(1.5)
        self.assertNotEqual(
            reply_within(5.5, self.lines[1], "SETNX", "mutex", 2), "no reply"
        )

    def test_a_stall_that_ends_just_after_the_failover(self) -> None:
        """Requests do not stay at the old primary through its next stall."""
        forwarded = self.node(0).from_peers.forwarded
        self.lines[1].send("SETNX", "mutex", 2)
        self.cluster.advance(1)
        ids = list(forwarded._unanswered)
        self.assertEqual(len(forwarded.works_on(ids)), 1)
        self.node(0).primary_order.give_way()
        self.assertFalse(self.node(0).primary_order.has_given_way)
        self.assertEqual(forwarded.works_on(ids), [])

    def test_a_request_after_the_failover(self) -> None:
        """The old primary does not keep its sender waiting for the stalled disk."""
        self.cluster.advance(4.5)
        forwarded = self.node(0).from_peers.forwarded
        forwarded._unanswered["later"] = 1
        self.assertEqual(forwarded.works_on(["later"]), [])

    def test_before_the_timeout_of_redis_py(self) -> None:
        """That client would send its command again after five seconds."""
        self.begin()
        self.slow_down(0, seconds=STALL_S)
        for line in self.lines[1:]:
            line.send("INCR", "counter")
        self.cluster.advance(4.8)
        self.assertEqual([len(line.received()) for line in self.lines[1:]], [1] * 3)

    def test_early_answers(self) -> None:
        """The next primary stops waiting for a log that cannot be replayed."""
        self.begin(redis_commit_ms=50)
        self.slow_down(0, seconds=STALL_S)
        self.assertEqual(self.lines[0].ask("SET", "k", "early"), "OK")
        self.simulation.injector.restart(0)
        self.assertEqual(reply_within(5, self.lines[1], "SETNX", "other", 1), 1)

    def test_stop(self) -> None:
        """A primary that is told to stop gives way, too."""
        self.cluster.advance(0.1)
        self.simulation.testbed.timeline.stops(self.process(0))
        self.cluster.stop(self.process(0))
        self.assertEqual(reply_within(4.2, self.lines[1], "SETNX", "other", 1), 1)

    def test_all_disks_stall(self) -> None:
        """No replica could do better, so the client waits, and gets its lock."""
        self.slow_down(1, 2, seconds=12)
        self.cluster.advance(13)
        self.assertEqual(self.lines[0].received(), [1])
        self.assertEqual(self.primaries(), [0])

    def test_quick_gossip(self) -> None:
        """The time that a commit may take does not shrink with the interval."""
        self.begin(gossip_interval_s=0.05)
        self.slow_down(0, seconds=2.5)
        self.assertEqual(reply_within(7, self.lines[0], "SETNX", "other", 1), 1)
        self.assertEqual(self.primaries(), [0])

    def test_a_stop_waits_for_the_only_successor(self) -> None:
        """
        The only successor keeps its place while its disk stalls, and gets all writes.
        """
        self.start(2, k=2)
        self.cluster.advance(2)
        self.simulation.injector.stall(1, 8000)
        for value in range(3):
            self.assertEqual(self.connect(0).ask("SET", "k", value), "OK")
        self.cluster.advance(4)
        self.simulation.injector.stop(0)
        self.assertEqual(self.connect(1).ask("GET", "k"), b"2")


class SiteTests(SitesCase):
    """The primary of a site stalls; the last node is at another site."""

    def stall(self, seconds: float) -> None:
        self.patch(disk, "EARLY_EVERY", 2**30)
        self.spread("aaab", k=4)
        writer = self.connect(0)
        writer.ask("MSET", "k", "old", "far", "old")
        self.lines[0].ask("GET", "k")
        self.cluster.advance(3)
        process = self.cluster.process(self.node(0))
        assert process is not None
        process.disk.delay_s = seconds, seconds
        writer.send("SET", "k", "new")
        self.cluster.advance(2)
        # It comes after the stalled write, which reads must therefore see.
        self.lines[3].ask("SET", "far", "new")
        self.cluster.advance(1)

    def test_first_read_of_a_connection(self) -> None:
        """
        A connection's first read is answered, although no replica can vouch for the
        other site's writes.
        """
        self.stall(STALL_S)
        self.assertEqual(reply_within(1, self.connect(1), "GET", "k"), b"new")

    def test_no_read_goes_back(self) -> None:
        """A peer has shown the other site's write, which takes a further commit."""
        self.keep_stalled_primary()
        self.check_reads()

    def test_after_a_failover(self) -> None:
        """The old primary does not object again when its first commit has ended."""
        self.check_reads()

    def check_reads(self) -> None:
        self.stall(6)
        self.assertEqual(self.lines[1].ask("GET", "far"), b"new")
        self.cluster.advance(4)
        for line in self.lines[:3]:
            self.assertEqual(reply_within(1, line, "GET", "far"), b"new")
