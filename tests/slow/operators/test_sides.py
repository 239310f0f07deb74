"""Which side of a partition clients should use."""

from __future__ import annotations

from tests.support.resp.sites_case import SitesCase


class SideCase(SitesCase):
    """A cluster that is cut into sides."""

    def split(self, *sides: str) -> None:
        """Cut the nodes, named by their digits, into sides; wait until they know."""
        self.cluster.network.partition(
            *([self.names[int(digit)] for digit in side] for side in sides)
        )
        self.cluster.advance(6)

    def ranks(self) -> list[int]:
        return [node.side.rank for node in self.nodes()]

    def rivalled(self) -> list[bool]:
        return [node.side.rivalled_since is not None for node in self.nodes()]


class RankTests(SideCase):
    """Four nodes without sites."""

    def setUp(self) -> None:
        self.start(4, k=3)
        self.cluster.advance(3)
        # The view has another order than the names, which rank the fallback sides.
        self.assertEqual(
            [sorted(self.names).index(n) for n in self.names], [3, 0, 1, 2]
        )

    def test_the_majority_is_the_main_side(self) -> None:
        self.assertEqual(self.ranks(), [0, 0, 0, 0])
        self.split("0", "123")
        self.assertEqual(self.ranks(), [4, 0, 0, 0])
        self.assertEqual(self.rivalled(), [True, False, False, False])

    def test_the_first_member_breaks_a_tie(self) -> None:
        self.split("03", "12")
        self.assertEqual(self.ranks(), [0, 1, 1, 0])

    def test_sides_without_a_majority_have_an_order(self) -> None:
        self.split("0", "13", "2")
        self.assertEqual(self.ranks(), [4, 1, 2, 1])

    def test_one_broken_connection_makes_no_side(self) -> None:
        self.simulation.injector.cut(0, 1)
        self.cluster.advance(6)
        self.assertEqual(self.ranks(), [0, 0, 0, 0])

    def test_a_node_that_is_not_heard_is_a_side(self) -> None:
        for other in 1, 2, 3:
            self.simulation.injector.cut_one_way(0, other)
        self.cluster.advance(8)
        self.assertEqual(self.ranks(), [4, 0, 0, 0])

    def test_the_survivor_of_crashes_has_no_rival(self) -> None:
        for name in self.names[:3]:
            self.cluster.kill(name)
        self.cluster.advance(6)
        side = self.node(3).side
        self.assertEqual((side.rank, side.rivalled_since), (3, None))

    def test_members_that_fell_silent_before_they_refused_may_run(self) -> None:
        """So does a firewall that rejects packets appear: open connections hang."""
        self.split("012", "3")
        for name in self.names[:3]:
            self.cluster.kill(name)
        self.simulation.injector.heal()
        self.cluster.advance(6)
        members = self.node(3).members
        self.assertTrue(all(members.peer(name).refused for name in members.peers))
        self.assertIsNotNone(self.node(3).side.rivalled_since)

    def test_no_second_primary_on_the_main_side_during_a_heal(self) -> None:
        for lone, others in ("0", "123"), ("2", "013"):
            self.split(lone, others)
            for at in int(lone), 1:
                self.assertEqual(self.connect(at).ask("SET", f"k{at}", lone), "OK")
                self.simulation.injector.slow(at, 400)
            self.simulation.injector.heal()
            for _ in range(800):
                self.cluster.advance(0.01)
                main = [node for node in self.nodes() if not node.side.rank]
                self.assertLess(sum(n.primary_order.is_primary for n in main), 2)
            self.assertEqual(self.ranks(), [0, 0, 0, 0])


class ProxyMajorityTests(SideCase):
    """Five nodes, of which only two are replicas."""

    def setUp(self) -> None:
        self.start(5, k=2)
        self.cluster.advance(3)
        self.connect(0).ask("SET", "session", "ann")

    def test_a_majority_without_data_ranks_last(self) -> None:
        self.split("01", "234")
        self.assertIsNone(self.connect(2).ask("GET", "session", limit_s=15))
        self.assertEqual(self.ranks(), [0, 0, 6, 6, 6])
        self.assertEqual(self.rivalled(), [False, False, True, True, True])
        self.simulation.injector.heal()
        self.cluster.advance(6)
        self.assertEqual(self.ranks(), [0] * 5)

    def test_a_majority_that_has_copied_the_data(self) -> None:
        """Node 2 is a replica while node 0 is away."""
        self.cluster.kill(self.names[0])
        self.cluster.advance(8)
        self.split("01", "234")
        self.cluster.start(self.names[:1], view=self.names)
        self.cluster.advance(8)
        self.assertEqual(self.connect(2).ask("GET", "session"), b"ann")
        self.assertEqual([self.node(at).side.rank for at in range(5)], [1, 1, 0, 0, 0])


class SiteTests(SideCase):
    """Three nodes at one site, and two at another."""

    def test_a_whole_site_keeps_its_clients(self) -> None:
        self.spread("aaabb", 20)
        self.split("012", "34")
        self.assertEqual(self.ranks(), [0, 0, 0, 0, 0])

    def test_the_majority_of_the_cluster_decides_within_a_site(self) -> None:
        self.spread("aaabb", 20)
        self.split("01", "234")
        self.assertEqual(self.ranks(), [1, 1, 0, 0, 0])

    def test_a_site_that_is_cut_off_and_divided(self) -> None:
        self.spread("aaabb", 20)
        self.split("012", "3", "4")
        self.assertEqual(self.ranks(), [0, 0, 0, 1, 2])
