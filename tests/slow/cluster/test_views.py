"""Members come and go while a cluster of real nodes runs, on a simulated network."""

from __future__ import annotations

from tests.support.simulation.cluster_case import ClusterCase
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadRequest, NotServing, Overloaded, Removed
from twisted_kvs.core.names import parse_name

FRESH = parse_name("10.0.0.99:8080")


class ViewTests(ClusterCase):
    """Members that come and go (R16)."""

    def test_a_fresh_node_is_counted_listed_and_answers_at_once(self) -> None:
        """One replica and one proxy are dead; a node without K and VIEW is added."""
        self.start(4)
        self.client().put(self.names[0], "k0", "v")
        self.simulation.injector.kill(1)
        self.simulation.injector.kill(3)
        self.cluster.start_alone(FRESH)
        said = self.change_view(0, "add", FRESH)
        self.assertEqual(said.alive, 3)
        self.assertEqual(said.number, 4)
        wanted = [self.names[0], self.names[2], FRESH]
        for name in wanted:
            self.assertEqual(self.replicas(name), wanted)
            self.assertEqual(self.client().get(name, "k0"), "v")
        self.assertEqual(self.cluster.nodes[FRESH].members.k, 3)

    def test_a_removed_node_says_so_and_its_place_is_taken(self) -> None:
        """The clients of a removed node get 410, and other nodes no longer ask it."""
        self.start(4)
        self.client().put(self.names[0], "k0", "v")
        self.change_view(2, "remove", self.names[0])
        self.assertRaises(Removed, self.client().get, self.names[0], "k0")
        self.assertEqual(self.replicas(self.names[1]), self.names[1:])
        self.assertEqual(self.client().get(self.names[3], "k0"), "v")
        self.cluster.advance(3)
        quiet = self.cluster.network.traffic.messages
        for index in (1, 2, 3):
            self.simulation.injector.kill(index)
        self.cluster.advance(3)
        self.assertEqual(self.cluster.network.traffic.messages, quiet)

    def test_a_node_that_was_removed_while_away_hands_over_its_writes(self) -> None:
        """The node learns of its removal, and the writes that only it had survive."""
        self.start(4)
        self.simulation.injector.partition(0b0001)
        self.client().put(self.names[0], "k0", "only here")
        self.cluster.advance(4)
        self.change_view(1, "remove", self.names[0])
        self.simulation.injector.heal()
        self.cluster.advance(8)
        self.assertRaises(Removed, self.client().get, self.names[0], "k0")
        for name in self.names[1:]:
            self.assertEqual(self.client().get(name, "k0"), "only here")

    def test_a_removed_node_hands_over_what_it_knows_of_the_view(self) -> None:
        """A change may end after its node was removed."""
        self.start(4)
        one, two, three, four = self.names
        self.simulation.injector.partition(0b1000)
        changing = self.node(3).update_view("remove", two)
        self.cluster.advance(0.01)
        self.simulation.injector.heal()
        self.change_view(3, "remove", four)
        self.cluster.wait(changing)
        self.cluster.advance(5)
        for name in (one, three):
            members = self.cluster.nodes[name].members.view.members
            self.assertEqual(members, {one, three})

    def test_a_replica_that_is_moved_hands_its_place_and_data_over(self) -> None:
        """The moved node answers all the time, and ends as a proxy without data."""
        self.start(4)
        one = self.names[0]
        self.client().put(one, "k0", "v")
        for _ in range(2):
            self.assertEqual(self.change_view(1, "last", one).alive, 4)
            for name in self.names:
                self.assertEqual(self.replicas(name), self.names[1:])
                self.assertEqual(self.client().get(name, "k0"), "v")
        self.cluster.advance(35)
        self.assertFalse(self.node(0).replica.durable.vv)
        self.assertRaises(BadRequest, self.change_view, 0, "last", FRESH)

    def test_a_move_does_not_undo_a_removal_that_its_node_has_missed(self) -> None:
        """
        A move is refused during the partition, and until the views are equal again.
        """
        self.start(4)
        one, two, three, four = self.names
        self.simulation.injector.partition(0b1000)
        self.change_view(3, "remove", two)
        refused = self.assertRaises(NotServing, self.change_view, 0, "last", one)
        self.assertIn(f"{four} does not answer", str(refused))
        self.simulation.injector.heal()
        refused = self.assertRaises(NotServing, self.change_view, 0, "last", one)
        self.assertIn(f"{four} has another view", str(refused))
        self.cluster.advance(5)
        self.change_view(0, "last", one)
        self.assertEqual(self.node(3).members.view.order, (three, four, one))

    def test_changes_that_are_none_change_nothing(self) -> None:
        """
        Adding a member or removing a former one succeeds.  Changes that name an unknown
        node, or remove the last member, are refused.
        """
        self.start(3)
        one, two, three = self.names
        self.assertEqual(self.change_view(0, "add", two).alive, 3)
        self.change_view(0, "remove", three)
        self.assertEqual(self.change_view(1, "remove", three).alive, 2)
        for kind, name in (("remove", FRESH), ("add", FRESH)):
            self.assertRaises(BadRequest, self.change_view, 0, kind, name)
        self.change_view(0, "remove", two)
        self.assertRaises(BadRequest, self.change_view, 0, "remove", one)
        self.assertEqual(self.node(0).members.view.order, (one,))

    def test_nodes_that_are_far_are_added_and_told(self) -> None:
        """
        With a round trip of 0.4 s, no member is believed dead, and the change takes
        less than a second.
        """
        self.start(2)
        self.cluster.start_alone(FRESH)
        self.cluster.network.faults.delay_s = (0.2, 0.21)
        began = self.cluster.clock.seconds()
        added = self.change_view(0, "add", FRESH)
        self.assertLess(self.cluster.clock.seconds() - began, 1.0)
        self.assertEqual(added.alive, 3)
        for name in (*self.names, FRESH):
            self.assertEqual(self.cluster.nodes[name].members.view.order[2], FRESH)

    def test_a_slow_disk_and_a_silent_member_take_no_second_together(self) -> None:
        """All members that answer know the change first, although one is silent."""
        self.start(4)
        one, two, three, four = self.names
        self.cluster.advance(5)
        self.cluster.disks[one].delay_s = (0.28, 0.29)
        self.cluster.network.faults.delay_s = (0.02, 0.021)
        self.cluster.network.cut(one, three)
        began = self.cluster.clock.seconds()
        self.change_view(0, "remove", four)
        self.assertLess(self.cluster.clock.seconds() - began, 1.0)
        self.assertNotIn(four, self.cluster.nodes[two].members.view.members)

    def test_a_disk_that_is_too_slow_is_told_in_time(self) -> None:
        """
        A change that a slow disk holds up is refused as overloaded within a second.
        """
        self.start(4)
        one, _, three, four = self.names
        self.cluster.advance(5)
        self.cluster.disks[one].delay_s = (0.44, 0.445)
        self.cluster.network.cut(one, three)
        began = self.cluster.clock.seconds()
        self.assertRaises(Overloaded, self.change_view, 0, "remove", four)
        self.assertLess(self.cluster.clock.seconds() - began, 0.9)

    def test_members_fall_silent_while_a_change_is_made(self) -> None:
        """A member that cannot be reached delays the answer by a second at most."""
        self.start(4)
        one, two, three, four = self.names
        self.cluster.advance(5)
        self.cluster.disks[one].delay_s = (0.28, 0.29)
        self.cluster.network.cut(one, three)
        began = self.cluster.clock.seconds()
        self.cluster.clock.callLater(0.3, self.cluster.network.cut, one, two)
        self.change_view(0, "remove", four)
        self.assertLess(self.cluster.clock.seconds() - began, 0.91)

    def test_both_sides_of_a_partition_may_add(self) -> None:
        """The views of both sides are joined, and no member is lost."""
        self.start(4)
        other = parse_name("10.0.0.98:8080")
        self.simulation.injector.partition(0b1100)
        self.cluster.advance(4)
        for fresh, side in ((FRESH, 0), (other, 2)):
            self.cluster.start_alone(fresh)
            self.change_view(side, "add", fresh)
            self.client().put(fresh, "k0", fresh)
        self.simulation.injector.heal()
        self.cluster.advance(10)
        views = {node.members.view for node in self.cluster.nodes.values()}
        self.assertEqual(len(views), 1)
        self.assertEqual(len(next(iter(views)).members), 6)
        shown = {self.client().get(name, "k0") for name in self.cluster.nodes}
        self.assertEqual(len(shown), 1)

    def test_clusters_do_not_fuse(self) -> None:
        """A node of another view is not added, and neither side learns anything."""
        self.start(2)
        self.cluster.start([FRESH], view=[FRESH])
        self.cluster.advance(1)
        refused = self.assertRaises(BadRequest, self.change_view, 0, "add", FRESH)
        for advice in ("kvs remove", "kvs export", "they are lost", "without VIEW"):
            self.assertIn(advice, str(refused))
        self.cluster.advance(3)
        self.assertEqual(self.node(0).members.view.members, frozenset(self.names))
        self.assertEqual(self.cluster.nodes[FRESH].members.view.members, {FRESH})


