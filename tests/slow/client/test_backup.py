"""Backups of nodes that are older than the client, or answer early."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.support.client.memory import MemoryClient, World
from twisted_kvs.client import Unanswered, backup
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class EarlyAnswerTests(SynchronousTestCase):
    """Redis writes that are acknowledged, but only in the log (R55)."""

    def begin(self, nodes: int) -> None:
        self.world = World()
        cluster = self.world.cluster
        cluster.settings = replace(cluster.settings, redis_commit_ms=500)
        self.world.start(nodes)
        self.primary = next(iter(cluster.processes))
        self.line = SimulatedRedisClient(cluster, self.primary.ports.redis)
        self.line.ask("RPUSH", "q", *[f"job{n}" for n in range(100)])
        cluster.advance(3)

    def export(self, name: str) -> tuple[bytes, list[str]]:
        said = list[str]()
        self.assertTrue(self.primary.node.requests.local.early_answers.pending)
        with MemoryClient(self.world, [name]) as kvs:
            return b"".join(backup.export(kvs, warn=said.append)), said

    def test_moved_job(self) -> None:
        """At any node, a backup has both halves of a move out of a long list."""
        self.begin(4)
        for number, name in enumerate(self.world.names):
            self.line.ask("LMOVE", "q", f"active{number}", "LEFT", "LEFT")
            text, said = self.export(name)
            self.assertIn(b'"active%d"' % number, text)
            self.assertEqual((text.count(b'"job%d"' % number), said), (1, []))

    def test_slow_disk(self) -> None:
        """An export elsewhere waits for a commit that outlasts its first try."""
        self.begin(3)
        self.primary.disk.delay_s = (1.5, 1.5)
        self.line.ask("SET", "k", "slow")
        text, said = self.export(self.world.names[1])
        self.assertEqual((text.count(b'"slow"'), said), (1, []))

    def test_full_disk(self) -> None:
        """An export warns if the writes cannot be committed."""
        self.begin(1)
        self.line.ask("SET", "k", "v")
        self.primary.disk.full = True
        text, said = self.export(self.primary.name)
        self.assertIn(b'"stale":true', text)
        self.assertIn("may lack acknowledged writes", "".join(said))

    def test_full_disk_elsewhere(self) -> None:
        """
        An export also warns at a node that has not heard of the uncommitted writes.
        """
        self.begin(3)
        self.line.ask("SET", "k", "v")
        self.primary.disk.full = True
        self.world.cluster.advance(5)
        _, said = self.export(self.world.names[1])
        self.assertIn("may lack acknowledged writes", "".join(said))

    def test_full_disk_and_long_list(self) -> None:
        """Without ``warn``, an export that may lack writes fails before its end."""
        self.begin(1)
        self.line.ask("RPUSH", "q", "last")
        self.primary.disk.full = True
        saved = list[bytes]()
        with MemoryClient(self.world, [self.primary.name]) as kvs:
            error = self.assertRaises(Unanswered, saved.extend, backup.export(kvs))
        self.assertIn("cannot commit", str(error))
        self.assertIn(b'"job99"]', saved[-1])
        self.assertNotIn(b'"live":true', b"".join(saved))
