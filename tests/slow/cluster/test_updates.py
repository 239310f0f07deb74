"""Clusters of two releases, and how they switch to a new protocol version (R29)."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.formats.protocol import PROTOCOL_MIN, PROTOCOL_VERSION
from twisted_kvs.core.names import parse_name
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.storage.api import STORE_FORMAT
from twisted_kvs.storage.sqlite.tables.migrations import FORMAT_RELEASED

FRESH = parse_name("10.0.0.99:8080")
NAMES = [parse_name(f"10.0.0.{number}:8080") for number in range(1, 6)]


def format_of(cluster: SimulatedCluster, name: Name) -> object:
    """Return the format of a node's store."""
    return cluster.disks[name]._connection.pragma("user_version")


class UpdateTests(ClusterCase):
    """Nodes of the last release are updated one after the other."""

    def setUp(self) -> None:
        self.simulation = Simulation(nodes=4, k=3, older=True)
        self.cluster, self.names = self.simulation.cluster, self.simulation.names

    def versions(self) -> set[int]:
        """Return the protocol versions that nodes use."""
        return {node.protocol.version for node in self.nodes()}

    def replace_cut_off(self, index: int) -> None:
        """Start a node with an empty disk, when no message is on its way to it."""
        self.simulation.injector.partition(1 << index)
        self.cluster.advance(0.1)
        self.simulation.injector.replace(index)

    def test_the_last_update_raises_the_version(self) -> None:
        """
        Until the last update, all nodes use the old version and name the older nodes.
        """
        client = self.client()
        for index, name in enumerate(self.names):
            client.put(name, "k", f"{index}")
            self.simulation.injector.update(index)
            self.cluster.advance(4)
            self.assertEqual(client.get(self.names[index - 1], "k"), f"{index}")
            self.assertFalse(client.stale)
            older = sorted(self.names[index + 1 :])
            self.assertEqual(self.node(index).protocol.held_back_by, older)
            self.assertEqual(
                self.versions(), {PROTOCOL_MIN if older else PROTOCOL_VERSION}
            )
            self.assertEqual(
                format_of(self.cluster, name),
                FORMAT_RELEASED if older else STORE_FORMAT,
            )

    def test_a_node_is_put_back_while_another_is_older(self) -> None:
        """
        A downgraded node has its data, and the version rises after its next update.
        """
        for index in (0, 1, 2):
            self.simulation.injector.update(index)
        self.client().put(self.names[1], "k", "v")
        self.cluster.advance(2)
        self.simulation.release_scenarios.downgrade(1)
        self.simulation.injector.update(3)
        self.cluster.advance(4)
        self.assertEqual(self.client().get(self.names[1], "k"), "v")
        self.assertEqual(self.versions(), {PROTOCOL_MIN})
        self.simulation.injector.update(1)
        self.cluster.advance(4)
        self.assertEqual(self.versions(), {PROTOCOL_VERSION})

    def test_a_dead_member_counts(self) -> None:
        """
        A dead member may return with the old release, so the version rises only after
        its removal.
        """
        self.simulation.injector.kill(3)
        for index in (0, 1, 2):
            self.simulation.injector.update(index)
        self.cluster.advance(10)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})
        self.change_view(0, "remove", self.names[3])
        self.cluster.advance(4)
        self.assertEqual(self.versions(), {PROTOCOL_VERSION})

    def test_a_node_that_missed_the_update_is_refused(self) -> None:
        """
        An outdated node cannot be added.  The writes that only it has arrive after its
        update.
        """
        alone = self.names[3]
        self.simulation.injector.partition(0b1000)
        self.client().put(alone, "k", "only here")
        self.change_view(0, "remove", alone)
        for index in (0, 1, 2):
            self.simulation.injector.update(index)
        self.cluster.advance(4)
        self.assertEqual(self.node(0).protocol.version, PROTOCOL_VERSION)
        self.simulation.injector.heal()
        self.cluster.advance(4)
        refused = self.assertRaises(BadRequest, self.change_view, 0, "add", alone)
        self.assertIn("version", str(refused))
        self.assertEqual(
            self.node(0).replica.read("k", self.payload(self.client())).version, None
        )
        self.simulation.injector.update(3)
        self.change_view(0, "add", alone)
        self.cluster.advance(4)
        for name in self.names:
            self.assertEqual(self.client().get(name, "k"), "only here")

    def test_a_new_node_joins_older_ones(self) -> None:
        """An operator can replace the nodes of a cluster instead of updating them."""
        self.cluster.start_alone(FRESH)
        self.cluster.advance(2)
        self.change_view(0, "add", FRESH)
        self.client().put(self.names[0], "k", "v")
        self.assertEqual(self.client().get(FRESH, "k"), "v")

    def test_an_empty_disk_raises_no_version(self) -> None:
        """A replaced node uses what the others use, also after its next restart."""
        injector = self.simulation.injector
        for index in (0, 1):
            injector.update(index)
        injector.replace(0)
        self.cluster.advance(1)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})
        injector.partition(0b0001)
        injector.restart(0)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})

    def test_an_updated_member_speaks_for_the_older_ones(self) -> None:
        """A new node that reaches no older process learns of them all the same."""
        for index in (0, 1):
            self.simulation.injector.update(index)
        self.simulation.injector.partition(0b0011)
        self.simulation.injector.replace(0)
        self.cluster.advance(1)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})

    def test_a_new_node_that_was_cut_off(self) -> None:
        """The node takes its cluster for a new one until the heal; its writes stay."""
        injector = self.simulation.injector
        for index in (0, 1):
            injector.update(index)
        self.replace_cut_off(0)
        self.cluster.advance(10)
        self.client().put(self.names[0], "k", "v")
        self.assertEqual(self.node(0).protocol.version, PROTOCOL_VERSION)
        injector.heal()
        self.cluster.advance(10)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})
        for name in self.names:
            self.assertEqual(self.client().get(name, "k"), "v")

    def test_a_new_proxy_forwards_to_older_replicas(self) -> None:
        """The proxy's first write succeeds, although it has heard no replica yet."""
        self.simulation.injector.update(3)
        self.replace_cut_off(3)
        self.cluster.advance(self.cluster.settings.start_hold_s)
        self.assertEqual(self.node(3).protocol.version, PROTOCOL_VERSION)
        self.simulation.injector.heal()
        self.client().put(self.names[3], "k", "v")
        self.cluster.advance(4)
        self.assertEqual(self.client().get(self.names[0], "k"), "v")

    def test_a_node_with_data_is_added(self) -> None:
        """A new node that has run alone does not lock out the older members."""
        self.simulation.injector.update(0)
        self.cluster.start_alone(FRESH)
        self.client().put(FRESH, "k", "v")
        self.cluster.advance(2)
        self.assertEqual(format_of(self.cluster, FRESH), STORE_FORMAT)
        self.change_view(0, "add", FRESH)
        self.cluster.advance(4)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})
        self.assertEqual(self.client().get(self.names[1], "k"), "v")

    def test_a_view_that_lacks_the_older_members(self) -> None:
        """A new node agrees on nothing before it has the views of those it knows."""
        injector = self.simulation.injector
        for index in (0, 1):
            injector.update(index)
        injector.end(0, keep_disk=False)
        self.cluster.start(self.names[:1], view=self.names[:2])
        node, updated = self.node(0), self.node(1)
        node.replication.messenger.learn_header(
            updated.me, 1, updated.replication.messenger.header()
        )
        node.beat()
        self.cluster.advance(4)
        self.assertEqual(self.versions(), {PROTOCOL_MIN})