class ManyChangesTests(ClusterCase):
    """Views that change again and again keep no client waiting."""

    def test_a_request_waits_for_one_look_and_not_for_each(self) -> None:
        """The node looks anew for one that serves after every change."""
        self.start(3)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b001)
        for tenth in range(20):
            self.cluster.clock.callLater(
                tenth / 10, self.node(0).replication.standing.begin_catch_up
            )
        self.cluster.advance(0.05)
        asked = self.cluster.clock.seconds()
        self.client().get(self.names[0], "k0")
        self.assertLess(self.cluster.clock.seconds() - asked, 0.7)


class SuccessorTests(ClusterCase):
    """With K=1 one node has all data, and another one takes its place."""

    def test_a_successor_has_the_data_before_it_says_that_it_is_sure(self) -> None:
        """The only replica is removed while alive: it hands over what it has."""
        for asked in (1, 2):
            self.start(3, k=1)
            self.client().put(self.names[0], "k0", "v")
            self.cluster.advance(3)
            self.change_view(1, "remove", self.names[0])
            reader = self.client()
            self.assertEqual(reader.get(self.names[asked], "k0"), "v")
            self.assertFalse(reader.stale)

    def test_what_was_written_just_before_the_removal(self) -> None:
        """The successor has heard the old replica lately, and nothing of this write."""
        self.start(3, k=1)
        one, two, _ = self.names
        self.cluster.advance(3)
        self.cluster.network.cut(one, two)
        self.client().put(one, "k0", "v")
        self.change_view(1, "remove", one)
        self.cluster.advance(1)
        reader = self.client()
        self.assertIsNone(reader.get(two, "k0"))
        self.assertTrue(reader.stale)
        self.simulation.injector.heal()
        self.cluster.advance(1)
        self.assertEqual(reader.get(two, "k0"), "v")
        self.assertFalse(reader.stale)

    def test_a_successor_that_cannot_reach_its_predecessor_says_so(self) -> None:
        """The successor's answers are stale until the data has arrived."""
        self.start(3, k=1)
        one, two, _ = self.names
        self.client().put(one, "k0", "v")
        self.cluster.advance(3)
        self.cluster.network.cut(one, two)
        self.cluster.network.cut(two, one)
        self.change_view(2, "remove", one, force=True)
        reader = self.client()
        self.assertIsNone(reader.get(two, "k0"))
        self.assertTrue(reader.stale)
        self.simulation.injector.heal()
        self.cluster.advance(2)
        reader = self.client()
        self.assertEqual(reader.get(two, "k0"), "v")
        self.assertFalse(reader.stale)

    def test_a_dead_predecessor_is_not_waited_for(self) -> None:
        """
        The successor answers at once.  Its answers are stale until the predecessor is
        believed dead.
        """
        self.start(3, k=1)
        self.cluster.advance(3)
        self.simulation.injector.kill(0)
        self.change_view(1, "remove", self.names[0])
        client = self.client()
        client.put(self.names[1], "k0", "v")
        self.assertTrue(client.stale)
        self.cluster.advance(3.5)
        self.assertEqual(client.get(self.names[1], "k0"), "v")
        self.assertFalse(client.stale)

    def test_a_backup_from_before_the_change_is_not_sure(self) -> None:
        """A former replica that is started from it asks the others first."""
        self.start(3, k=1)
        one, two, _ = self.names
        self.client().put(one, "k0", "old")
        self.cluster.advance(3)
        backup = self.cluster.disks[one].copied()
        self.change_view(1, "remove", one)
        self.client().put(two, "k0", "new")
        self.cluster.advance(3)
        self.simulation.injector.kill(0)
        self.cluster.disks[one] = backup
        self.cluster.start([one], view=self.names)
        self.assertEqual(self.client().get(one, "k0"), "new")

    def test_a_restored_node_without_peers_is_not_sure(self) -> None:
        """The node answers, and marks its answers as stale until the heal."""
        self.start(3, k=1)
        self.client().put(self.names[0], "k0", "old")
        self.cluster.advance(3)
        self.simulation.injector.restart(0)
        self.simulation.injector.partition(0b001)
        self.cluster.advance(1)
        reader = self.client()
        self.assertEqual(reader.get(self.names[0], "k0"), "old")
        self.assertTrue(reader.stale)
        self.simulation.injector.heal()
        self.cluster.advance(3)
        self.assertEqual(reader.get(self.names[0], "k0"), "old")
        self.assertFalse(reader.stale)


