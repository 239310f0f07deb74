"""WATCH of a missing key, while compaction removes every trace of its writes."""

from __future__ import annotations

from tests.support.resp.redis_case import RedisCase
from twisted_kvs.core.replica.records import sealed_keys

COMPACTED_S = 15


class WatchedAbsenceTests(RedisCase):
    """A client at a proxy watches ``k``; its rival is at a replica."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(2)
        self.line, self.rival = self.connect(3), self.connect(1)

    def commits(self) -> bool:
        self.line.ask("MULTI"), self.line.ask("SET", "x", 1)
        reply = self.line.ask("EXEC")
        self.assertIn(reply, (None, ["OK"]))
        return reply is not None

    def come_and_go(self, *keys: str) -> None:
        self.rival.ask("MSET", *[word for key in keys for word in (key, "v")])
        self.assertEqual(self.rival.ask("DEL", *keys), len(keys))

    def compact(self) -> None:
        self.cluster.advance(COMPACTED_S)
        self.assertEqual(self.node(0).replica.antichains.durable("k"), ())

    def test_deleted(self) -> None:
        """EXEC fails, whether the key is sealed alone or in bulk, and only once."""
        for others in 0, 40:
            self.line.ask("WATCH", "k")
            self.come_and_go("k", *map(str, range(others)))
            self.compact()
            self.assertFalse(self.commits())
            self.line.ask("WATCH", "k")
            self.assertTrue(self.commits())

    def test_expired(self) -> None:
        self.line.ask("WATCH", "k")
        self.rival.ask("SET", "k", "v", "PX", 100)
        self.compact()
        self.assertFalse(self.commits())

    def test_key_that_was_just_deleted(self) -> None:
        """The seal of an earlier delete is no change, and hides no later one."""
        for changes in False, True:
            self.come_and_go("k")
            self.line.ask("WATCH", "k")
            if changes:
                self.come_and_go("k")
            self.compact()
            self.assertEqual(self.commits(), not changes)

    def test_missed_delete(self) -> None:
        """With a member away, a DEL without a value writes; that is no change."""
        self.simulation.injector.kill(2, True)
        self.cluster.advance(5)
        for _ in range(2):
            self.line.ask("WATCH", "k")
            self.assertEqual([self.rival.ask("DEL", "k") for _ in range(2)], [0, 0])
            self.assertTrue(self.node(0).replica.antichains.durable("k"))
            self.assertTrue(self.commits())
            self.come_and_go("k")
        self.line.ask("WATCH", "k")
        self.rival.ask("DEL", "k")
        self.simulation.injector.start(2)
        self.compact()
        self.assertTrue(self.commits())

    def test_change_before_it(self) -> None:
        """The tombstone of a missed delete hides no real change."""
        for is_compacted in False, True:
            self.line.ask("WATCH", "k")
            self.come_and_go("k")
            if is_compacted:
                self.compact()
            self.simulation.injector.kill(2, True)
            self.cluster.advance(5)
            self.assertEqual([self.rival.ask("DEL", "k") for _ in range(2)], [0, 0])
            self.simulation.injector.start(2)
            if is_compacted:
                self.compact()
            self.assertFalse(self.commits())

    def test_other_keys_come_and_go(self) -> None:
        self.line.ask("WATCH", "k")
        for turn in range(10):
            self.come_and_go(*[f"{turn}:{n}" for n in range(turn * 10 + 1)])
            self.cluster.advance(2)
        self.assertTrue(self.commits())

    def test_another_primary(self) -> None:
        """A replica that has not seen the WATCH judges it, too."""
        idle = self.connect(3)
        self.line.ask("WATCH", "k"), idle.ask("WATCH", "other")
        self.come_and_go("k")
        self.compact()
        self.simulation.injector.kill(0, True)
        self.cluster.advance(5)
        self.assertFalse(self.commits())
        self.line = idle
        self.assertTrue(self.commits())

    def test_restart(self) -> None:
        """Replicas that have restarted cannot know, so EXEC fails."""
        self.line.ask("WATCH", "k")
        self.come_and_go("k")
        self.compact()
        for at in range(3):
            self.simulation.injector.kill(at, True)
            self.simulation.injector.start(at)
            self.cluster.advance(5)
        self.assertFalse(self.commits())
        self.line.ask("WATCH", "k")
        self.assertTrue(self.commits())

    def test_too_many_to_remember(self) -> None:
        """Only a WATCH that is older than the record fails; short ones never do."""
        self.patch(sealed_keys, "BYTES_MAX", 4000)
        old, self.line = self.line, self.connect(3)
        old.ask("WATCH", "k")
        self.come_and_go("k")
        for turn in range(60):
            self.line.ask("WATCH", "k")
            self.come_and_go(*[f"{turn}:{n}" for n in range(30)])
            self.cluster.advance(0.15)
            self.assertTrue(self.commits(), turn)
        self.line = old
        self.assertFalse(self.commits())

    def test_replica_that_was_away(self) -> None:
        """It gets the seals in a delta of many parts, and later judges the EXEC."""
        self.start(3, delta_part_versions_max=2)
        self.cluster.advance(2)
        injector = self.simulation.injector
        self.line, self.rival = self.connect(2), self.connect(1)
        self.line.ask("WATCH", "k")
        self.pause("compaction", self.node(2))
        resume = self.pause("compaction", self.node(0), self.node(1))
        self.come_and_go("k", *"abcdef")
        self.cluster.advance(4)
        injector.partition(0b100)
        resume()
        self.cluster.advance(10)
        self.assertTrue(self.node(0).replica.antichains.durable("k")[0].is_seal)
        injector.heal()
        self.cluster.advance(COMPACTED_S)
        for at in 0, 1:
            injector.kill(at, True)
        self.cluster.advance(5)
        self.assertFalse(self.commits())
