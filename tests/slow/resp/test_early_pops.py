"""Pops and reads with early answers, beside a slow disk, a stop or a crash (R55)."""

from __future__ import annotations

from tests.support.resp.early_case import EarlyCase


class ConfirmationTests(EarlyCase):
    """A worker at another node has popped a job before the commit."""

    def pop(self, at: int) -> None:
        self.begin()
        self.lines[0].ask("RPUSH", "jobs", "job")
        self.cluster.advance(3)
        self.hold_gossip()
        self.write_early(at, "LPOP jobs")

    def test_stop_behind_a_slow_disk(self) -> None:
        """The worker's node stays until the primary has the confirmation."""
        self.keep_stalled_primary()
        self.pop(3)
        self.disk.delay_s = 12, 12
        self.cluster.wait(self.cluster.stop(self.cluster.processes[3]), limit_s=40)
        self.injector.end(3)
        self.disk.delay_s = 0.001, 0.001
        self.assertIsNone(self.connect(1).ask("BLPOP", "jobs", 30, limit_s=40))

    def test_hurried_stop(self) -> None:
        """The confirmation does not wait for the commit of the pop."""
        self.pop(3)
        self.disk.delay_s = 4, 4
        self.cluster.processes[3].service.end_waits()
        self.injector.stop(3)
        self.disk.delay_s = 0.001, 0.001
        self.assertIsNone(self.connect(1).ask("BLPOP", "jobs", 15, limit_s=20))

    def test_primary_is_killed(self) -> None:
        """The next one hands the job out again, but the returning log does not."""
        for at in 1, 3:
            self.pop(at)
            self.injector.kill(0)
            self.cluster.advance(6)
            self.assertEqual(self.connect(at).ask("LPOP", "jobs"), b"job")
            self.injector.start(0)
            self.assertIsNone(self.connect(2).ask("BLPOP", "jobs", 15, limit_s=20))


class SlowDiskTests(EarlyCase):
    """A commit is late, so writes wait for it."""

    def test_reads(self) -> None:
        """Only those of keys with uncommitted writes wait, too."""
        self.begin()
        self.disk.delay_s = 3.5, 3.5
        self.write_early(1, "SET a 1")
        self.cluster.advance(0.5)
        self.lines[1].send("SET", "b", 2)
        self.cluster.advance(0.1)
        for line in self.lines[0], *self.lines[2:]:
            self.assertEqual(line.ask("GET", "k", limit_s=0.2), b"old")
            self.assertEqual(line.ask("MGET", "x", "k", limit_s=0.2), [None, b"old"])
        self.assertEqual(
            self.lines[2].ask("MGET", "k", "a", limit_s=15), [b"old", b"1"]
        )