class LateSuccessorTests(ClusterCase):
    """A successor marks its answers as stale until it has all data."""

    def write_many(self, at: Name) -> None:
        """Write more than fits into a few parts of a delta."""
        self.start(3, k=1, delta_part_versions_max=10)
        client = self.client()
        for number in range(100):
            client.put(at, f"k{number}", "v")
        self.cluster.advance(3)
        self.cluster.network.faults.delay_s = (0.05, 0.06)

    def assert_sure_with_all(self, *names: Name) -> None:
        """No node is sure that there is nothing; in the end all have it."""
        for _ in range(100):
            found = set()
            for name in names:
                reader = self.client()
                shown = reader.get(name, "k99"), reader.stale
                self.assertNotEqual(shown, (None, False), name)
                found.add(shown)
            if found == {("v", False)}:
                return
            self.cluster.advance(0.2)
        self.fail("the data did not come")

    def test_a_successor_restarts_while_it_receives(self) -> None:
        """
        After its restart the successor does not know which members left, and asks all
        of them.
        """
        one, two, three = (parse_name(f"10.0.0.{n}:8080") for n in (9, 10, 11))
        self.write_many(one)
        self.change_view(2, "remove", one, force=True)
        self.cluster.advance(0.5)
        self.simulation.injector.restart(1)
        self.assert_sure_with_all(two, three)

    def test_the_replica_is_removed_right_after_its_restart(self) -> None:
        """
        The successor gets all data, although the old replica did not serve yet when it
        was last heard.
        """
        one, two, three = (parse_name(f"10.0.0.{n}:8080") for n in (9, 10, 11))
        self.write_many(one)
        self.simulation.injector.restart(0)
        self.cluster.advance(0.12)
        self.change_view(1, "remove", one, force=True)
        self.assert_sure_with_all(two, three)

    def test_the_asked_node_does_not_reach_the_old_replica(self) -> None:
        """
        The successor gets all data, although the asked node reports the old replica as
        dead.
        """
        one, two, _ = (parse_name(f"10.0.0.{n}:8080") for n in (9, 10, 11))
        self.write_many(one)
        self.simulation.injector.cut(0, 2, True)
        self.cluster.advance(5)
        self.change_view(2, "remove", one)
        self.assert_sure_with_all(two)

    def test_the_first_member_returns_to_one_that_stood_in(self) -> None:
        """
        The first member gets the stand-in's writes, although the stand-in never served
        without the stale flag.
        """
        self.start(3, k=1, delta_part_versions_max=10)
        one, two, _ = self.names
        self.cluster.advance(1)
        self.simulation.injector.kill(0)
        self.cluster.advance(4)
        client = self.client()
        for number in range(100):
            client.put(two, f"k{number}", "v")
        self.cluster.advance(2)
        self.cluster.network.faults.delay_s = (0.05, 0.06)
        self.simulation.injector.start(0)
        self.assert_sure_with_all(one)