class NewClusterTests(ClusterCase):
    """Nodes that start with empty disks."""

    def setUp(self) -> None:
        self.cluster = SimulatedCluster(1)

    def assert_use(self, version: int, *, agreed: int) -> None:
        """All nodes that run offer this version to their clients."""
        for node in self.nodes():
            self.assertEqual(node.protocol.version, version)
            self.assertEqual(node.protocol.agreed, agreed)

    def test_a_member_has_never_started(self) -> None:
        """Replicas and proxy use the newest version at once, and after a restart."""
        for _ in range(2):
            self.cluster.start(NAMES[:4], view=NAMES)
            self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_MIN)
            self.client().put(NAMES[3], "k", "v")
            self.cluster.advance(10)
            self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_MIN)
            for name in NAMES[:4]:
                self.assertEqual(format_of(self.cluster, name), STORE_FORMAT)
                self.cluster.kill(name)
        self.cluster.start(NAMES)
        self.cluster.advance(4)
        self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_VERSION)

    def test_a_member_starts_with_the_last_release(self) -> None:
        """The others fall back to its version, until it is updated."""
        *first, older = NAMES
        self.cluster.start(first, view=NAMES)
        self.client().put(first[0], "k", "v")
        self.cluster.speaks[older] = PROTOCOL_MIN
        self.cluster.start([older], view=NAMES)
        self.cluster.advance(4)
        self.assert_use(PROTOCOL_MIN, agreed=PROTOCOL_MIN)
        self.assertEqual(self.client().get(older, "k"), "v")
        self.cluster.kill(older)
        del self.cluster.speaks[older]
        self.cluster.start([older], view=NAMES)
        self.cluster.advance(4)
        self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_VERSION)

    def test_nodes_without_a_view(self) -> None:
        """They use the newest version at once, and while they found a cluster."""
        for name in NAMES[:2]:
            self.cluster.start_alone(name)
        self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_MIN)
        self.cluster.wait(self.nodes()[0].update_view("add", NAMES[1]))
        self.assertEqual({n.protocol.version for n in self.nodes()}, {PROTOCOL_VERSION})
        self.cluster.advance(4)
        self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_VERSION)

    def update_lone_node(self, *, is_full: bool = False) -> None:
        """Start today's program on the store of a node that has no view."""
        self.cluster.speaks[FRESH] = PROTOCOL_MIN
        self.cluster.start_alone(FRESH)
        self.client().put(FRESH, "k", "v")
        self.assertEqual(format_of(self.cluster, FRESH), FORMAT_RELEASED)
        self.cluster.kill(FRESH)
        del self.cluster.speaks[FRESH]
        self.cluster.disks[FRESH].full = is_full
        self.cluster.start_alone(FRESH)
        self.assert_use(PROTOCOL_VERSION, agreed=PROTOCOL_MIN)
        self.cluster.advance(2)

    def test_a_lone_node_is_updated(self) -> None:
        """Without a view it has no member to wait for, also with its store's format."""
        self.update_lone_node()
        self.assertEqual(format_of(self.cluster, FRESH), STORE_FORMAT)

    def test_a_lone_node_is_updated_on_a_full_disk(self) -> None:
        """The store gets the new format when there is room again."""
        self.update_lone_node(is_full=True)
        self.assertEqual(format_of(self.cluster, FRESH), FORMAT_RELEASED)
        self.cluster.disks[FRESH].full = False
        self.cluster.advance(10)
        self.assertEqual(format_of(self.cluster, FRESH), STORE_FORMAT)
