"""R1: no dot is used twice.  R5: the name of its actor decides a tie."""

from __future__ import annotations

import copy
import itertools

from twisted.logger import ILogObserver, LogEvent, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.support.core.replica_case import ReplicaCase
from tests.support.protocol.names import A, B
from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import make_actor
from twisted_kvs.core.messages.peer import Hello, Standing
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.records.writers import Writer
from twisted_kvs.core.versions import Version, insert
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.web.answers import Answers


class IdentityTests(ReplicaCase):
    """H10, H14: which node mints, and which write wins a tie."""

    def test_h10_a_dot_that_is_used_twice_diverges(self) -> None:
        """The naive rule: each ignores the other's write, for ever."""
        actor = make_actor(parse_name("10.0.0.1:80"), 1)
        one, other = (Version(actor, 2, "k", b"v", ts, {}) for ts in (5, 9))
        self.assertIs(insert((one,), other)[0], one)
        self.assertIs(insert((other,), one)[0], other)

    def test_h10_a_restored_backup_mints_under_another_name(self) -> None:
        """A node that comes back from an old copy of its disk reuses no dot."""
        a, b = self.stations(2)
        first = a.put(value=b"1")
        backup = a.restart(5, disk=False)
        backup.pull(a)
        a.put(value=b"2", at=5)
        b.pull(a)
        restored = backup.put(value=b"3", payload=first.payload, at=9)
        self.assertNotEqual(restored.version.actor, a.actor)
        self.assertEqual(self.converge(backup, b), {b"3"})

    def test_h10_a_process_that_was_set_back_takes_another_name(self) -> None:
        """A restored image of a running process meets its own later writes."""
        simulation = Simulation(nodes=3)
        one = simulation.names[0]
        client = simulation.cluster.client()
        client.put(one, "k0", "1")
        actor = simulation.cluster.nodes[one].replica.actor
        client.put(one, "k0", "2")
        simulation.cluster.advance(0.5)
        simulation.injector.kill(0, False)
        simulation.injector.start(0)
        replica = simulation.cluster.nodes[one].replica
        simulation.testbed.timeline.destroy(Cause.OLD_DISK)
        replica.writers.first = Writer(actor, 1)
        simulation.cluster.advance(1.5)
        self.assertNotEqual(replica.actor, actor)
        client.put(one, "k0", "3")
        simulation.end_faults()
        self.assertEqual(
            simulation.cluster.client().get(simulation.names[2], "k0"), "3"
        )
        self.flushLoggedErrors()

    def test_h10_a_pull_shows_who_was_set_back(self) -> None:
        """The first word of its later writes may be the answer to a causal read."""
        simulation = Simulation(nodes=2, k=2)
        one, two = simulation.names
        client = simulation.cluster.client()
        for value in ("1", "2", "3"):
            client.put(one, "k0", value)
        node = simulation.cluster.nodes[one]
        actor = node.replica.actor
        simulation.injector.kill(0, False)
        simulation.injector.partition(0b01)
        simulation.injector.start(0)
        simulation.cluster.advance(1)
        node = simulation.cluster.nodes[one]
        simulation.testbed.timeline.destroy(Cause.OLD_DISK)
        node.replica.writers.first = Writer(actor, 1)
        node.replication.standing.level = Standing.SERVING
        simulation.injector.heal()
        node.members.answered(two)
        self.assertEqual(client.get(one, "k0"), "3")
        client.put(one, "k0", "4")
        simulation.end_faults()
        self.assertEqual(simulation.cluster.client().get(two, "k0"), "4")
        self.flushLoggedErrors()

    def test_h14_ties_are_decided_by_name_and_not_by_place(self) -> None:
        """Equal stamps: the greater address wins, whatever the order in the view."""
        for order in itertools.permutations([9, 10, 100]):
            self.setUp()
            stations = [self.station(number) for number in order]
            for station in stations:
                station.put(value=station.name.encode(), at=7)
            self.assertEqual(self.converge(*stations), {b"10.0.0.100:80"})

    def test_h14_removing_a_node_changes_no_winner(self) -> None:
        """After the view shifts, all still show the same of two equal stamps."""
        simulation = Simulation(nodes=4)
        n0, n1, n2, n3 = simulation.names
        simulation.injector.partition(0b1011)
        writes = [
            Answers(simulation.cluster.nodes[name]).put(
                "k0", f'"{name}"'.encode(), EMPTY_PAYLOAD
            )
            for name in (n1, n2)
        ]
        for write in writes:
            simulation.cluster.wait(write)
        stamps = {write.ts for write in simulation.oracle.writes.values()}
        self.assertEqual(len(stamps), 1)
        simulation.injector.heal()
        simulation.cluster.advance(8)
        simulation.cluster.wait(simulation.cluster.nodes[n3].update_view("remove", n0))
        simulation.cluster.advance(2)
        for name in (n1, n2, n3):
            self.assertEqual(simulation.cluster.client().get(name, "k0"), n2)


class ClonedMachineTests(ClusterCase):
    """H10: a machine is set back to a snapshot of its disk and its memory."""

    def test_h10_both_histories_are_kept(self) -> None:
        """No write is lost, although the node has used some dots twice."""
        self.start(3)
        name = self.names[1]
        self.client().put(name, "key", "old")
        self.cluster.advance(2)
        disk, writers = self.cluster.disks[name].copied(), self.node(1).replica.writers
        kept = copy.deepcopy(writers)
        for number in range(3):
            self.client().put(name, f"before{number}", "kept")
        self.cluster.advance(1)
        self.simulation.injector.partition(0b010)
        self.simulation.injector.kill(1)
        self.cluster.disks[name] = disk
        self.simulation.events["restored"] += 1
        self.simulation.events["twin"] += 1
        self.simulation.injector.start(1)
        self.node(1).replica.writers = kept
        # The checkers do not let a dot be minted twice.
        self.cluster.after_step = lambda: None
        self.cluster.committing = lambda name, commit: None
        self.client().put(name, "order", "paid")
        self.simulation.injector.heal()
        self.cluster.advance(10)
        for key in ("order", "before0", "before1", "before2"):
            wanted = "paid" if key == "order" else "kept"
            shown = {self.client().get(at, key) for at in self.names}
            self.assertEqual(shown, {wanted}, key)
        self.assertFalse(
            any(node.replication.peer_vectors.hash_mismatches for node in self.nodes())
        )


class NameTests(SynchronousTestCase):
    """Two processes that use one name."""

    def test_two_processes_under_one_name_do_not_fill_the_log(self) -> None:
        """A peer that seems to restart with every message is logged once."""
        told: list[str] = []

        @implementer(ILogObserver)
        def watch(event: LogEvent) -> None:
            told.append(formatEvent(event))

        cluster = SimulatedCluster(1, k=3)
        cluster.start([A, B])
        cluster.advance(3)
        globalLogPublisher.addObserver(watch)
        self.addCleanup(globalLogPublisher.removeObserver, watch)
        node, hello = (
            cluster.nodes[A],
            Hello(cluster.nodes[B].replication.messenger.header()),
        )
        for boot_id in [1, 2] * 50:
            cluster.wait(node.answer_peer(B, boot_id, hello))
            cluster.wait(node.answer_peer(A, boot_id, hello))
        anew = [line for line in told if "has restarted" in line]
        ours = [line for line in told if "uses the name of this node" in line]
        self.assertEqual((len(anew), len(ours)), (1, 1))
