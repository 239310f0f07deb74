"""
R28: writes that no member has.

The last of three replicas takes a write that no other node has; then its disk is gone,
or it is removed.
"""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name, covers
from twisted_kvs.core.keys.validation import NO_KEY
from twisted_kvs.core.payload import Checkpoint, Payload
from twisted_kvs.core.queries.feed import Feed
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.world.cluster import Client
from twisted_kvs.simulation.world.disk import SimulatedDisk
from twisted_kvs.simulation.world.inspection import not_compacted
from twisted_kvs.web.answers import Answers

AFTER_S = 5.0
HEALED_S = 15.0
DAY_S = 86_400


class LostWriteCase(ClusterCase):
    """One replica has the only copy of a write that its client names."""

    def lose(self, nodes: int = 3, k: int = 3, alone: int = 0b100) -> Client:
        """Write on a side that reaches no other node; return the client."""
        self.start(nodes, k=k, lost_after_s=AFTER_S, leaving_s=AFTER_S)
        for key in ("key", "other", "gone"):
            self.client().put(self.names[0], key, "old")
        self.cluster.advance(1)
        self.simulation.injector.partition(alone)
        self.cluster.advance(4)
        client = self.client()
        client.get(self.names[nodes - 1], "key")
        client.put(self.names[nodes - 1], "key", "new")
        self.cluster.advance(0.1)
        return client

    def replace_disk(self) -> SimulatedDisk:
        """Start the last of three nodes with an empty disk; return the old one."""
        disk = self.cluster.disks[self.names[2]].copied()
        self.simulation.injector.kill(2, False)
        self.simulation.injector.heal()
        self.simulation.injector.start(2)
        self.cluster.advance(2)
        return disk

    def put_back(self, disk: SimulatedDisk) -> None:
        """Start the last of three nodes with its old disk."""
        self.simulation.injector.kill(2, True)
        self.cluster.disks[self.names[2]] = disk
        self.simulation.events["restored"] += 1
        self.simulation.injector.start(2)
        self.cluster.advance(10)

    def remove(self, *gone: Name) -> None:
        """Remove members at the first node, and wait until their writes are missed."""
        for name in gone:
            self.change_view(0, "remove", name)
        self.cluster.advance(HEALED_S)

    def come_back(self, *gone: Name) -> None:
        """Let removed members return."""
        self.simulation.injector.heal()
        self.cluster.advance(3)
        for name in gone:
            self.change_view(0, "add", name)
        self.cluster.advance(10)

    def flags(self, client: Client) -> bool:
        """Ask whether an old key is flagged for a client."""
        client.get(self.names[1], "other")
        return client.stale

    def shown(self, key: str) -> set[str | None]:
        """Ask every node that runs."""
        return {self.client().get(name, key) for name in sorted(self.cluster.nodes)}


