"""Nodes join by themselves, on a simulated network (R37)."""

from __future__ import annotations

from itertools import permutations

from twisted.logger import capturedLogs, formatEvent

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import NotServing, Removed
from twisted_kvs.core.names import parse_name
from twisted_kvs.node import Node

NEW, NEXT, NOWHERE = (parse_name(f"10.0.0.{n}:8080") for n in (97, 98, 99))


class JoinCase(ClusterCase):
    """Starts nodes with ``KVS_JOIN``."""

    def join(self, name: Name, *seeds: Name, wait_s: float = 4.0) -> Node:
        """Start a node with these seeds, and let time pass."""
        self.simulation.events["recruited"] += 1
        self.cluster.seeds[name] = seeds
        self.cluster.start_alone(name)
        self.cluster.advance(wait_s)
        return self.cluster.nodes[name]

    def assert_joined(self, name: Name) -> None:
        """Check that a node is ready, and a member in the view of all that run."""
        self.assertIsNone(self.cluster.nodes[name].obstacle(draining=False))
        for node in self.nodes():
            self.assertIn(name, node.members.view.members)

    def assert_waits(self, name: Name, reason: str) -> None:
        """Check that a node is no member, refuses clients, and says why."""
        self.assertIn(reason, self.cluster.nodes[name].obstacle(draining=False) or "")
        self.assertRaises(NotServing, self.client().put, name, "k0", "too early")
        self.assertRaises(NotServing, self.client().get, name, "k0")
        for node in self.nodes():
            self.assertNotIn(name, node.members.view.members)


