"""R20: writes do not list retired actors, and every vector keeps its meaning."""

from __future__ import annotations

from twisted.logger import capturedLogs

from tests.support.resp.early_case import EarlyCase
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import VersionVector, leq
from twisted_kvs.core.gc.retired_actors import has_marker
from twisted_kvs.core.messages.peer import Push
from twisted_kvs.storage.journal import Journal


def retire_one(case: ClusterCase) -> VersionVector:
    """Let the second node write and restart; return the retired actors."""
    case.client().put(case.names[1], "old", "v")
    case.simulation.injector.restart(1)
    case.cluster.advance(8)
    replica = case.node(0).replica
    case.assertTrue(replica.shared_generation)
    return replica.durable.retired.entries(replica.shared_generation)


class PushTests(ClusterCase):
    """The past of a new write."""

    def pushed(self) -> VersionVector:
        """Write at the first node; return the past as it was sent."""
        sent: list[object] = []
        spy = self.patch(self.cluster.network, "sends", lambda *m: sent.append(m[1]))
        self.client().put(self.names[0], "key", "v")
        spy.restore()
        return next(one for one in sent if isinstance(one, Push)).versions[0].past

    def test_marker(self) -> None:
        """The push has a marker, and the peer's store shows the whole past."""
        self.start(2, k=2)
        retired = retire_one(self)
        self.assertFalse(self.pushed().keys() & retired.keys())
        [stored] = self.cluster.disks[self.names[1]].versions("key")
        self.assertEqual(dict(stored.past), retired)

    def test_restored_backup(self) -> None:
        """A peer that has lost the generation gets the write later, with no warning."""
        self.start(2, k=2)
        self.simulation.injector.backup(1)
        retire_one(self)
        self.simulation.injector.restore(1)
        self.assertFalse(self.node(1).replica.durable.retired.head)
        with capturedLogs() as events:
            self.assertTrue(has_marker(self.pushed()))
        self.assertNotIn("generation", repr(events))
        self.cluster.advance(5)
        self.assertEqual(self.cluster.versions(self.names[1]), {"old": "v", "key": "v"})


class JournalTests(EarlyCase):
    """A write is answered before its commit (R55)."""

    def test_kill(self) -> None:
        """The journal has a marker, and the next process the whole past."""
        self.begin(2)
        retired = retire_one(self)
        self.write_early(0)
        self.injector.kill(0)
        left = Journal(self.disk.journal.path.parent, self.disk._store_id).recovered
        self.injector.start(0)
        self.assertEqual([has_marker(one.past) for one in left.versions], [True])
        replayed = self.node(0).replica.antichains.applied("k")[-1]
        self.assertTrue(leq(retired, replayed.past))
        self.assert_everywhere(b"new")
