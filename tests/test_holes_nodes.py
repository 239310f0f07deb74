"""
The known ways to get replication wrong, continued: names, proxies, lost and new nodes.

A history fails when the rule that prevents it is broken; where it is cheap, the naive
rule stands beside it and is seen to go wrong.  The numbers are those of
``docs/internals/protocol.md``; x(10) is x with timestamp 10.  Holes of deletes and
compaction are in ``test_holes_deletes.py``: H4, H11, H16, H17, H18, H20.
"""

from __future__ import annotations

import itertools

from twisted.trial.unittest import SynchronousTestCase

from tests.core.replica_case import ReplicaCase
from twisted_kvs.core.causality import Name, make_actor
from twisted_kvs.core.messages.peer import Standing
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.writers import Writer
from twisted_kvs.core.versions import Version, insert
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import Client
from twisted_kvs.web.answers import Answers


class ProxyTests(ReplicaCase):
    """H9: a proxy's writes under another's dots."""

    def test_h09_a_proxys_write_keeps_its_dot(self) -> None:
        """Handed over late and twice, an old write beats no newer one, and is one."""
        r, p = self.station(1), self.station(2, holds_all=False)
        old = p.put(value=b"old", at=10)
        new = r.put(value=b"new", at=20)
        delta = p.delta(r.replica.durable.vv)
        r.take(delta)
        r.take(delta)
        r.commit()
        self.assertEqual(r.value(), b"new")
        dots = {v.dot for v in r.storage.versions("k")}
        self.assertEqual(dots, {old.version.dot, new.version.dot})
        self.assertEqual(r.vv, {p.actor: 1, r.actor: 1})

    def test_h09_a_write_with_a_new_dot_would_win(self) -> None:
        """The naive rule: handed off as the replica's own, the old write dominates."""
        (r,) = self.stations(1)
        r.put(value=b"new", at=20)
        r.put(value=b"old", at=10)
        self.assertEqual(r.value(), b"old")

    def test_h09_a_cut_off_proxy_hands_over_what_it_took(self) -> None:
        """On the network: what a proxy wrote alone counts by its own time."""
        simulation = Simulation(nodes=3, k=2)
        one, _, proxy = simulation.names
        simulation.injector.partition(0b100)
        simulation.cluster.advance(1)
        client = simulation.cluster.client()
        client.put(proxy, "k0", "old")
        client.put(proxy, "k1", "only")
        self.assertTrue(client.stale)
        simulation.cluster.advance(0.1)
        simulation.cluster.client().put(one, "k0", "new")
        simulation.end_faults()
        for name in simulation.names:
            reader = simulation.cluster.client()
            self.assertEqual(
                [reader.get(name, "k0"), reader.get(name, "k1")], ["new", "only"]
            )
        self.assertEqual(len(simulation.oracle.writes), 3)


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
        node.replica.writers.first = Writer(actor, 1)
        node.standing.level = Standing.SERVING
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


