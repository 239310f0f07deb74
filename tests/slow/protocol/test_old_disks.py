"""
R10: a node that starts from an old copy of its disk brings nothing back that was
removed since, even if it takes writes before it meets a peer.

The last of three replicas is the one with the old disk.
"""

from __future__ import annotations

from tests.support.protocol.merging_case import MergingCase
from twisted_kvs.core.keys.rows import is_origin
from twisted_kvs.core.replica.operations.eviction import evict
from twisted_kvs.core.settings import PageSize

COMPACTED_S = 15.0
MEMBERS = [f"m{at}" for at in range(40)]


class OldDiskCase(MergingCase):
    """Commands are given as one text, with ``;`` between them."""

    def run_all(self, at: int, commands: str) -> None:
        for command in filter(None, commands.split(";")):
            self.assertNotIsInstance(self.ask(at, command), Exception)

    def restore(self, before: str, since: str, nodes: tuple[int, ...] = (2,)) -> None:
        """Start nodes, cut off, from a copy that lacks the commands ``since``."""
        self.run_all(0, before)
        self.cluster.advance(1)
        for at in nodes:
            self.injector.backup(at)
        self.run_all(0, since)
        self.cluster.advance(COMPACTED_S)
        self.injector.partition(sum(1 << at for at in nodes))
        for at in nodes:
            self.injector.restore(at)
        self.cluster.advance(5)

    def heal(self) -> None:
        self.injector.heal()
        self.cluster.advance(5)

    def play(self, before: str, since: str, alone: str) -> None:
        self.restore(before, since)
        self.run_all(2, alone)
        self.heal()

    def stored_keys(self, at: int) -> list[str]:
        return [one.key for one in self.cluster.disks[self.names[at]].rows()]

    def assert_members(self, expected: list[str]) -> None:
        for at in range(3):
            members = self.ask(at, "SMEMBERS k")
            assert isinstance(members, list)
            self.assertEqual(sorted(m.decode() for m in members), sorted(expected), at)


class RemovedTests(OldDiskCase):
    """The others have removed and compacted what the node changes."""

    def test_a_deleted_set(self) -> None:
        self.play("SADD k ann mallory", "DEL k", "SADD k bob")
        self.assert_members(["bob"])

    def test_a_popped_job(self) -> None:
        self.play("RPUSH k done", "LPOP k", "RPUSH k new")
        self.assert_everywhere("LRANGE k 0 -1", [b"new"])

    def test_a_stream(self) -> None:
        self.play("XADD k 1-0 f old", "DEL k", "XADD k 2-0 f new")
        self.assert_everywhere("XRANGE k - +", [[b"2-0", [b"f", b"new"]]])

    def test_a_counter(self) -> None:
        self.play("INCRBY k 10", "DEL k", "INCR k")
        self.assert_everywhere("GET k", b"1")

    def test_an_increment_of_a_plain_value(self) -> None:
        self.play("SET k 10", "DEL k", "INCR k")
        self.assert_everywhere("GET k", b"1")

    def test_renewals(self) -> None:
        self.play("SET a 1; HSET b f 1", "DEL a b", "EXPIRE a 900; EXPIRE b 900")
        self.assert_everywhere("EXISTS a b", 0)

    def test_a_key_that_was_created_again(self) -> None:
        """Another process creates it, so the new value has seen nothing of the old."""
        self.restore("SADD k ann; SET n 10", "DEL k n")
        self.run_all(1, "SADD k carol; INCR n")
        self.run_all(2, "SADD k bob; EXPIRE n 900")
        self.heal()
        self.assert_members(["bob", "carol"])
        self.assert_everywhere("GET n", b"1")

    def test_the_node_starts_twice(self) -> None:
        self.restore("SADD k ann", "DEL k")
        self.run_all(2, "SADD k bob")
        self.injector.restart(2)
        self.cluster.advance(5)
        self.run_all(2, "SADD k carol")
        self.heal()
        self.assert_members(["bob", "carol"])

    def test_two_old_disks_meet_first(self) -> None:
        self.restore("SADD k ann", "DEL k", nodes=(1, 2))
        self.run_all(2, "SADD k bob")
        self.heal()
        self.assert_members(["bob"])

    def test_the_changes_are_pushed(self) -> None:
        """The node reaches its peers, but has not got their writes yet."""
        self.restore("SADD k ann", "DEL k")
        receivers = [self.node(at).replication.delta_receiver for at in range(3)]
        held = [self.patch(one, "may_take", lambda *_: False) for one in receivers]
        self.heal()
        self.run_all(2, "SADD k bob")
        self.cluster.advance(1)
        self.assertEqual(self.ask(0, "SMEMBERS k"), [b"bob"])
        for patch in held:
            patch.restore()

    def test_the_changes_come_in_parts(self) -> None:
        self.setUp(delta_part_versions_max=2)
        keys = "abcde"
        self.play(
            ";".join(f"SADD {key} old" for key in keys),
            "DEL " + " ".join(keys),
            ";".join(f"SADD {key} new" for key in keys),
        )
        self.assert_everywhere("SUNION " + " ".join(keys), [b"new"])

    def test_a_long_step(self) -> None:
        new = [f"n{at}" for at in range(30_000)]
        self.restore("SADD k ann", "DEL k")
        self.run_all(2, "SADD k " + " ".join(new))
        self.assertTrue(self.simulation.testbed.events["long step"])
        self.heal()
        self.assert_everywhere("SMISMEMBER k ann n0", [0, 1])

    def test_nothing_is_left_on_disk(self) -> None:
        self.play("SET a 1; SADD b x", "DEL a b", "EXPIRE a 900; EXPIRE b 900")
        self.cluster.advance(COMPACTED_S)
        self.assertEqual([self.stored_keys(at) for at in range(3)], [[], [], []])


