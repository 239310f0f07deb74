"""
R47: collections in pages merge as whole values do.

A page holds one item, so a value of three items has pages.  The last of three replicas
is the one that is away.
"""

from __future__ import annotations

from math import inf
from operator import attrgetter

from twisted.internet.defer import maybeDeferred

from tests.support.protocol.merging_case import MergingCase
from twisted_kvs.core.crdt.cells import PRUNED
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.pages.tree import PageTree
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.core.replica.operations.eviction import evict
from twisted_kvs.core.settings import PageSize
from twisted_kvs.simulation.checks.pages import trees_in
from twisted_kvs.simulation.world.values import applied_values, durable_values
from twisted_kvs.web.answers import Answers

MANY = [f"m{number}" for number in range(24)]
SWEPT_S = 10.0


class PagesCase(MergingCase):
    """Three replicas with tiny pages, which compact often."""

    def setUp(self, **tuned: object) -> None:
        size = PageSize(items=1, summarized=2)
        super().setUp(page_size=size, compact_interval_s=0.4, **tuned)

    def add(self, at: int, *members: str) -> None:
        self.assertIsInstance(self.ask(at, " ".join(("SADD k", *members))), int)

    def heal(self) -> None:
        self.injector.heal()
        self.cluster.advance(3)

    def trees(self) -> int:
        return len(trees_in(durable_values(self.node(0))("k")))

    def sweep_all(self) -> None:
        """Restart the first node, which then examines all rows at once."""
        self.cluster.advance(0.1)
        self.injector.restart(0)
        self.cluster.advance(3)

    def assert_members(self, *members: str) -> None:
        """Check the set at each node: as a whole, its size, and member by member."""
        for at in range(3):
            line = self.connect(at)
            line.ask("READONLY")
            listed = line.ask("SMEMBERS", "k")
            assert isinstance(listed, list)
            self.assertEqual(sorted(listed), sorted(map(str.encode, members)), at)
        self.assert_everywhere("SCARD k", len(members))
        self.assert_everywhere(" ".join(("SMISMEMBER k", *members)), [1] * len(members))


class SweepTests(PagesCase):
    """A page stays only while it has an item, or records a removal."""

    def test_a_member_is_away(self) -> None:
        """
        An absent node's change of a page does not bring a removed set member back.
        """
        self.add(0, "a", "b", "c")
        self.cut_off()
        self.ask(0, "SREM k a")
        self.sweep_all()
        self.add(2, *MANY)
        self.heal()
        self.assert_members("b", "c", *MANY)

    def test_a_tree_begins_while_it_is_away(self) -> None:
        """The empty pages of that tree hide the members that a delete has removed."""
        self.add(0, *MANY)
        self.cut_off()
        self.cluster.advance(SWEPT_S)
        self.ask(0, "DEL k")
        self.add(0, *"uvwxyz")
        self.add(2, "g")
        self.cluster.advance(3 * SWEPT_S)
        self.heal()
        self.assert_members(*"guvwxyz")

    def test_pages_arrive_without_their_head(self) -> None:
        """The replica that seals has never seen the value, which was deleted."""
        self.injector.partition(0b001)
        self.add(1, *MANY)
        self.ask(1, "DEL k")
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assertIsNone(self.simulation.monitor.pages.unswept())

    def test_the_disk_is_full(self) -> None:
        """The sweeper writes the seals of a failed commit again."""
        self.add(0, *"abcd")
        self.cluster.advance(SWEPT_S)
        self.ask(0, "SREM k a b c")
        self.injector.full(0, True)
        committer = self.node(0).committer
        self.assertTrue(
            self.cluster.advance(SWEPT_S, until=lambda: committer.is_failing)
        )
        self.injector.full(0, False)
        self.cluster.advance(SWEPT_S)
        self.assertIsNone(self.simulation.monitor.pages.unswept())
        self.assert_members("d")

    def test_both_sides_remove_the_last_members(self) -> None:
        """The sweeper empties the head, and accounts for the bytes of that write."""
        self.add(0, *"abcd")
        self.cut_off()
        self.ask(0, "SREM k a b")
        self.ask(2, "SREM k c d")
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assert_everywhere("KEYS *", [])
        self.assertEqual([n.committer.waiting_bytes for n in self.nodes()], [0] * 3)

    def test_two_trees_without_members(self) -> None:
        """The key goes, although no write merges the trees of the two sides."""
        self.add(0, "a", "b")
        self.cut_off()
        for at, removed in (0, "a"), (2, "b"):
            self.add(at, "c")
            self.ask(at, f"SREM k c {removed}")
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assert_everywhere("KEYS *", [])
        self.assertIsNone(self.simulation.monitor.pages.unswept())

    def test_two_trees_hide_each_other(self) -> None:
        """Each tree has a member that the other one has removed; neither returns."""
        self.add(0, "a", "b")
        self.cut_off()
        for at, removed in (0, "a"), (2, "b"):
            self.add(at, *MANY)
            self.ask(at, f"SREM k {removed}")
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assertEqual(self.trees(), 2)
        self.assert_members(*MANY)
        self.assertIsNone(self.simulation.monitor.pages.unswept())

    def test_a_page_over_it_has_the_member(self) -> None:
        """
        A removed member stays removed although the root still has it, because the other
        side has renewed the small value.
        """
        self.add(0, "a", "b")
        self.cut_off()
        self.ask(2, "EXPIRE k 1000")
        self.add(0, "c")
        self.ask(0, "SREM k a")
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assert_members("b", "c")


