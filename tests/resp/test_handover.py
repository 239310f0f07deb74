"""Clients do not notice an orderly stop, whatever is under way (R38)."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from tests.selection import slow
from twisted_kvs.replication import handover

from .test_long_steps import MANY, PAIRS, LongStepCase, outcome, send_together


@slow
class HandoverTests(LongStepCase):
    """The primary is stopped while the other replicas need long to store its writes."""

    def begin(self, **tuned: object) -> None:
        super().begin(delta_part_versions_max=8, **tuned)

    def slow_down(self, commit_s: float) -> None:
        for name in self.names[1:3]:
            self.cluster.disks[name].delay_s = commit_s, commit_s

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
        """It is left to the successor, which could otherwise never catch up."""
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
        self.slow_down(handover.STALLED_S + 5)
        with capturedLogs() as logs:
            self.cluster.wait(stopped, limit_s=handover.STALLED_S + 4)
            self.simulation.injector.end(0)
            self.cluster.advance(1)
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
            process = self.cluster.processes[at]
            self.ports[process.node] = process.ports.redis
            send_together(line := self.connect(at), "INCR n", "SLEEP 8")
            self.cluster.advance(0.5)
            self.cluster.wait(self.cluster.stop(process), limit_s=15)
            self.assertEqual(outcome(line), [1, None])