class PageTests(OldDiskCase):
    """The collection is in pages."""

    def setUp(self, **tuned: object) -> None:
        super().setUp(page_size=PageSize(items=2), **tuned)

    def test_a_deleted_collection(self) -> None:
        self.play("SADD k " + " ".join(MEMBERS), "DEL k", "SADD k a b c d e f g h")
        self.assert_members(list("abcdefgh"))

    def test_swept_pages(self) -> None:
        """The collection lives on, but nothing is left of most of its pages."""
        removal = "SREM k " + " ".join(MEMBERS[3:])
        self.play("SADD k " + " ".join(MEMBERS), removal, "SADD k a b c d e f g h")
        self.assert_members([*MEMBERS[:3], *"abcdefgh"])

    def test_a_collection_that_was_small(self) -> None:
        since = "SADD k {0}; SREM k ann {0}".format(" ".join(MEMBERS))
        self.play("SADD k ann kept", since, "SADD k bob")
        self.assert_members(["kept", "bob"])

    def test_split_pages_keep_their_members(self) -> None:
        since = "SADD k " + " ".join(MEMBERS[10:])
        self.play("SADD k " + " ".join(MEMBERS[:10]), since, "SADD k a b c d")
        self.assert_members([*MEMBERS, *"abcd"])


class KeptTests(OldDiskCase):
    """What no client has removed stays."""

    def test_unchanged_values(self) -> None:
        before = "SADD k ann; SET n 10; SET t v; SET other v"
        self.play(before, "DEL other", "SADD k bob; INCR n; EXPIRE t 900")
        self.assert_members(["ann", "bob"])
        self.assert_everywhere("MGET n t", [b"11", b"v"])

    def test_changed_values(self) -> None:
        since = "SREM k mallory; INCR n; EXPIRE t 500"
        alone = "SADD k bob; INCR n; EXPIRE t 900"
        self.play("SADD k ann mallory; SET n 10; SET t v", since, alone)
        self.assert_members(["ann", "bob"])
        self.assert_everywhere("MGET n t", [b"12", b"v"])

    def lose_and_return(self, *, is_named: bool) -> None:
        """The node has the only copy of a set, runs on an empty disk, and goes back."""
        self.cut_off()
        self.run_all(2, "SADD k ann")
        if is_named:
            session, line = self.ask(2, "KVS.SESSION"), self.connect(0)
            assert isinstance(session, bytes)
            line.ask("KVS.SESSION", session)
            line.ask("SET", "x", 1, limit_s=9)
        self.injector.backup(2)
        self.injector.heal()
        self.injector.replace(2)
        self.run_all(0, "SET other v; DEL other")
        self.cluster.advance(90)
        self.assertEqual(bool(self.node(0).replica.cuts.known), is_named)
        self.cut_off()
        self.injector.restore(2)
        self.cluster.advance(5)
        self.run_all(2, "SADD k bob")
        self.heal()
        self.cluster.advance(10)
        self.assert_members(["ann", "bob"])

    def test_a_write_that_only_the_old_disk_has(self) -> None:
        self.lose_and_return(is_named=False)

    def test_a_write_that_was_given_up(self) -> None:
        self.lose_and_return(is_named=True)

    def test_an_evicted_set(self) -> None:
        """A concurrent change brings an evicted value back whole."""
        self.restore("SADD k ann; SET other v", "DEL other")
        replica = self.node(0).replica
        self.assertTrue(evict(replica, replica.antichains.applied("k"), {}))
        self.node(0).committer.kick()
        self.run_all(2, "SADD k bob")
        self.heal()
        self.assert_members(["ann", "bob"])

    def test_a_new_value_after_a_renewal(self) -> None:
        self.play("SET k old", "DEL k", "EXPIRE k 900; SET k new")
        self.assert_everywhere("GET k", b"new")

    def test_increments_after_the_others_have_pruned_writers(self) -> None:
        self.run_all(0, "INCR k")
        self.cluster.advance(1)
        self.injector.backup(2)
        self.restart_and_count(12)
        self.let_fold()
        self.cut_off()
        self.injector.restore(2)
        self.cluster.advance(5)
        self.run_all(2, "INCRBY k 1000")
        self.let_fold()
        self.heal()
        self.assert_everywhere("GET k", b"1017")

    def test_a_node_that_has_met_its_peers_notes_nothing(self) -> None:
        self.run_all(0, "SADD k ann")
        self.injector.restart(2)
        self.cluster.advance(5)
        self.cut_off()
        self.run_all(2, "SADD k bob")
        self.assertEqual(list(filter(is_origin, self.stored_keys(2))), [])