class LastMemberTests(ClusterCase):
    """A view always has a member, whatever was removed on which side of a cut."""

    def test_members_that_remove_each_other_in_a_circle(self) -> None:
        """All members stay, with all data."""
        self.start(3)
        self.client().put(self.names[0], "k0", "v")
        self.cluster.advance(1)
        self.simulation.injector.partition(0b001)
        self.simulation.injector.partition(0b010)
        self.cluster.advance(4)
        for index in range(3):
            self.change_view(index, "remove", self.names[(index + 1) % 3])
        self.simulation.injector.heal()
        self.cluster.advance(8)
        views = {node.members.view for node in self.nodes()}
        self.assertEqual(len(views), 1)
        for name in self.names:
            self.assertEqual(self.client().get(name, "k0"), "v")
            self.assertEqual(set(self.replicas(name)), set(self.names))

    def test_a_removed_node_that_adds_another_is_a_member_again(self) -> None:
        """Both removed nodes become members, and the remaining member stays one."""
        self.start(3)
        one, two, three = self.names
        self.change_view(0, "remove", two)
        self.change_view(0, "remove", three)
        self.cluster.advance(1)
        self.change_view(1, "add", three)
        self.cluster.advance(3)
        for node in self.nodes():
            self.assertEqual(node.members.view.members, {one, two, three})

    def test_both_sides_of_a_cut_remove_the_other(self) -> None:
        """They meet again, and removed members learn of their removal."""
        for nodes, k, side in ((2, 1, 0b01), (2, 2, 0b01), (4, 3, 0b0011)):
            self.start(nodes, k=k)
            self.simulation.injector.partition(side)
            self.cluster.advance(4)
            sides: tuple[list[int], list[int]] = ([], [])
            for index in range(nodes):
                sides[side >> index & 1].append(index)
            for at, others in (sides, sides[::-1]):
                for other in others:
                    self.change_view(at[0], "remove", self.names[other])
            self.simulation.injector.heal()
            self.cluster.advance(10)
            views = {node.members.view for node in self.nodes()}
            self.assertEqual(len(views), 1)
            self.assertEqual(views.pop().members, set(self.names))

    def test_replicas_that_had_removed_each_other_go_on_serving(self) -> None:
        """The next change makes them ordinary members, and is no missed removal."""
        self.start(3)
        self.simulation.injector.partition(0b001)
        self.cluster.advance(4)
        for at, other in ((0, 1), (0, 2), (1, 0)):
            self.change_view(at, "remove", self.names[other])
        self.simulation.injector.heal()
        self.cluster.advance(10)
        replicas = self.nodes()
        self.cluster.start_alone(FRESH)
        self.simulation.testbed.timeline.change_view(self.node(0), "add", FRESH)
        self.assertFalse(
            self.cluster.advance(
                2,
                until=lambda: (
                    not all(node.replication.standing.serves for node in replicas)
                ),
            )
        )
        self.assertTrue(all(FRESH in node.members.view.members for node in replicas))

    def test_both_sides_also_remove_a_dead_machine(self) -> None:
        """The dead machine was removed last, but does not end as the only member."""
        self.start(5)
        self.client().put(self.names[0], "k0", "v")
        self.cluster.advance(1)
        self.simulation.injector.kill(4)
        self.simulation.injector.partition(0b01100)
        self.cluster.advance(4)
        for at, others in ((0, (2, 3, 4)), (2, (0, 1, 4))):
            for other in others:
                self.change_view(at, "remove", self.names[other])
        self.simulation.injector.heal()
        self.cluster.advance(10)
        for name in self.names[:4]:
            self.assertEqual(self.client().get(name, "k0"), "v")

    def test_the_only_member_is_dead(self) -> None:
        """Removed nodes name it, and an operator can add them again at any of them."""
        self.start(3)
        one, two, three = self.names
        self.client().put(one, "k0", "v")
        self.cluster.advance(1)
        self.change_view(0, "remove", two)
        self.change_view(0, "remove", three)
        self.cluster.advance(1)
        self.simulation.injector.kill(0)
        error = self.assertRaises(Removed, self.client().get, two, "k0")
        self.assertIn(f"ask a member: {one}", str(error))
        self.change_view(1, "add", two)
        self.change_view(1, "add", three)
        for name in (two, three):
            self.assertEqual(self.client().get(name, "k0"), "v")

    def test_a_removed_node_that_was_emptied_is_left_alone(self) -> None:
        """The emptied node runs alone, and does not learn of its earlier removal."""
        self.start(3)
        gone = self.names[2]
        self.simulation.injector.kill(2, False)
        self.change_view(0, "remove", gone)
        self.cluster.start_alone(gone)
        self.cluster.advance(10)
        self.client().put(gone, "k0", "its own")
        self.assertFalse(self.cluster.nodes[gone].members.view)


class RemovalAndCompactionTests(ClusterCase):
    """Compaction waits for the last writes of a removed member (R12)."""

    def test_a_report_from_before_the_removal_does_not_count(self) -> None:
        """The reporting member may have fetched writes of the removed node since."""
        self.start(3)
        self.client().put(self.names[0], "k", "v")
        self.cluster.advance(3)
        compactor = self.node(0).replication.compactor
        self.assertNotEqual(compactor.stable, {})
        self.simulation.injector.partition(0b001)
        self.change_view(0, "remove", self.names[2])
        self.cluster.advance(self.cluster.settings.leaving_s + 1)
        self.assertEqual(compactor.stable, {})
        self.simulation.injector.heal()
        self.cluster.advance(5)
        self.assertNotEqual(compactor.stable, {})