class RepairTests(SynchronousTestCase):
    """H12, H13, H15: what is lost, cut off, or new."""

    def test_h12_lost_writes_flag_answers_and_cost_one_wait(self) -> None:
        """The only copy is gone: reads say so, and do not wait for it each time."""
        simulation = Simulation(nodes=3)
        one, two, _ = simulation.names
        simulation.injector.partition(0b110)
        client = simulation.cluster.client()
        client.put(one, "k0", "gone")
        simulation.injector.kill(0, False)
        waited = [self.read_s(simulation, client, two) for _ in range(4)]
        self.assertLess(waited[0], 0.6)
        self.assertLess(max(waited[1:]), 0.01)
        client.put(two, "k0", "again")
        self.assertEqual(client.get(two, "k0"), "again")
        self.assertFalse(client.stale)
        self.assertIsNone(client.get(two, "k1"))
        self.assertTrue(client.stale)
        simulation.end_faults()
        waited = [self.read_s(simulation, client, two, "k1") for _ in range(4)]
        self.assertLess(max(waited[1:]), 0.01)

    def read_s(
        self, simulation: Simulation, client: Client, at: Name, key: str = "k0"
    ) -> float:
        """Read something that is not there; tell how long it took."""
        since = simulation.cluster.clock.seconds()
        self.assertIsNone(client.get(at, key))
        self.assertTrue(client.stale)
        return simulation.cluster.clock.seconds() - since

    def test_h13_a_healed_partition_is_noticed(self) -> None:
        """Both sides think the other dead; once healed, they meet within seconds."""
        simulation = Simulation(nodes=4, seed=5)
        one, _, three, _ = simulation.names
        simulation.injector.partition(0b1100)
        simulation.cluster.advance(30)
        for name, side in ((one, simulation.names[:2]), (three, simulation.names[2:])):
            alive = simulation.cluster.nodes[name].members.alive()
            self.assertEqual(alive, frozenset(side))
            simulation.cluster.client().put(name, "k0", name)
            simulation.cluster.client().put(name, name, name)
        simulation.injector.heal()
        simulation.cluster.advance(4)
        for node in simulation.cluster.nodes.values():
            self.assertEqual(node.members.alive(), frozenset(simulation.names))
        simulation.cluster.advance(3)
        simulation.demand_converged()
        for name in simulation.names:
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(name, one), one)
            self.assertEqual(reader.get(name, three), three)

    def test_h15_an_empty_node_answers_with_the_clusters_data(self) -> None:
        """A replica that lost its disk, just started, does not say 404 for old keys."""
        simulation = Simulation(nodes=3)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.cluster.advance(1)
        for name in simulation.names:
            index = simulation.names.index(name)
            simulation.injector.kill(index, False)
            simulation.injector.start(index)
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(name, "k0"), "old")
            self.assertFalse(reader.stale)
            simulation.cluster.advance(3)

    def test_h15_a_promoted_proxy_answers_with_the_clusters_data(self) -> None:
        """A proxy that takes a dead replica's place forwards until it has caught up."""
        simulation = Simulation(nodes=4)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.injector.kill(0)
        proxy = simulation.cluster.nodes[simulation.names[3]]
        for _ in range(600):
            reader = simulation.cluster.client()
            self.assertEqual(reader.get(simulation.names[3], "k0"), "old")
            self.assertFalse(reader.stale)
            simulation.cluster.advance(0.01)
        self.assertTrue(proxy.members.is_replica)

    def test_h15_an_added_node_answers_with_the_clusters_data(self) -> None:
        """A node that was just added, and knows nothing yet, answers for old keys."""
        simulation = Simulation(nodes=3)
        client = simulation.cluster.client()
        client.put(simulation.names[0], "k0", "old")
        simulation.injector.kill(1)
        fresh = parse_name("10.0.0.99:8080")
        simulation.cluster.start_alone(fresh)
        adding = simulation.cluster.nodes[simulation.names[0]].update_view("add", fresh)
        simulation.cluster.wait(adding)
        self.assertTrue(simulation.cluster.nodes[fresh].members.is_replica)
        for reader in (simulation.cluster.client(), client):
            self.assertEqual(reader.get(fresh, "k0"), "old")
            self.assertFalse(reader.stale)

    def test_h15_who_reaches_nobody_says_so(self) -> None:
        """An empty node that is cut off answers, and flags what it does not know."""
        simulation = Simulation(nodes=3)
        simulation.cluster.client().put(simulation.names[0], "k0", "old")
        simulation.injector.kill(2, False)
        simulation.injector.partition(0b100)
        simulation.injector.start(2)
        reader = simulation.cluster.client()
        self.assertIsNone(reader.get(simulation.names[2], "k0"))
        self.assertTrue(reader.stale)
        simulation.end_faults()
        self.assertEqual(reader.get(simulation.names[2], "k0"), "old")
