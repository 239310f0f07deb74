"""Clients do not notice an orderly stop, whatever is under way (R38)."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import capturedLogs, formatEvent

from tests.support.resp.long_steps import (
    MANY,
    PAIRS,
    LongStepCase,
    outcome,
    send_together,
)
from tests.support.resp.master_case import QUESTION
from tests.support.resp.sites_case import SitesCase
from twisted_kvs.commands import meter
from twisted_kvs.core.causality import Name
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.replication.failover import handover
from twisted_kvs.replication.failover.successors import STALLED_S
from twisted_kvs.requests.write import staged_copies
from twisted_kvs.simulation.world.redis_client import (
    SimulatedRedisClient,
    encode_command,
)


class HandoverTests(LongStepCase):
    """The primary is stopped while the other replicas need long to store its writes."""

    def begin(self, **tuned: object) -> None:
        super().begin(delta_part_versions_max=8, **tuned)

    def slow_down(self, commit_s: float) -> None:
        for name in self.names[1:3]:
            self.cluster.disks[name].delay_s = commit_s, commit_s

    def own_client(self, at: int) -> SimulatedRedisClient:
        """Connect to the port that a stop of the node closes."""
        return SimulatedRedisClient(
            self.cluster, self.cluster.processes[at].ports.redis
        )

    def stop(self, at: int, limit_s: float) -> None:
        self.cluster.wait(
            self.cluster.stop(self.cluster.processes[at]), limit_s=limit_s
        )
        self.simulation.injector.end(at)

    def stop_after_transaction(self) -> Deferred[None]:
        """Stop when a read shows the lock of a transaction that takes 10 s to pull."""
        self.slow_down(0.2)
        send_together(self.long, "SLEEP 1", "SET lock first NX", f"MSET {MANY}")
        durable = self.node(0).replica.antichains.durable
        self.assertTrue(self.cluster.advance(9, until=lambda: bool(durable("lock"))))
        return self.cluster.stop(self.cluster.processes[0])

    def test_large_transaction(self) -> None:
        """The primary serves all the time, while the successor makes progress."""
        self.patch(handover, "STALLED_S", 2)
        stopped, began = self.stop_after_transaction(), self.cluster.clock.seconds()
        while not self.cluster.advance(0.5, until=lambda: stopped.called):
            self.assertEqual(self.lines[2].ask("GET", "m7", limit_s=1), b"new")
            self.assertIsNone(self.lines[1].ask("SET", "lock", "2", "NX", limit_s=2))
        self.simulation.injector.end(0)
        self.assertIsNone(self.lines[2].ask("SET", "lock", "second", "NX", limit_s=3))
        self.assertEqual(outcome(self.long), [None, "OK", "OK"])
        self.assertGreater(self.cluster.clock.seconds() - began, 8)

    def test_next_large_transaction(self) -> None:
        """
        A stopping primary leaves the next large transaction to its successor, which
        could otherwise never catch up.
        """
        stopped = self.stop_after_transaction()
        send_together(self.lines[3], "SLEEP 1", "INCR n", f"MSET {PAIRS}")
        self.cluster.advance(5)
        self.assertIsNone(self.lines[2].ask("GET", "n"))
        self.cluster.wait(stopped, limit_s=30)
        self.simulation.injector.end(0)
        self.cluster.advance(15)
        self.assertEqual(outcome(self.lines[3]), [None, 1, "OK"])

    def test_no_progress(self) -> None:
        """The primary gives up, and both nodes log a node failure."""
        stopped = self.stop_after_transaction()
        self.cluster.advance(1)
        self.slow_down(STALLED_S + 5)
        with capturedLogs() as logs:
            self.cluster.wait(stopped, limit_s=STALLED_S + 4)
            self.simulation.injector.end(0)
            self.cluster.advance(5)
        lines = [one for one in map(formatEvent, logs) if "node failure:" in one]
        self.assertIn(f"{self.names[1]} has made no progress", lines[0])
        self.assertIn(f"{self.names[0]} is gone before", lines[1])

    def test_successor_dies(self) -> None:
        """The replica after it gets the writes."""
        stopped = self.stop_after_transaction()
        self.cluster.advance(3)
        self.simulation.injector.kill(1)
        self.cluster.wait(stopped, limit_s=30)
        self.simulation.injector.end(0)
        self.assertEqual(self.lines[2].ask("GET", "lock", limit_s=3), b"first")

    def test_long_command_of_own_client(self) -> None:
        """The node stays for the reply, whether or not it is the primary."""
        for at in 0, 3:
            self.begin()
            send_together(line := self.own_client(at), "INCR n", "SLEEP 8")
            self.cluster.advance(0.5)
            self.stop(at, 15)
            self.assertEqual(outcome(line), [1, None])

    def test_short_partition(self) -> None:
        """The primary waits for its successors to return."""
        stopped, injector = self.stop_after_transaction(), self.simulation.injector
        injector.partition(0b0001)
        self.cluster.advance(5)
        injector.heal()
        self.cluster.wait(stopped, limit_s=40)
        injector.end(0)
        self.assertEqual(self.lines[2].ask("GET", "lock", limit_s=3), b"first")

    def test_others_have_ended(self) -> None:
        """Neither the node nor its client waits for replicas whose ports are closed."""
        stopped = self.stop_after_transaction()
        send_together(line := self.own_client(0), "INCR n", "SLEEP 8")
        for at in 1, 2, 3:
            self.cluster.network.close_port(self.cluster.processes[at].boot_id)
        self.cluster.wait(stopped, limit_s=4)
        self.assert_refused(outcome(line), "TRYAGAIN")

    def test_full_successors(self) -> None:
        """The primary soon gives up on them, and logs a node failure."""
        stopped = self.stop_after_transaction()
        self.cluster.advance(2)
        with capturedLogs() as logs:
            for at in 1, 2:
                self.simulation.injector.full(at, True)
            self.cluster.wait(stopped, limit_s=10)
        self.assertIn("this stop is a node failure", " ".join(map(formatEvent, logs)))

    def test_successor_without_room(self) -> None:
        """
        The log names the full disk of a successor that can commit, but has no room for
        the primary's last write.
        """
        self.start(2, 2)
        disk, committing = self.cluster.disks[self.names[1]], self.cluster.committing

        def refuse_the_key(name: Name, commit: Commit) -> None:
            committing(name, commit)
            versions = *commit.insert, *(commit.stage.versions if commit.stage else ())
            disk.full = name == self.names[1] and any(v.key == "k" for v in versions)

        self.cluster.committing, disk.is_low = refuse_the_key, True
        self.cluster.advance(2)
        self.client().put(self.names[0], "k", "x" * 1_500_000)
        self.cluster.advance(4)
        with capturedLogs() as logs:
            self.stop(0, 10)
        cause = f"node failure: the disk of {self.names[1]} is full"
        self.assertIn(cause, " ".join(map(formatEvent, logs)))

    def write_past_a_full_disk(self) -> None:
        """Make writes that the only other replica cannot commit."""
        self.start(2, 2)
        self.cluster.advance(2)
        self.simulation.injector.full(1, True)
        self.client().put(self.names[0], "k", "v")
        self.client().put(self.names[0], "k", "w")
        self.cluster.advance(2.4)  # No push of these writes is left to repeat.
        self.assertEqual(self.node(0).primary_order.queue(), self.names[:1])

    def test_successor_with_room_again(self) -> None:
        """The primary waits until the successor has tried its disk again."""
        self.write_past_a_full_disk()
        self.simulation.injector.full(1, False)
        self.simulation.injector.stop(0, drains=False)
        self.assertTrue(self.node(1).replica.antichains.durable("k"))

    def stop_during_a_commit(self, *, is_known_full: bool) -> None:
        """Stop while the successor's disk is full for a moment; it gets the write."""
        self.start(3, 2)
        self.cluster.advance(2)
        at_proxy, injector = self.own_client(2), self.simulation.injector
        at_proxy.ask("PING")
        injector.full(1, True)
        if is_known_full:
            self.node(1).replica.touch()
            self.node(1).committer.kick()
            queue = self.node(0).primary_order.queue
            self.assertTrue(self.cluster.advance(3, until=lambda: len(queue()) == 1))
        self.cluster.disks[self.names[0]].delay_s = 0.05, 0.05
        at_proxy.write(encode_command("SET", "k", "last"))
        self.cluster.advance(1, until=lambda: not self.node(0).replica.idle)
        self.cluster.clock.callLater(0.2, injector.full, 1, False)  # After the push.
        injector.stop(0, drains=False)
        self.cluster.advance(1)
        self.assertEqual(at_proxy.received(), ["OK"])
        self.assertTrue(self.node(1).replica.antichains.durable("k"))

    def test_successor_with_room_for_the_last_write(self) -> None:
        """
        A successor whose disk was full gets the write that the primary is still
        committing.
        """
        self.stop_during_a_commit(is_known_full=True)

    def test_successor_fills_at_the_last_write(self) -> None:
        """The primary learns of the full disk only during the handover."""
        self.stop_during_a_commit(is_known_full=False)

    def test_only_other_replica_drains(self) -> None:
        """
        No failure is logged if the draining replica still stores writes, although it
        lags and has no place in the failover order.
        """
        self.start(3, 2)
        self.cluster.advance(2)
        self.cluster.disks[self.names[1]].delay_s = 0.02, 0.02
        for n in range(6):
            load = LoopingCall(self.connect(2).write, encode_command("INCR", f"n{n}"))
            load.clock = self.cluster.clock
            load.start(0.03 + n / 500)
            self.addCleanup(load.stop)
        self.node(1).leave()
        self.cluster.advance(0.5)
        with capturedLogs() as logs:
            self.cluster.wait(
                self.cluster.stop(self.cluster.processes[0], drains=False), limit_s=1
            )
        self.assertNotIn("node failure", " ".join(map(formatEvent, logs)))

    def start_without_successor(self) -> None:
        """Start a cluster whose only other replica drains."""
        self.start(3, 2)
        self.cluster.advance(2)
        self.node(1).leave()
        self.cluster.advance(0.5)

    def stall_a_commit(self) -> None:
        self.simulation.injector.stall(0, 15_000)
        self.node(0).replica.touch()
        self.node(0).committer.kick()

    def test_stalled_primary_without_successor(self) -> None:
        """Writes wait no longer than for any other stall."""
        self.start_without_successor()
        at_proxy = self.connect(2)
        self.stall_a_commit()
        with capturedLogs() as logs:
            self.cluster.stop(self.cluster.processes[0], drains=False)
            at_proxy.send("SET", "k", 1)
            self.cluster.advance(7)
        self.assertEqual(at_proxy.received(), ["OK"])
        self.assertIn("its disk has not committed", " ".join(map(formatEvent, logs)))

    def test_slow_commit_without_successor(self) -> None:
        """A commit of less than 3 s is no node failure: the replica gets the write."""
        self.start_without_successor()
        at_proxy = self.own_client(2)
        self.cluster.disks[self.names[1]].delay_s = 0.2, 0.2
        self.simulation.injector.stall(0, 2400)
        at_proxy.write(encode_command("SET", "k", "last"))
        self.cluster.advance(0.1, until=lambda: not self.node(0).replica.idle)
        with capturedLogs() as logs:
            self.simulation.injector.stop(0, drains=False)
        self.assertNotIn("handover has failed", " ".join(map(formatEvent, logs)))
        self.assertTrue(self.node(1).replica.antichains.durable("k"))

    def test_slow_commit_in_older_cluster(self) -> None:
        """The replica gets the write although it does not say that it drains."""
        self.older = True
        self.test_slow_commit_without_successor()

    def test_stall_after_durable_writes(self) -> None:
        """The only other replica has room again, and gets them at once."""
        self.write_past_a_full_disk()
        self.simulation.injector.full(1, False)
        self.stall_a_commit()
        self.cluster.stop(self.cluster.processes[0], drains=False)
        self.cluster.advance(0.1)
        self.assertTrue(self.node(1).replica.antichains.durable("k"))

    def test_successor_whose_commits_fail(self) -> None:
        """The primary gives up soon, and the log says why."""
        self.write_past_a_full_disk()
        with capturedLogs() as logs:
            self.stop(0, 10)
        cause = f"node failure: the disk of {self.names[1]} is full"
        self.assertIn(cause, " ".join(map(formatEvent, logs)))

    def test_pop_with_a_late_reply(self) -> None:
        """A pop is not undone, although the primary cannot ask the stopping node."""
        self.patch(staged_copies, "_PULLED_S", 0.05)
        self.lines[0].ask("RPUSH", "jobs", "job")
        self.slow_down(0.25)
        send_together(
            line := self.own_client(3), "SLEEP 1", "LPOP jobs", f"MSET {MANY}"
        )
        self.stop(3, 30)
        self.cluster.advance(5)
        self.assertEqual(outcome(line), [None, b"job", "OK"])
        self.assertIsNone(self.lines[0].ask("LPOP", "jobs"))

    def test_wait_for_too_many(self) -> None:
        """A stop answers a pending WAIT with the present number of copies."""
        (line := self.own_client(1)).ask("SET", "a", 1)
        line.send("WAIT", 3, 0)
        self.stop(1, 5)
        self.assertEqual(line.received(), [2])

    def test_local_commands(self) -> None:
        """With KVS_REDIS_LOCAL, a long step moves to the primary."""
        self.patch(meter, "SHORT_US_MAX", 1000)
        self.begin(redis_local=True)
        self.cluster.disks[self.names[1]].delay_s = 0.1, 0.1
        (line := self.own_client(1)).send("MSET", *MANY.split())
        self.cluster.advance(0.5)
        self.assertTrue(self.node(1).requests.local.long_steps.running)
        self.stop(1, 15)
        self.assertEqual(line.received(), ["OK"])
        self.assertEqual(self.lines[0].ask("GET", "m7"), b"new")


class SentinelTests(SitesCase):
    """The primary drains, and has not resigned yet."""

    def test_successor_is_named(self) -> None:
        """All nodes name the same successor as master."""
        self.spread("aaa", 0, named=False)
        old = self.lines[0].ask(*QUESTION)
        self.port_of(0).state.draining = True
        self.cluster.advance(2)
        named = [self.connect(at).ask(*QUESTION) for at in range(3)]
        self.assertEqual(named, [named[1]] * 3)
        self.assertNotIn(named[1], (old, None))
