"""A node that is removed or stopped never leaves with the last copy (R16)."""

from __future__ import annotations

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from tests.support.protocol.written import play, play_at_sites
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.operators.view_changes import ViewResult
from twisted_kvs.replication.failover.successors import STALLED_S
from twisted_kvs.simulation.world.sites import Sites

KEYS = 60


class _SlowCopies(ClusterCase):
    def begin(self, nodes: int, k: int, commit_s: float = 0.3) -> None:
        """Start a cluster with keys, which a proxy needs many commits to copy."""
        self.start(nodes, k=k, delta_part_versions_max=2)
        client = self.client()
        for number in range(KEYS):
            client.put(self.names[0], f"k{number}", "v")
        self.cluster.advance(3)
        for name in self.names[k:]:
            self.cluster.disks[name].delay_s = commit_s, commit_s

    def remove(
        self, at: int, node: int, *, force: bool = False
    ) -> Deferred[ViewResult]:
        self.simulation.events["view change asked"] += 1
        timeline, name = self.simulation.testbed.timeline, self.names[node]
        return timeline.change_view(self.node(at), "remove", name, force=force)

    def took_s(self, waiting: Deferred[ViewResult] | Deferred[None]) -> float:
        began = self.cluster.clock.seconds()
        self.cluster.wait(waiting.addCallback(lambda _: None), limit_s=90)
        return self.cluster.clock.seconds() - began

    def begin_stop(self, node: int) -> Deferred[None]:
        process = self.simulation.testbed.awake(node)
        assert process is not None
        self.simulation.testbed.timeline.stops(process)
        return self.cluster.stop(process, drains=False)

    def stop(self, node: int) -> float:
        took_s = self.took_s(self.begin_stop(node))
        self.simulation.injector.end(node)
        return took_s

    def assert_kept(self, *nodes: int) -> None:
        """One of these nodes has all keys."""
        self.cluster.advance(20)
        counts = [len(self.cluster.versions(self.names[node])) for node in nodes]
        self.assertGreaterEqual(max(counts), KEYS)