class GivenUpTests(LostWriteCase):
    """H12: what waits for a write goes on when no member has it."""

    def test_h12_an_empty_disk_ends_the_wait(self) -> None:
        """Answers are fresh again, and deletes are compacted."""
        client = self.lose()
        self.replace_disk()
        client.put(self.names[0], "mail", "sent")
        self.assertTrue(self.flags(client))
        self.client().delete(self.names[0], "other")
        self.cluster.advance(HEALED_S)
        self.assertFalse(self.flags(client))
        self.assertIsNone(not_compacted(self.cluster, ["other"]))

    def test_h12_a_client_that_only_reads_is_enough(self) -> None:
        """
        A write is given up although only a reader names it, and no node's clock does.
        """
        client = self.lose()
        self.replace_disk()
        self.assertTrue(self.flags(client))
        self.cluster.advance(HEALED_S)
        self.assertFalse(self.flags(client))

    def test_h12_removal_ends_the_wait_and_silence_does_not(self) -> None:
        """A member that is down may come back with the write."""
        client = self.lose()
        client.put(self.names[0], "mail", "sent")
        self.cluster.advance(60)
        self.assertTrue(self.flags(client))
        self.remove(self.names[2])
        self.assertFalse(self.flags(client))

    def test_h12_the_wait_begins_anew_when_a_member_restarts(self) -> None:
        """The last messages of the old process may still bring the write."""
        client = self.lose()
        client.put(self.names[0], "mail", "sent")
        self.cluster.advance(2 * AFTER_S)
        self.simulation.injector.kill(2, False)
        self.simulation.injector.heal()
        self.simulation.injector.start(2)
        self.cluster.advance(AFTER_S - 1)
        self.assertEqual(
            [node.replication.lost_writes.given_up for node in self.nodes()], [0] * 3
        )
        self.cluster.advance(HEALED_S)
        self.assertFalse(self.flags(client))

    def test_h12_two_processes_under_one_name(self) -> None:
        """Neither gives up the other's writes, until the other is gone."""
        self.start(3, k=1, lost_after_s=AFTER_S)
        self.simulation.injector.twin(0, True)
        self.cluster.advance(2)
        client = self.client()
        for number in range(20):
            client.put(self.names[1], f"k{number}", "value")
        self.cluster.advance(HEALED_S)
        given_up = [
            p.node.replication.lost_writes.given_up for p in self.cluster.processes
        ]
        self.assertEqual(given_up, [0] * 4)
        self.simulation.injector.stop_twin(0)
        self.cluster.advance(HEALED_S)
        self.assertGreater(self.nodes()[0].replication.lost_writes.given_up, 0)

    def test_h12_a_busy_cluster_heals_too(self) -> None:
        """Clocks are always a little ahead of what has arrived."""
        client = self.lose()
        self.replace_disk()
        client.put(self.names[0], "mail", "sent")
        for number in range(150):
            client.put(self.names[number % 3], f"k{number % 2}", str(number))
            self.cluster.advance(0.1)
        self.assertFalse(self.flags(client))

    def test_h24_writes_are_given_up_with_their_past(self) -> None:
        """Only a reader names two lost writes, of which one comes after the other."""
        client = self.lose(nodes=4, k=4, alone=0b1100)
        client.put(self.names[2], "other", "new")
        for name in self.names[2:]:
            self.change_view(0, "remove", name)
        self.assertTrue(self.flags(client))
        replica = self.node(1).replica
        self.cluster.advance(HEALED_S, until=lambda: bool(replica.cuts.known))
        lost = list(self.simulation.oracle.writes)[-2:]
        self.assertEqual([covers(replica.applied.vv, dot) for dot in lost], [True] * 2)

    def test_h12_dropped_writes_of_a_proxy(self) -> None:
        """The dropped writes are on no disk, and the proxy names them for ever."""
        self.start(2, k=1, lost_after_s=AFTER_S, demotion_s=2.0)
        one, proxy = self.names
        self.simulation.injector.partition(0b10)
        self.cluster.advance(4)
        client = self.client()
        client.put(proxy, "key", "alone")
        self.simulation.injector.heal()
        self.cluster.advance(10)
        self.assertEqual(self.node(1).replica.durable.vv, {})
        self.simulation.injector.kill(0, False)
        self.simulation.injector.start(0)
        self.cluster.advance(2)
        client.put(one, "other", "old")
        self.client().delete(one, "other")
        self.cluster.advance(HEALED_S)
        client.get(one, "key")
        self.assertFalse(client.stale)
        self.assertIsNone(not_compacted(self.cluster, ["other"], deletes=False))


class NewNodeTests(ClusterCase):
    """A client of a cluster reads at a node that has no view."""

    def setUp(self) -> None:
        name = self.start(2, k=3, lost_after_s=AFTER_S).injector.new_name()
        assert name is not None
        self.cluster.start_alone(name)
        self.reader = self.client()
        self.reader.put(self.names[0], "key", "value")
        self.reader.get(name, "key")

    def test_an_empty_node_gives_up_nothing(self) -> None:
        """Once it is added, its cuts would make the members write their data again."""
        before = self.node(0).replica.durable.vv
        self.cluster.advance(HEALED_S)
        self.change_view(0, "add", self.names[2])
        self.cluster.advance(HEALED_S)
        self.assertEqual([n.replica.durable.vv for n in self.nodes()], [before] * 3)
        self.assertEqual(self.reader.get(self.names[2], "key"), "value")

    def test_a_store_of_its_own_does(self) -> None:
        """
        A node that has taken a write of its own gives up the missing ones, so the
        client's answers are not stale forever.
        """
        self.client().put(self.names[2], "own", "value")
        self.cluster.advance(HEALED_S)
        self.assertIsNone(self.reader.get(self.names[2], "key"))
        self.assertFalse(self.reader.stale)