class RootTests(PagesCase):
    """One side deletes a value, while the other one changes its pages."""

    def test_only_concurrent_increments_count(self) -> None:
        """DEL records the totals that it has removed, as it does in a whole value."""
        self.ask(2, "HSET k a 1 b 1 c 1")
        self.ask(2, "HINCRBY k f 5")
        self.cut_off()
        self.ask(0, "DEL k")
        self.ask(2, "HINCRBY k f 1")
        self.heal()
        self.assert_everywhere("HGETALL k", [b"f", b"1"])

    def test_a_removed_increment_stays_removed(self) -> None:
        """
        The increment stays removed even if the delete is pushed down, and ends in a
        page above its field.
        """
        self.ask(2, "HINCRBY k f 5")
        self.cut_off()
        self.ask(0, "DEL k")
        self.ask(2, "HSET k " + " 1 ".join(MANY) + " 1")
        self.ask(2, "HINCRBY k f 1")
        self.heal()
        for name in MANY[:3]:
            self.ask(2, f"HSET k {name} 2")
            self.assertEqual(self.ask(2, "HGET k f"), b"1")


class MissingPageTests(PagesCase):
    """The last node gets a change of the second one, and lacks one of the first."""

    def miss(self, *commands: str) -> None:
        """Run commands at the first node, and push only a later change to the last."""
        self.cluster.advance(0.1)
        self.injector.cut(2, 0)
        self.injector.cut_one_way(2, 1)
        # The last node would decline a speculative push, and its answer is lost.
        self.patch(self.node(1).replication.pushes, "speculate", lambda _: None)
        for command in commands:
            self.ask(0, command)
        self.cluster.advance(0.02)
        self.add(1, "pushed")
        self.cluster.advance(0.02)
        self.assertFalse(self.node(2).replica.has_all())

    def test_its_own_members_stay(self) -> None:
        """The first node has moved them into the pages that the last one lacks."""
        self.add(2, "a", "b")
        self.miss("SADD k c")
        self.add(2, *MANY)
        self.heal()
        self.assert_members("a", "b", "c", "pushed", *MANY)

    def test_its_own_members_stay_when_its_tree_is_merged(self) -> None:
        """The first node has moved them into the pages of an older tree."""
        self.injector.partition(0b100)
        self.add(0, "a", "b", "c")
        self.add(2, "d", "e", "f")
        self.heal()
        self.miss(*["SADD k a"] * 4)
        self.add(2, *MANY)
        self.heal()
        self.assert_members(*"abcdef", "pushed", *MANY)

    def test_a_session_waits_for_the_pages(self) -> None:
        """The head alone does not show what the client has seen."""
        self.miss("SADD k " + " ".join(MANY))
        client, stranger = self.client(), self.client()
        stranger.get(self.names[2], "k")
        self.assertTrue(stranger.stale)
        seen = client.get(self.names[1], "k")
        self.injector.heal()
        self.assertEqual(client.get(self.names[2], "k"), seen)
        self.assertFalse(client.stale)

    def test_the_last_member_that_it_sees_is_not_the_last(self) -> None:
        """
        A node that removes all members that it sees leaves those in the missing pages.
        """
        self.miss("SADD k " + " ".join(MANY))
        seen = [one for one in MANY if self.ask(2, f"SISMEMBER k {one}")]
        self.ask(2, " ".join(("SREM k pushed", *seen)))
        self.heal()
        self.assert_members(*[one for one in MANY if one not in seen])


class TwoTreesTests(PagesCase):
    """The set outgrows its key twice; the last node knows only the younger tree."""

    def setUp(self, **tuned: object) -> None:
        super().setUp()
        self.injector.partition(0b001)
        self.add(0, "a", "b", "c")
        self.add(1, "d", "e", "f")
        self.cluster.advance(0.1)
        self.injector.heal()
        self.injector.partition(0b100)
        self.cluster.advance(4)
        for _ in range(5):
            self.add(0, "a")

    def test_its_ttl_holds(self) -> None:
        """
        The last node's TTL holds, although the others have moved all pages of its tree
        into the older one.
        """
        self.ask(2, "EXPIRE k 1000")
        self.heal()
        self.assertNotEqual(self.ask(0, "TTL k"), -1)

    def test_an_eviction_tears_nothing(self) -> None:
        """The last node's addition would bring back only the younger tree."""
        self.add(2, "late")
        evict(self.node(0).replica, self.node(0).replica.antichains.applied("k"), {})
        self.node(0).committer.kick()
        self.heal()
        self.assert_everywhere("SMISMEMBER k d e f late", [1] * 4)

    def test_one_tree_is_left(self) -> None:
        """A change forgets the younger tree when all members know that it is empty."""
        self.assertEqual(self.trees(), 2)
        for _ in range(2):
            self.heal()
            self.add(0, "a")
        self.assertEqual(self.trees(), 1)
        self.assert_members(*"abcdef")