class RemovalTests(_SlowCopies):
    """A removed node is killed as soon as ``update_view`` has answered."""

    def test_both_replicas_are_removed(self) -> None:
        """The first removal answers at once, and the second waits for a copy."""
        self.begin(4, k=2, commit_s=0.1)
        self.assertLess(self.took_s(self.remove(3, 0)), 0.5)
        self.simulation.injector.kill(0)
        self.assertGreater(self.took_s(self.remove(3, 1)), 1)
        self.simulation.injector.kill(1)
        self.assert_kept(2, 3)

    def test_a_busy_node_is_removed_at_a_removed_node(self) -> None:
        """The other members have served when it last heard them, but are dead."""
        self.begin(4, k=3, commit_s=0.001)
        self.took_s(self.remove(1, 0))
        self.cluster.advance(15)
        for node in 1, 3:
            self.simulation.injector.kill(node)
        self.cluster.advance(5)
        self.client().put(self.names[2], "only here", "v")
        self.simulation.injector.pause(2, 2500)
        with self.assertRaisesRegex(Unanswered, "may have the last copy"):
            self.took_s(self.remove(0, 2))

    def test_the_only_replica_is_removed_at_any_node(self) -> None:
        for at in range(3):
            self.begin(3, k=1)
            self.took_s(self.remove(at, 0))
            self.simulation.injector.kill(0)
            self.assert_kept(1)

    def test_removals_at_different_nodes_at_once(self) -> None:
        """Neither request relies on the node that the other one removes."""
        for first, second in (2, 3), (0, 1), (1, 0):
            self.begin(4, k=2)
            removals = self.remove(first, 0), self.remove(second, 1)
            for removal in removals:
                self.took_s(removal)
            self.simulation.injector.kill(0)
            self.simulation.injector.kill(1)
            self.assert_kept(2, 3)

    def test_a_repeated_removal_waits_too(self) -> None:
        self.begin(3, k=1)
        self.took_s(self.remove(1, 0, force=True))
        self.took_s(self.remove(2, 0))
        self.simulation.injector.kill(0)
        self.assert_kept(1)

    def test_a_busy_node_is_not_taken_for_dead(self) -> None:
        """The only replica misses the probe."""
        self.begin(3, k=1, commit_s=0.1)
        self.simulation.injector.pause(0, 2500)
        self.took_s(self.remove(2, 0))
        self.simulation.injector.kill(0)
        self.assert_kept(1)

    def test_the_writes_of_a_proxy(self) -> None:
        """A replica serves, but lacks what the proxy has written in a partition."""
        self.begin(3, k=1, commit_s=0.001)
        self.simulation.injector.cut(0, 2)
        self.simulation.injector.cut(0, 1)
        self.client().put(self.names[2], "own", "v")
        self.simulation.injector.heal()
        self.cluster.disks[self.names[0]].delay_s = 0.4, 0.4
        self.took_s(self.remove(2, 2))
        self.assertIn("own", self.cluster.versions(self.names[0]))

    def test_ordinary_removals_answer_at_once(self) -> None:
        """A replica or a proxy is removed while another replica has all writes."""
        for node in 0, 1, 3:
            self.begin(4, k=3, commit_s=0.001)
            self.client().put(self.names[node], "last", "v")
            self.assertLess(self.took_s(self.remove(2, node)), 0.05)

    def test_a_dead_node_is_removed_within_a_second(self) -> None:
        """That holds for the only replica, whether its process or machine is gone."""
        for fault in "kill", "cut_off":
            self.begin(3, k=1, commit_s=0.001)
            getattr(self.simulation.injector, fault)(0)
            self.assertLess(self.took_s(self.remove(1, 0)), 1)

    def test_a_node_with_a_full_disk_is_removed(self) -> None:
        """It cannot store its removal."""
        self.begin(3, k=2, commit_s=0.001)
        self.simulation.injector.full(0, True)
        self.assertLess(self.took_s(self.remove(1, 0)), 1)

    def test_no_success_without_a_copy(self) -> None:
        """The successor has no room.  The error names the way out."""
        self.begin(3, k=1)
        self.simulation.injector.full(1, True)
        error = self.assertRaises(Unanswered, self.took_s, self.remove(2, 0))
        self.assertRegex(str(error), f"disk of {self.names[1]} is full.*force=true")
        self.assertLess(self.took_s(self.remove(2, 0, force=True)), 1)

    def test_no_success_while_the_successor_is_cut_off(self) -> None:
        self.begin(3, k=1)
        self.simulation.injector.cut(0, 1)
        error = self.assertRaises(Unanswered, self.took_s, self.remove(2, 0))
        self.assertIn(f"{self.names[1]} has made no progress", str(error))

    def test_writes_that_the_successor_gives_up_are_no_copy(self) -> None:
        """The request is repeated, as its error advises, until the line is back."""
        self.begin(3, k=1, commit_s=0.001)
        self.simulation.injector.cut(0, 1)
        for _ in range(2):
            self.assertRaises(Unanswered, self.took_s, self.remove(2, 0))
        self.assertEqual(self.node(1).replication.lost_writes.given_up, KEYS)
        removal = self.remove(2, 0)
        self.cluster.advance(1)
        self.simulation.injector.heal()
        self.took_s(removal)
        self.simulation.injector.kill(0)
        self.assert_kept(1)

    def test_the_last_live_member_stays(self) -> None:
        self.begin(2, k=2)
        self.simulation.injector.kill(1)
        error = self.assertRaises(BadRequest, self.took_s, self.remove(0, 0))
        self.assertIn("force=true", str(error))
        self.assertFalse(self.node(0).members.removed)

    def test_a_replica_that_stops_is_no_heir(self) -> None:
        """It may be about to be removed as a dead node."""
        self.begin(3, k=2)
        self.node(1).leave()
        self.took_s(self.remove(2, 0))
        self.assertEqual(len(self.cluster.versions(self.names[2])), KEYS)

    def test_replicas_at_two_sites(self) -> None:
        for at_once in False, True:
            history = f"put node=n0; remove_replicas at_once={at_once} force=False"
            play_at_sites(history, Sites("ABAB", 80), k=1)