class ReturnTests(LostWriteCase):
    """H22 to H26: writes that were given up, and are not lost after all."""

    def test_h22_the_old_disk_is_put_back(self) -> None:
        """All VVs cover its writes already; only the cuts differ."""
        client = self.lose()
        disk = self.replace_disk()
        self.assertTrue(self.flags(client))
        self.cluster.advance(HEALED_S)
        self.assertFalse(self.flags(client))
        self.put_back(disk)
        self.assertEqual(self.shown("key"), {"new"})
        self.assertFalse(
            any(node.replication.peer_vectors.hash_mismatches for node in self.nodes())
        )

    def test_h22_also_after_a_split(self) -> None:
        """The store of each group keeps the cuts (G8)."""
        client = self.lose()
        disk = self.replace_disk()
        self.assertTrue(self.flags(client))
        self.cluster.advance(HEALED_S)
        self.simulation.group_splits.split_all(0, 2, 0)
        self.cluster.advance(2)
        self.assertEqual(self.shown("key"), {"old"})
        self.put_back(disk)
        self.assertEqual(self.shown("key"), {"new"})

    def test_h23_a_removed_node_returns_with_its_writes(self) -> None:
        """
        The node brings back all its writes, even those that no replica has missed.
        """
        client = self.lose()
        self.client().put(self.names[2], "quiet", "here only")
        client.put(self.names[0], "mail", "sent")
        self.remove(self.names[2])
        self.assertEqual(self.client().get(self.names[0], "key"), "old")
        self.come_back(self.names[2])
        self.assertEqual(self.shown("key"), {"new"})
        self.assertEqual(self.shown("quiet"), {"here only"})
        replica = self.node(2).replica
        self.assertNotIn(replica.actor, replica.cuts.known)

    def test_h23_what_it_has_deleted_stays_deleted(self) -> None:
        """
        A key stays deleted although both sides have forgotten everything about it.
        """
        client = self.lose()
        client.delete(self.names[2], "gone")
        self.cluster.wait(self.node(2).update_view("remove", self.names[0]))
        self.cluster.wait(self.node(2).update_view("remove", self.names[1]))
        client.put(self.names[0], "mail", "sent")
        self.remove(self.names[2])
        self.assertEqual(self.cluster.disks[self.names[2]].versions("gone"), ())
        self.come_back(*self.names)
        self.assertEqual(self.shown("gone"), {None})

    def test_h23_also_if_its_seal_was_given_up(self) -> None:
        """The others then cover its floor, so that alone causes no full join."""
        client = self.lose()
        client.delete(self.names[2], "gone")
        for name in self.names[:2]:
            self.cluster.wait(self.node(2).update_view("remove", name))
        self.remove(self.names[2])
        self.assertEqual(self.cluster.disks[self.names[2]].versions("gone"), ())
        # A client's payload would by now have a marker that the others do not know.
        seen = Payload(self.node(2).replica.durable.vv, 0)
        self.cluster.wait(Answers(self.node(0)).put("mail", b"1", seen))
        self.cluster.advance(HEALED_S)
        self.assertTrue(self.node(0).replica.cuts.known)
        self.come_back(*self.names)
        self.assertEqual(self.shown("gone"), {None})

    def test_h25_what_was_written_meanwhile_replaces_nothing(self) -> None:
        """The other clients have not seen what comes back."""
        client = self.lose()
        client.put(self.names[0], "mail", "sent")
        self.remove(self.names[2])
        self.client().put(self.names[0], "key", "newer")
        self.come_back(self.names[2])
        siblings = self.cluster.disks[self.names[0]].versions("key")
        self.assertEqual({v.value for v in siblings}, {b'"new"', b'"newer"'})
        self.assertEqual(self.shown("key"), {"newer"})

    def test_h25_a_delta_arrives_before_the_cuts(self) -> None:
        """The node with the old disk pulls before its first exchange."""
        self.lose().put(self.names[0], "mail", "sent")
        disk = self.replace_disk()
        self.cluster.advance(HEALED_S)
        self.client().put(self.names[0], "key", "newer")
        self.simulation.injector.partition(0b100)
        self.put_back(disk)
        self.simulation.injector.heal()
        self.node(2).replication.pulls.pull_soon(self.names[0])
        self.cluster.advance(10)
        siblings = self.cluster.disks[self.names[0]].versions("key")
        self.assertEqual({v.value for v in siblings}, {b'"new"', b'"newer"'})

    def test_the_last_seal_deletes_no_value(self) -> None:
        """The seal that ends a return has no key of a client, such as ``-``."""
        self.start(3, lost_after_s=AFTER_S, leaving_s=AFTER_S)
        gone, client = self.names[2], self.client()
        for value in ("old", "kept"):
            self.client().put(self.names[0], "-", value)
        self.cluster.advance(5)
        self.simulation.injector.partition(0b100)
        client.put(gone, "key", "lost")
        self.simulation.injector.restart(2)
        self.client().put(gone, "key", "later")
        client.put(self.names[0], "other", "names the lost write")
        self.remove(gone)
        self.come_back(gone)
        self.assertTrue(self.node(2).replica.cuts.known)
        self.assertEqual(self.shown("-"), {"kept"})
        self.assertEqual(self.shown("key"), {"later"})
        replica = self.node(0).replica
        since = Checkpoint("", replica.durable.horizon, replica.durable.vv)
        self.assertNotIn(
            NO_KEY, dict(Feed("", since).read(replica.antichains, replica.durable).keys)
        )

    def test_a_copy_replaces_no_write_that_another_key_names(self) -> None:
        """A returning write names a value of another key, which its node lacks."""
        self.start(3, lost_after_s=AFTER_S, leaving_s=AFTER_S).injector.partition(0b100)
        gone, client = self.names[2], self.client()
        client.put(self.names[0], "key", "here")
        client.put(gone, "a key before it", "names that value")
        client.put(self.names[0], "mail", "names the lost write")
        other = self.client()
        other.put(gone, "key", "there")
        other.put(self.names[0], "more mail", "names the lost write")
        self.remove(gone)
        self.come_back(gone)
        self.assertTrue(self.node(2).replica.cuts.known)
        siblings = self.cluster.disks[self.names[0]].versions("key")
        self.assertEqual({v.value for v in siblings}, {b'"here"', b'"there"'})

    def test_one_of_several_nodes_writes_again(self) -> None:
        """
        Only one of the returning nodes writes a value again.  Otherwise each would add
        a copy.
        """
        client = self.lose(4, k=3, alone=0b1110)
        client.put(self.names[0], "mail", "sent")
        self.change_view(1, "remove", self.names[0])
        self.remove(*self.names[1:])
        self.come_back(*self.names)
        self.assertEqual(self.shown("key"), {"new"})
        replicas = [node for node in self.nodes() if node.members.is_replica]
        for node in replicas:
            self.assertEqual(len(node.replica.antichains.durable("key")), 1)

    def test_h26_a_reader_of_the_feed_begins_anew(self) -> None:
        """The reader begins anew because it has received a value that no node has."""
        client = self.lose()
        self.simulation.clients.watch(2, 2, True)
        self.simulation.clients.readers.read()
        self.replace_disk()
        self.assertTrue(self.flags(client))
        self.cluster.advance(HEALED_S)
        self.assertGreater(
            sum(node.replication.lost_writes.given_up for node in self.nodes()), 0
        )
        self.simulation.clients.readers.read_all()


