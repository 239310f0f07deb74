"""Which replicas a write waits for, and when the others get it (R3, R8)."""

from __future__ import annotations

from dataclasses import replace

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.simulation.drawing import draw
from twisted_kvs.simulation.histories import run


class CopiesCase(RedisCase):
    """Three replicas, whose paced pushes are far apart."""

    copies = 2
    interval_s = 0.04

    def setUp(self) -> None:
        self.start(3, k=3, write_copies=self.copies, push_interval_s=self.interval_s)
        self.cluster.advance(1)
        self.ask = self.connect().ask
        self.ask("SET", "first", 1)

    def holders(self, key: object) -> list[int]:
        """List the nodes that have a key on disk."""
        replicas = [self.node(at).replica for at in range(3)]
        return [at for at in range(3) if replicas[at].antichains.durable(str(key))]

    def commits(self) -> int:
        """Count the commits of all nodes."""
        return sum(self.node(at).committer.commits for at in range(3))


class TwoCopiesTests(CopiesCase):
    """The default."""

    def test_third_replica(self) -> None:
        """Each answer follows a second copy; the third copies share commits."""
        before = self.commits()
        for key in range(40):
            self.ask("SET", key, 1)
            self.assertGreaterEqual(len(self.holders(key)), 2)
        self.assertLess(self.commits() - before, 100)
        self.cluster.advance(self.interval_s + 0.01)
        self.assertEqual(self.holders(39), [0, 1, 2])

    def test_slow_replica(self) -> None:
        """Whichever replica becomes slow, the other one takes the second copies."""
        for lagging in 1, 2, 1:
            disk = self.cluster.disks[self.names[lagging]]
            usual, disk.delay_s = disk.delay_s, (0.5, 0.5)
            began = self.cluster.clock.seconds()
            for number in range(10):
                self.ask("SET", key := f"{began}.{number}", 1)
                self.assertEqual(self.holders(key), [0, 3 - lagging])
            self.assertLess(self.cluster.clock.seconds() - began, 0.15)
            disk.delay_s = usual
            self.cluster.advance(2)

    def test_forwarded(self) -> None:
        """The replica that has forwarded a write gets it without a pause."""
        lines = {at: self.connect(at) for at in (1, 2)}
        for key, at in enumerate((1, 2) * 5):
            began = self.cluster.clock.seconds()
            lines[at].ask("SET", key, 1)
            self.assertIn(at, self.holders(key))
            self.assertLess(self.cluster.clock.seconds() - began, self.interval_s / 2)


class OneCopyTests(CopiesCase):
    """``KVS_WRITE_COPIES=1``."""

    copies = 1
    interval_s = 0.1

    def test_answer(self) -> None:
        """A write is answered when the primary has it, at whichever node it arrives."""
        for at in 0, 1:
            ask = self.connect(at).ask
            ask("SET", at, 1)
            self.assertEqual(self.holders(at), [0])
            self.assertEqual(ask("GET", at), b"1")
        self.cluster.advance(self.interval_s + 0.01)
        self.assertEqual(self.holders(1), [0, 1, 2])

    def test_wait(self) -> None:
        """WAIT waits for the copies, but not for the next paced push."""
        self.ask("SET", "k", 1)
        self.assertEqual(self.ask("WAIT", 2, 30), 2)
        self.assertEqual(self.holders("k"), [0, 1, 2])

    def test_stop(self) -> None:
        """A node that stops passes its last writes on."""
        self.ask("SET", "k", 1)
        self.cluster.wait(self.node(0).stop())
        self.assertGreaterEqual(len(self.holders("k")), 2)

    def test_histories(self) -> None:
        """The other promises hold under faults."""
        for seed in range(3):
            run(replace(draw(seed, ["merging"]), settings="one copy"))