class StopTests(_SlowCopies):
    """A node stops in order while its successor still catches up."""

    def test_a_removed_replica_stays_until_its_data_is_copied(self) -> None:
        """The copy may take longer than the limit for a wait without progress."""
        self.begin(3, k=1, commit_s=0.44)
        self.cluster.network.faults.delay_s = 0.2, 0.2
        self.cluster.disks[self.names[1]].delay_s = 1.5, 1.5
        self.cluster.disks[self.names[2]].delay_s = 0.001, 0.001
        self.took_s(self.remove(2, 0, force=True))
        self.assertGreater(self.stop(0), STALLED_S)
        self.assert_kept(1)

    def test_a_node_that_was_removed_long_ago_stops_at_once(self) -> None:
        """It has ended its gossip, and so takes all members for dead."""
        self.begin(3, k=2, commit_s=0.01)
        self.took_s(self.remove(1, 0))
        with capturedLogs() as logged:
            self.cluster.advance(60)
            self.assertLess(self.stop(0), 1)
        text = " ".join(map(formatEvent, logged))
        self.assertNotRegex(text, "last copy|believed dead")
        self.assert_kept(1, 2)

    def test_a_proxy_does_not_prolong_a_vain_wait(self) -> None:
        """The disk of the only heir is full."""
        self.begin(3, k=1)
        self.simulation.injector.full(1, True)
        self.took_s(self.remove(2, 0, force=True))
        self.assertLess(self.stop(0), STALLED_S * 0.6)

    def test_a_member_waits_for_a_replica_that_catches_up(self) -> None:
        """The member is the last replica that serves."""
        self.begin(3, k=2)
        self.took_s(self.remove(1, 0))
        self.simulation.injector.kill(0)
        self.stop(1)
        self.assert_kept(2)

    def test_two_replicas_stop_together(self) -> None:
        """Neither relies on the other, as when two pods are scaled away."""
        self.begin(4, k=3)
        self.took_s(self.remove(1, 0))
        self.simulation.injector.kill(0)
        for stopped in self.begin_stop(1), self.begin_stop(2):
            self.took_s(stopped)
        self.assertEqual(len(self.cluster.versions(self.names[3])), KEYS)

    def test_a_whole_cluster_stops_at_once(self) -> None:
        """No node waits for a replica that stops, too."""
        self.begin(3, k=2)
        self.took_s(self.remove(1, 0, force=True))
        stops = [self.begin_stop(node) for node in range(3)]
        self.assertLess(sum(map(self.took_s, stops)), 5)

    def test_no_progress(self) -> None:
        """The removed node gives up, and says what to do."""
        self.begin(3, k=1)
        self.simulation.injector.full(1, True)
        self.took_s(self.remove(2, 0, force=True))
        with capturedLogs() as logs:
            self.assertLess(self.stop(0), STALLED_S + 5)
        self.assertIn("keep its data directory", " ".join(map(formatEvent, logs)))

    def test_all_replicas_in_the_simulator(self) -> None:
        for at_once in False, True:
            play(f"put node=n0; remove_replicas at_once={at_once} force=True", k=2)


class StatusTests(_SlowCopies):
    """What the status says about copies."""

    def test_writes_that_only_a_dead_member_has(self) -> None:
        """A third node reports them, so that tools can refuse to remove the member."""
        self.begin(3, k=2, commit_s=0.001)
        self.simulation.injector.cut(0, 1)
        self.client().put(self.names[0], "own", "v")
        self.cluster.advance(2)
        self.simulation.injector.kill(0)
        self.cluster.advance(5)
        peers = self.node(2).operators.peer_status.peers()
        self.assertEqual([peers[n].only_copies for n in self.names[:2]], [1, 0])
