"""A write replaces nothing that neither its client nor its node could know (R13)."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.messages.requests import Operation, Write
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.simulation.world.cluster import Client
from twisted_kvs.web.answers import Answers

HEARD_S = 2.0
"""After this a write is known to all connected nodes, and they have told each other."""
HEALED_S = 8.0


class UnseenCase(ClusterCase):
    """A basket is red; a node is cut off, and another client writes blue there."""

    def write(self, at: int, key: str, value: str) -> Client:
        """Let a client without history write, and return it."""
        client = self.client()
        client.put(self.names[at], key, value)
        return client

    def versions(self, key: str) -> set[str]:
        """Return all siblings of a key; a deletion is empty."""
        found = [
            {
                (version.value or b"").decode().strip('"')
                for version in self.cluster.disks[name].stored(key)
            }
            for name in self.node(0).members.replicas()
        ]
        self.assertEqual(found, found[:1] * len(found))
        return found[0]

    def kept(self, key: str = "basket") -> set[str]:
        """Heal the network, and return all siblings of a key."""
        self.simulation.injector.heal()
        self.cluster.advance(HEALED_S)
        return self.versions(key)


class ProxyTests(UnseenCase):
    """A proxy that reaches no replica and has not stored the basket."""

    def setUp(self) -> None:
        """Start three replicas and a proxy."""
        self.start(4, k=3)

    def cut(self) -> None:
        """Cut off the proxy when it has heard of everything."""
        self.cluster.advance(HEARD_S)
        self.simulation.injector.partition(0b1000)

    def test_a_client_that_found_no_value_replaces_none(self) -> None:
        """The value stays, as a sibling that shows the conflict."""
        self.write(0, "basket", "red")
        self.cut()
        client = self.client()
        self.assertIsNone(client.get(self.names[3], "basket"))
        self.assertTrue(client.stale)
        client.put(self.names[3], "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})
        self.assertEqual(self.client().get(self.names[1], "basket"), "blue")

    def test_nor_after_an_unrelated_write_through_the_proxy(self) -> None:
        """
        A write keeps an unseen value, although the answer to an earlier write has told
        the proxy of all that the replica had.
        """
        self.write(0, "basket", "red")
        self.cluster.advance(HEARD_S)
        self.write(3, "news", "1")
        self.cut()
        self.write(3, "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_nor_if_the_proxy_had_forwarded_the_value(self) -> None:
        """
        A write at a cut-off proxy does not replace a value that the proxy has only
        forwarded, since it cannot show that value.
        """
        self.write(3, "basket", "red")
        self.cut()
        self.write(3, "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_nor_if_another_client_there_knows_the_value(self) -> None:
        """
        A write keeps an unseen value, although another client's payload has named it.
        """
        other = self.write(0, "basket", "red")
        self.cut()
        other.put(self.names[3], "news", "1")
        self.write(3, "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_nor_with_the_second_write_of_a_session(self) -> None:
        """
        A session's second write keeps an unseen value, too: the payload of the first
        names only what that write came after.
        """
        self.write(0, "basket", "red")
        self.write(3, "news", "1")
        self.cut()
        self.write(3, "basket", "blue").put(self.names[3], "basket", "green")
        self.assertEqual(self.kept(), {"red", "green"})

    def test_nor_after_a_restart(self) -> None:
        """
        After a restart, a write replaces the proxy's own value but not an unseen one.
        """
        self.write(0, "basket", "red")
        self.cut()
        self.write(3, "basket", "blue")
        self.simulation.injector.restart(3)
        self.cluster.advance(1)
        self.simulation.injector.skew(3, -1)
        self.write(3, "basket", "green")
        self.assertEqual(self.kept(), {"red", "green"})

    def test_a_client_that_has_read_the_value_replaces_it(self) -> None:
        """At any node, whatever the clocks say."""
        self.write(0, "basket", "red")
        client = self.client()
        self.assertEqual(client.get(self.names[1], "basket"), "red")
        self.cut()
        self.simulation.injector.skew(3, -3600)
        client.put(self.names[3], "basket", "blue")
        self.assertEqual(self.kept(), {"blue"})

    def test_a_batch_replaces_only_what_is_there(self) -> None:
        """All of its writes have one past, which names no missing version."""
        for key in ("basket", "news"):
            self.write(0, key, "red")
        self.cut()
        self.write(3, "news", "blue")
        writes = tuple(Write(key, b'"green"') for key in ("basket", "news"))
        change = Answers(self.node(3)).change(Operation.BATCH, writes, EMPTY_PAYLOAD)
        self.cluster.wait(change)
        self.assertEqual(self.kept("news"), {"red", "green"})
        self.assertEqual(self.versions("basket"), {"red", "green"})

    def test_a_delete_without_a_value_deletes_nothing(self) -> None:
        """The answer says that the node may lack the value."""
        self.write(0, "basket", "red")
        self.cut()
        client = self.client()
        self.assertEqual(client.delete(self.names[3], "basket").status, 404)
        self.assertTrue(client.stale)
        client.put(self.names[3], "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_a_delete_wins_over_the_unseen_value_as_over_any_other(self) -> None:
        """The later delete wins, and both versions go once all members know of it."""
        self.write(0, "basket", "red")
        self.cut()
        client = self.write(3, "basket", "blue")
        client.delete(self.names[3], "basket")
        self.simulation.injector.heal()
        self.cluster.advance(1)
        self.assertEqual(self.versions("basket"), {"red", ""})
        self.assertIsNone(self.client().get(self.names[0], "basket"))
        # Until the proxy has dropped its writes, it reports only these (R12).
        self.cluster.advance(self.cluster.settings.demotion_s)
        self.assertEqual(self.kept(), set())

    def test_hearing_costs_no_commit(self) -> None:
        """A proxy that writes nothing stores nothing."""
        before = self.node(3).committer.commits
        for value in "12345":
            self.write(0, "basket", value)
            self.cluster.advance(1)
        self.assertEqual(self.node(3).committer.commits, before)


class ReplicaTests(UnseenCase):
    """Nodes that answer clients themselves."""

    def test_a_replica_that_another_client_told_of_the_value(self) -> None:
        """
        A write does not replace a value that the replica knows only from another
        client's payload.  The replica serves, so its read was not marked as stale.
        """
        for heard_s in (0.1, HEARD_S):
            self.start(3, k=3)
            self.simulation.injector.partition(0b100)
            other = self.write(0, "basket", "red")
            other.put(self.names[2], "news", "1")
            self.cluster.advance(heard_s)
            client = self.client()
            self.assertIsNone(client.get(self.names[2], "basket"))
            client.put(self.names[2], "basket", "blue")
            self.assertEqual(self.kept(), {"red", "blue"})

    def test_a_client_that_merges_at_a_replica_that_lacks_the_last_value(self) -> None:
        """That replica has received a later write, but not the value itself."""
        self.start(3, k=3)
        reader = self.write(0, "basket", "apple")
        self.cluster.advance(HEARD_S)
        reader.get(self.names[2], "basket")
        self.simulation.injector.cut(1, 2, False)
        buyer = self.client()
        buyer.get(self.names[1], "basket")
        buyer.put(self.names[1], "basket", "apple, pear")
        buyer.put(self.names[0], "news", "1")
        self.cluster.advance(0.02)
        self.assertEqual(self.client().get(self.names[2], "news"), "1")
        self.assertEqual(reader.get(self.names[2], "basket"), "apple")
        reader.put(self.names[2], "basket", "apple, plum")
        self.assertEqual(self.kept(), {"apple, pear", "apple, plum"})

    def test_a_node_that_has_dropped_its_data(self) -> None:
        """
        A write at a demoted node does not replace a value that the node has dropped.
        """
        self.start(4, k=2, demotion_s=3.5)
        self.simulation.injector.partition(0b0001)
        self.cluster.advance(5)
        self.write(1, "basket", "red")
        self.cluster.advance(HEARD_S)
        self.simulation.injector.heal()
        self.cluster.advance(15)
        self.assertFalse(self.node(2).replica.holds_all)
        self.simulation.injector.partition(0b0100)
        self.write(2, "basket", "blue")
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_two_proxies_that_are_cut_off_together(self) -> None:
        """One takes the place of the replica, and the other forwards writes to it."""
        self.start(3, k=1)
        self.write(2, "basket", "red")
        self.cluster.advance(HEARD_S)
        self.simulation.injector.partition(0b110)
        self.cluster.advance(5)
        answer = self.client().put(self.names[2], "basket", "blue")
        self.assertEqual(self.dot(answer), self.names[1])
        self.assertEqual(self.kept(), {"red", "blue"})

    def test_a_forwarded_write_replaces_what_its_forwarder_has(self) -> None:
        """A proxy took a value alone; the replicas do not have it yet."""
        self.start(4, k=3)
        self.simulation.injector.partition(0b1000)
        self.simulation.injector.skew(3, 3600)
        self.write(3, "basket", "red")
        self.simulation.injector.heal()
        # Otherwise the proxy would not ask them again for a second.
        for name in self.names[:3]:
            self.node(3).members.answered(name)
        answer = self.client().put(self.names[3], "basket", "blue")
        self.assertNotEqual(self.dot(answer), self.names[3])
        self.assertEqual(self.kept(), {"blue"})