class EndedTreeTests(PagesCase):
    """A tree that one side has split further and ended returns with an addition."""

    def setUp(self, **tuned: object) -> None:
        super().setUp(data_bytes_max=10**6, eviction_policy="allkeys-lru")
        self.add(0, "a", "b", "c")
        self.cut_off()
        self.add(0, *MANY)
        self.add(2, "late")

    def test_after_a_delete(self) -> None:
        """The deleted members do not return when the pages over theirs are swept."""
        self.ask(0, "DEL k")
        self.heal()
        self.add(0, *"uvwxyz")
        self.ask(0, "SREM k u v w x y z")
        self.cluster.advance(SWEPT_S)
        self.assert_members("late")

    def test_after_an_eviction(self) -> None:
        """The value returns with all that was written to its pages."""
        self.assertTrue(self.node(0).eviction.evictions.evict({"k": inf}))
        self.node(0).committer.kick()
        self.sweep_all()
        self.heal()
        self.assert_members("a", "b", "c", "late", *MANY)
        self.add(1, "new")
        self.assert_members("a", "b", "c", "late", "new", *MANY)


class ShiftingPartitionTests(PagesCase):
    """R46: the second node carries values to the last, which the first never hears."""

    def setUp(self, **tuned: object) -> None:
        super().setUp(data_bytes_max=10**6, eviction_policy="allkeys-lru")

    def isolate(self, *places: int) -> None:
        self.injector.heal()
        for at in places:
            self.injector.partition(1 << at)
        self.cluster.advance(7)

    def test_an_eviction_tears_nothing(self) -> None:
        """Rows wait for an absent member even if they were written after it left."""
        self.isolate(2)
        self.add(0, *"abcd")
        self.ask(0, "RPUSH list" + " job" * 200)
        self.cluster.advance(1)
        self.isolate(0)
        self.isolate(0, 2)
        self.isolate(2)
        self.assertTrue(self.node(0).eviction.evictions.evict({"k": inf, "list": inf}))
        self.node(0).committer.kick()
        self.add(2, "late")
        self.ask(2, "RPUSH list job")
        self.cluster.advance(SWEPT_S)
        self.heal()
        self.assert_members(*"abcd", "late")
        self.assert_everywhere("LRANGE list 0 -1", [b"job"] * 201)


class SummaryTests(PagesCase):
    """Summaries of tiny pages take several turns to build."""

    def test_http_does_not_wait_to_learn_that_a_key_exists(self) -> None:
        """A merge has made the summary outdated, but the first page has an item."""
        self.add(0, *MANY[:8])
        self.assert_members(*MANY[:8])
        self.cut_off()
        self.add(0, *MANY[8:])
        self.add(2, "a")
        self.injector.heal()
        siblings = durable_values(self.node(2))
        self.cluster.advance(3, until=lambda: len(siblings("k")) > 1)
        self.injector.partition(0b100)
        asking = maybeDeferred(Answers(self.node(2)).get, "k", EMPTY_PAYLOAD)
        status = asking.addCallbacks(attrgetter("status"), attrgetter("value"))
        self.assertEqual(self.cluster.wait(status), 200)


class FoldTests(PagesCase):
    """One side sums up the old writers of a hash, while the other removes a count."""

    def part(self) -> None:
        self.setUp(writers_kept=1, retire_interval_s=0.5)
        self.ask(0, "HINCRBY k n 1000")
        for name in MANY[:8]:
            self.ask(0, f"HINCRBY k {name} 1")
        self.sweep_all()
        self.ask(0, "HINCRBY k m7 1")
        self.cluster.advance(SWEPT_S)
        self.cut_off()
        self.injector.restart(2)
        self.cluster.advance(4)
        for count in 1001, 1002:
            self.assertEqual(self.ask(0, "HINCRBY k n 1"), count)

    def test_removed_count(self) -> None:
        """Only the concurrent increments stay."""
        for removal in "DEL k", "HDEL k n":
            self.part()
            self.assertEqual(self.ask(2, removal), 1)
            self.heal()
            self.assert_everywhere("HGET k n", b"2")

    def test_without_totals(self) -> None:
        """
        Only the concurrent increments stay after an HTTP delete, which reads no page.
        """
        self.part()
        self.cluster.wait(Answers(self.node(2)).delete("k", EMPTY_PAYLOAD))
        self.heal()
        self.assert_everywhere("HGET k n", b"2")

    def test_page_follows(self) -> None:
        """A page sums up the old writers when every member has the head."""
        self.part()
        self.heal()
        self.cluster.advance(SWEPT_S)
        self.assertEqual(self.ask(0, "HINCRBY k n 1"), 1003)
        antichains = self.node(0).replica.antichains
        applied = applied_values(self.node(0))
        head = State.of(applied("k")[0].value)
        tree = PageTree("k", head, applied, antichains.applied_rows)
        self.assertEqual(tree.page_of(b"n").cell(b"n").shares[PRUNED].total, 1000)