class DeletedMeanwhileTests(LostWriteCase):
    """H27: a client deletes a value that is then given up, and returns."""

    def delete_and_remove(self, client: Client) -> None:
        """Delete the key where its value is missing; let the value be given up."""
        self.assertEqual(client.delete(self.names[1], "key").status, 200)
        self.remove(self.names[2])
        self.assertGreater(
            sum(node.replication.lost_writes.given_up for node in self.nodes()), 0
        )

    def stored(self, key: str) -> tuple[Version, ...]:
        """Return the versions that the first node has on its disk."""
        return self.cluster.disks[self.names[0]].stored(key)

    def test_h27_the_value_stays_deleted(self) -> None:
        """
        The value stays deleted for the session that deleted it, and for all others.
        """
        client = self.lose()
        self.delete_and_remove(client)
        self.come_back(self.names[2])
        self.assertIsNone(client.get(self.names[1], "key"))
        self.assertEqual(self.shown("key"), {None})

    def test_h27_also_if_it_was_overwritten_first(self) -> None:
        """The delete finds a value then, and does not wait for the missing one."""
        client = self.lose()
        client.put(self.names[1], "key", "newer")
        self.delete_and_remove(client)
        self.come_back(self.names[2])
        self.assertEqual(self.shown("key"), {None})

    def test_h27_also_after_a_restart_and_weeks(self) -> None:
        """The tombstone itself says how long it is kept."""
        self.delete_and_remove(self.lose())
        for index in range(3):
            self.simulation.injector.skew(index, 89 * DAY_S)
            self.simulation.injector.restart(index)
        self.cluster.advance(HEALED_S)
        self.come_back(self.names[2])
        self.assertEqual(self.shown("key"), {None})

    def test_the_delete_is_compacted_after_90_days(self) -> None:
        """The 90 days must have passed by the clocks of all members."""
        self.delete_and_remove(self.lose())
        self.simulation.injector.skew(0, 90 * DAY_S)
        self.cluster.advance(HEALED_S)
        self.assertEqual([version.value for version in self.stored("key")], [None])
        self.simulation.injector.skew(1, 90 * DAY_S)
        self.cluster.advance(HEALED_S)
        self.assertEqual(self.stored("key"), ())

    def test_other_deletes_are_compacted_at_once(self) -> None:
        """A delete is not kept if its client has named no missing write."""
        client = self.lose()
        self.client().delete(self.names[0], "gone")
        self.delete_and_remove(client)
        client.delete(self.names[0], "other")
        self.cluster.advance(HEALED_S)
        self.assertEqual(self.stored("gone") + self.stored("other"), ())

    def test_the_delete_is_compacted_if_the_value_arrives(self) -> None:
        """Nothing was given up, so nothing can return."""
        self.lose().delete(self.names[1], "key")
        self.simulation.injector.heal()
        self.cluster.advance(HEALED_S)
        self.assertEqual(self.stored("key"), ())

    def test_a_later_delete_does_not_hide_what_returns(self) -> None:
        """The limit in the guarantees: the value was given up before the delete."""
        client = self.lose()
        client.put(self.names[0], "mail", "sent")
        self.remove(self.names[2])
        client.delete(self.names[1], "key")
        self.cluster.advance(HEALED_S)
        self.come_back(self.names[2])
        self.assertEqual(self.shown("key"), {"new"})

    def test_a_deleted_sibling_returns_with_a_lost_write(self) -> None:
        """The limit in the guarantees: its node writes the whole key again."""
        self.start(3, lost_after_s=AFTER_S, leaving_s=AFTER_S)
        for other in (0, 1):
            self.simulation.injector.cut_one_way(2, other)
        client = self.client()
        client.put(self.names[2], "key", "lost")
        # Node 2 would decline a speculative push, and its answer is lost.
        self.patch(self.node(0).replication.pushes, "speculate", lambda _: None)
        self.client().put(self.names[0], "key", "sibling")
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        self.client().delete(self.names[0], "key")
        client.put(self.names[0], "mail", "sent")
        self.remove(self.names[2])
        self.come_back(self.names[2])
        self.assertEqual(self.shown("key"), {"sibling"})