class JoinTests(JoinCase):
    """A cluster of this release."""

    def test_any_member_will_do(self) -> None:
        """The first seed is dead, the second one a proxy; the node gets K and data."""
        self.start(3, k=2)
        self.client().put(self.names[0], "k0", "v")
        node = self.join(NEW, NOWHERE, self.names[2])
        self.assert_joined(NEW)
        self.assertEqual((node.members.k, node.members.view.numbers[NEW]), (2, 3))
        self.assertEqual(self.client().get(NEW, "k0"), "v")

    def test_a_new_proxy_does_not_copy_the_data(self) -> None:
        """A copy would keep a replica busy, and the proxy would discard it all."""
        self.start(2, k=2, delta_part_versions_max=1)
        for number in range(60):
            self.client().put(self.names[0], f"k{number}", "v")
        node = self.join(NEW, self.names[0], wait_s=0)
        self.cluster.disks[NEW].delay_s = 0.05, 0.05
        self.cluster.advance(8)
        self.assert_joined(NEW)
        self.assertLess(node.replication.delta_receiver.received, 20)

    def test_a_single_node_will_do(self) -> None:
        """A node without a view founds a cluster, and its data is replicated."""
        self.start(2)
        self.simulation.events["recruited"] += 1
        self.cluster.start_alone(NEXT)
        self.client().put(NEXT, "k0", "v")
        node = self.join(NEW, NEXT)
        self.assertEqual(node.members.view.order, (NEXT, NEW))
        self.assertIsNone(node.obstacle(draining=False))
        self.assertEqual(self.cluster.versions(NEW), {"k0": "v"})

    def test_it_waits_for_a_member(self) -> None:
        """Until a seed answers, the node neither serves alone nor founds a cluster."""
        self.start(3)
        self.simulation.injector.kill(0)
        node = self.join(NEW, self.names[0])
        self.assert_waits(NEW, "it does not answer")
        adding = node.update_view("add", self.names[1])
        self.failureResultOf(adding, NotServing)
        self.simulation.injector.start(0)
        self.cluster.advance(4)
        self.assert_joined(NEW)

    def test_a_stop_blames_no_seed(self) -> None:
        """An attempt that the node's own stop ends is not reported."""
        self.start(2)
        self.cluster.network.cut(NEW, self.names[0])
        node = self.join(NEW, self.names[0], wait_s=0.1)
        self.cluster.kill(NEW)
        self.assertIn("no answer yet", node.replication.seed_join.obstacle or "")

    def test_an_abandoned_attempt_is_no_error(self) -> None:
        """Python closes an attempt that still waits when its process ends."""
        self.start(2)
        attempt = self.join(NEW, NOWHERE).replication.seed_join._ask_seeds()
        attempt.send(None)
        attempt.close()
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_two_new_nodes_found_no_cluster(self) -> None:
        """Two new nodes that name each other as seeds found no cluster."""
        self.start(2)
        self.join(NEW, NEXT)
        self.join(NEXT, NEW)
        for name in (NEW, NEXT):
            self.assert_waits(name, "has not joined its cluster yet")

    def test_a_removed_node_stays_out(self) -> None:
        """
        A removed node stays out, with or without its disk, until an operator adds it.
        """
        self.start(3)
        self.join(NEW, self.names[0])
        self.change_view(1, "remove", NEW)
        self.cluster.kill(NEW)
        self.join(NEW, self.names[0])
        self.assertRaises(Removed, self.client().get, NEW, "k0")
        self.cluster.kill(NEW, keep_disk=False)
        self.join(NEW, self.names[0])
        self.assert_waits(NEW, f'run "kvs add {NEW}"')
        self.change_view(1, "add", NEW)
        self.assert_joined(NEW)

    def test_a_removed_seed_stays_out(self) -> None:
        """A removed seed adds no node, because that would make it a member again."""
        self.start(3)
        self.change_view(1, "remove", self.names[0])
        self.join(NEW, self.names[0])
        self.assert_waits(NEW, "was removed from the view; ask a member")
        self.assertTrue(self.node(0).members.removed)

    def test_a_seed_that_has_lost_its_view(self) -> None:
        """A seed adds no node before it knows which members were removed."""
        self.start(3)
        self.simulation.injector.partition(0b001)
        self.simulation.injector.replace(0)
        self.join(NEW, self.names[0])
        self.assert_waits(NEW, "its view may be out of date")

    def test_a_member_that_has_lost_its_disk(self) -> None:
        """The member keeps its place, and the view does not change."""
        self.start(2)
        self.client().put(self.names[0], "k0", "v")
        view = self.join(NEW, self.names[0]).members.view
        self.cluster.kill(NEW, keep_disk=False)
        self.assertEqual(self.join(NEW, self.names[0]).members.view, view)
        self.assertEqual(self.cluster.versions(NEW), {"k0": "v"})

    def test_a_full_disk_takes_the_view_back(self) -> None:
        """The node does not serve alone after the rollback, and joins later."""
        self.start(2)
        node = self.join(NEW, self.names[0], wait_s=0)
        self.cluster.disks[NEW].full = True

        def serves_alone() -> bool:
            return node.replication.standing.serves and not node.members.view

        self.assertFalse(self.cluster.advance(5, until=serves_alone))
        self.cluster.disks[NEW].full = False
        self.cluster.advance(4)
        self.assert_joined(NEW)


class FounderTests(JoinCase):
    """Nodes that have both ``VIEW`` and ``KVS_JOIN``."""

    def found(self, name: Name, view: list[Name], seeds: list[Name]) -> None:
        """Start a node with these settings, and let time pass."""
        self.simulation.events["recruited"] += 1
        self.cluster.seeds[name] = tuple(seed for seed in seeds if seed != name)
        self.cluster.start([name], view=view)
        self.cluster.advance(4)

    def test_without_its_disk(self) -> None:
        """
        A founder without its disk refuses clients and logs what to do, until a seed
        answers.
        """
        self.start(1)
        [first] = self.names
        self.join(NEW, first)
        self.client().put(first, "k0", "v")
        self.simulation.injector.partition(0b1)
        self.cluster.network.cut(first, NEW)
        self.cluster.network.cut(NEW, first)
        for keep_disk in (False, True):
            self.cluster.kill(first, keep_disk=keep_disk)
            with capturedLogs() as events:
                self.found(first, [first], [NEW])
            self.assertIn("start the seed, or", " ".join(map(formatEvent, events)))
            self.assertRaises(NotServing, self.client().get, first, "k0")
        self.simulation.injector.heal()
        self.cluster.advance(4)
        self.assert_joined(first)
        self.assertEqual(self.cluster.versions(first), {"k0": "v"})

    def test_without_its_disk_and_without_seeds(self) -> None:
        """
        A founder cannot tell such a start from its first one.  Once a member has
        reached it, it answers with the cluster's data, also while it still copies it.
        """
        self.start(1, delta_part_versions_max=2)
        [first] = self.names
        self.join(NEW, first)
        client = self.client()
        for number in range(40):
            client.put(first, f"k{number}", "v")
        self.cluster.advance(1)
        self.cluster.kill(first, keep_disk=False)
        self.cluster.start([first], view=[first])
        self.assertIsNone(self.client().get(first, "k39"))
        self.cluster.disks[first].delay_s = 0.2, 0.2
        node = self.cluster.nodes[first]
        self.assertTrue(self.cluster.advance(4, until=lambda: not node.members.alone))
        for _ in range(30):
            reader = self.client()
            self.assertNotEqual((reader.get(first, "k39"), reader.stale), (None, False))
            self.cluster.advance(0.2)
        self.assertEqual(self.client().get(first, "k39"), "v")

    def test_an_empty_seed_is_not_enough(self) -> None:
        """A seed that is silent may have the data."""
        self.start(1)
        self.join(NEXT, NEW)
        self.found(NEW, [NEW], [NEXT, NOWHERE])
        self.assert_waits(NEW, f"{NEXT}: it has no cluster either")
        self.assert_waits(NEW, f"{NOWHERE}: it does not answer")

    def test_a_new_cluster(self) -> None:
        """All nodes are each other's seeds; any number of them are in ``VIEW``."""
        names = [NEW, NEXT, NOWHERE]
        for order in permutations(names):
            for view in (names[:1], names[:2], names):
                self.start(1, k=2)
                for name in order:
                    if name in view:
                        self.found(name, view, names)
                    else:
                        self.join(name, *view)
                self.cluster.advance(2)
                for node in map(self.cluster.nodes.__getitem__, names):
                    self.assertIsNone(node.obstacle(draining=False))
                    self.assertEqual(node.members.view.members, {*names})
                    self.assertEqual([*node.members.view.order[: len(view)]], view)
                    self.assertEqual(node.members.k, 2)
                self.assertTrue(self.cluster.nodes[NEW].replication.standing.is_fresh)

    def test_without_its_seeds(self) -> None:
        """The operator can end the wait by a restart without ``KVS_JOIN``."""
        self.start(1)
        self.found(NEW, [NEW], [NOWHERE])
        self.cluster.kill(NEW)
        self.found(NEW, [NEW], [])
        self.assertTrue(self.cluster.nodes[NEW].replication.standing.is_fresh)
        self.assertEqual(self.cluster.nodes[NEW].members.view.order, (NEW,))

    def test_advice(self) -> None:
        """A node whose settings name no other member asks for seeds, once."""
        for nodes, times in (1, 1), (2, 0):
            self.start(nodes)
            with capturedLogs() as events:
                self.join(NEW, self.names[0])
            logged = " ".join(map(formatEvent, events))
            self.assertEqual(logged.count("add KVS_JOIN="), times)


class OlderTests(JoinCase):
    """A cluster of the last release."""

    older = True

    def test_an_older_seed(self) -> None:
        """The node asks in the version that the seed speaks."""
        self.start(3)
        self.join(NEW, self.names[0])
        self.assert_joined(NEW)

    def test_one_updated_seed_is_enough(self) -> None:
        """The older members take the view from it."""
        self.start(3)
        self.simulation.injector.update(1)
        self.join(NEW, *self.names)
        self.assert_joined(NEW)
