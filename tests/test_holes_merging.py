"""
The known ways to get replication wrong, continued: values that merge (R32 to R34).

The last of three replicas is the one that is away.
"""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent

from tests.resp.redis_case import RedisCase
from tests.simulation.seeds import some_seed_shows
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.histories import ORDINARY, SETTINGS
from twisted_kvs.simulation.simulation import Storm
from twisted_kvs.simulation.violation import Violation

REMOVED_S = 45.0
"""After this the others no longer wait for a removed member, and have compacted."""


class MergingCase(RedisCase):
    """Three replicas, each of which runs the commands of its own clients."""

    def setUp(self, **tuned: object) -> None:
        self.weather = self.start(3, k=3, redis_local=True, **tuned).weather
        self.cluster.advance(1)

    def ask(self, at: int, command: str) -> object:
        """Send a command on a new connection."""
        line = self.connect(at)
        reply = line.ask(*command.split())
        line.hang_up()
        return reply

    def cut_off(self) -> None:
        """Let the last node reach no other one."""
        self.cluster.advance(0.1)
        self.weather.partition(0b100)
        self.cluster.advance(4)

    def remove(self) -> None:
        self.change_view(0, "remove", self.names[2])

    def take_back(self) -> None:
        """End the partition, and make the last node a member again."""
        self.weather.heal()
        self.weather.regroup()
        self.cluster.advance(10)

    def restart_and_count(self, times: int) -> None:
        """Let so many processes of the first node increment."""
        for _ in range(times):
            self.weather.restart(0)
            self.cluster.advance(1)
            self.assertIsInstance(self.ask(0, "INCR k"), int)

    def let_fold(self) -> None:
        """Increment twice, after the time that it takes to retire processes."""
        for _ in range(2):
            self.cluster.advance(15)
            self.ask(0, "INCR k")

    def assert_everywhere(self, command: str, expected: object) -> None:
        """Check what each node has itself."""
        for at in range(3):
            line = self.connect(at)
            line.ask("READONLY")
            self.assertEqual(line.ask(*command.split()), expected, at)


class RemovedNodeTests(MergingCase):
    """A node changes a value while it is cut off and removed."""

    def delete_meanwhile(self) -> None:
        self.ask(0, "SADD k old")
        self.cut_off()
        self.ask(2, "SADD k new")
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)

    def test_a_deleted_set_stays_deleted(self) -> None:
        """Only the member that the node has added returns with it."""
        self.delete_meanwhile()
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_it_is_added_long_after_the_partition(self) -> None:
        """The node has learned of its removal by then."""
        self.delete_meanwhile()
        self.weather.heal()
        self.cluster.advance(REMOVED_S)
        self.assertTrue(self.node(2).members.removed)
        self.take_back()
        self.assert_everywhere("SMEMBERS k", [b"new"])

    def test_the_delete_is_not_kept_for_ever(self) -> None:
        """A node that never returns costs space for a day."""
        self.setUp(removed_dial_s=2 * REMOVED_S)
        self.delete_meanwhile()
        self.assertEqual(self.cluster.disks[self.names[0]].count(), 1)
        self.cluster.advance(2 * REMOVED_S)
        self.assertEqual(self.cluster.disks[self.names[0]].count(), 0)

    def test_a_plain_value_returns_with_an_increment(self) -> None:
        """The limit in the guarantees: no plain delete is kept for the node."""
        self.ask(0, "SET k 10")
        self.cut_off()
        self.ask(2, "INCR k")
        self.remove()
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)
        self.take_back()
        self.assert_everywhere("GET k", b"11")

    def test_not_within_30_s_of_the_removal(self) -> None:
        """However long the node had been silent, and although the others restart."""
        self.ask(0, "SET k 10")
        self.cut_off()
        self.ask(2, "INCR k")
        self.ask(0, "DEL k")
        self.cluster.advance(REMOVED_S)
        self.remove()
        self.cluster.advance(10)
        for at in (0, 1):
            self.weather.restart(at)
        self.cluster.advance(10)
        self.take_back()
        self.assert_everywhere("GET k", b"1")

    def test_a_value_that_has_expired_returns_with_a_change(self) -> None:
        """The same limit: else all rate limits of a day would be kept."""
        self.ask(0, "SADD k old")
        self.cut_off()
        self.ask(2, "SADD k new")
        self.remove()
        self.ask(0, "EXPIRE k 1")
        self.cluster.advance(REMOVED_S)
        self.take_back()
        self.assert_everywhere("SMISMEMBER k old new", [1, 1])

    def count_meanwhile(self) -> None:
        self.ask(0, "SET other value")
        self.cut_off()
        self.ask(2, "INCRBY k 1000")
        self.remove()
        self.restart_and_count(12)
        self.cluster.advance(REMOVED_S)
        self.let_fold()
        self.take_back()

    def test_its_increments_count(self) -> None:
        """However often the others have restarted."""
        self.count_meanwhile()
        self.assert_everywhere("GET k", b"1014")

    def test_increments_behind_the_horizon(self) -> None:
        """After more than a day they may be ignored, but not silently."""
        self.setUp(removed_dial_s=ORDINARY.leaving_s)
        with capturedLogs() as events:
            self.count_meanwhile()
        self.assert_everywhere("GET k", b"14")
        self.assertGreater(self.node(0).compactor.doubted, 0)
        self.assertIn("may have been ignored", "\n".join(map(formatEvent, events)))


class OldDiskTests(MergingCase):
    """A node changes a value in an old copy of its disk."""

    def test_a_forgotten_removal_still_holds(self) -> None:
        """The old copy knows an earlier removal of the score, the others none."""
        for command in ("ZADD k 1 y", "ZINCRBY k 1 x", "ZREM k x", "ZINCRBY k 64 x"):
            self.ask(0, command)
        self.cluster.advance(1)
        self.weather.backup(2)
        self.ask(0, "ZREM k x")
        self.cluster.advance(10)
        self.cut_off()
        self.weather.restore(2)
        self.cluster.advance(1)
        self.assertEqual(self.ask(2, "ZINCRBY k 128 x"), b"192")
        self.assertEqual(self.ask(1, "ZINCRBY k 256 x"), b"256")
        self.weather.heal()
        self.cluster.advance(10)
        self.assert_everywhere("ZSCORE k x", b"384")


class PlainWriteTests(MergingCase):
    """A node that has no counter writes its key while others count."""

    def count_apart(self) -> None:
        self.cut_off()
        self.ask(0, "INCRBY k 2")
        self.ask(1, "INCRBY k 3")
        self.cluster.advance(1)

    def test_a_later_set_hides_no_increment(self) -> None:
        """They are added to its value."""
        self.count_apart()
        self.ask(2, "SET k 100")
        self.take_back()
        self.assert_everywhere("GET k", b"105")

    def test_a_later_put_hides_no_increment(self) -> None:
        """The same over HTTP, and over a plain value that the counter began with."""
        self.ask(0, "SET k 10")
        self.count_apart()
        self.client().put(self.names[2], "k", 100)
        self.take_back()
        self.assert_everywhere("GET k", b"105")

    def test_a_later_delete_hides_no_increment(self) -> None:
        """It removes the value that it has seen."""
        self.ask(0, "SET k 10")
        self.count_apart()
        self.ask(2, "DEL k")
        self.take_back()
        self.assert_everywhere("GET k", b"5")


class FoundTests(RedisCase):
    """Histories that ``kvs simulate --merging`` has found."""

    def test_an_empty_value_beside_a_delete_that_stays(self) -> None:
        """Found by seed 1070: it kept its past, so each pass read it for 90 days."""
        history = [("tally", 0), ("pause", 0, 40), ("kill", 0), ("banish", 0, 0)]
        storm = Storm(ORDINARY, seed=1070, nodes=3, k=1, keys=1)
        self.assertEqual(storm.run(history, brief=True).events["rested"], 1)

    def test_a_value_that_arrives_before_the_removal_before_it(self) -> None:
        """Found by seed 100224: the checker missed what that removal had taken away."""
        history: list[Op] = [("revert", 0, 0), ("restart", 1), ("wipe", 0)]
        history += [("advance", 1), ("delay", 150), ("tally", 0), ("rollback", 0)]
        storm = Storm(SETTINGS["brisk and local"], seed=100224, nodes=2, k=2, keys=1)
        events = storm.run([*history, ("advance", 1)], brief=True).events
        self.assertEqual(events["restored"], 2)

    def test_a_pipeline_that_ends_with_a_delete(self) -> None:
        """Found by seed 41000985: the checker took it for an increment."""
        storm = Storm(ORDINARY, nodes=3, k=3, keys=1)
        counting = storm.counting
        storm.weather.partition(0b100)
        storm.cluster.advance(10)
        # The session names an increment that the last node lacks.
        counting.ask(0, "INCRBY key power", "m.counter")
        session = counting.ask(0, "KVS.SESSION")
        assert isinstance(session, bytes)
        counting.ask(2, f"KVS.SESSION {session.decode()}")
        forms = "INCRBY key power", "DEL key"
        counting._send(2, [counting._fill(form, "m.counter") for form in forms])
        counting.finish()
        writes = storm.run([], brief=True).oracle.by_key["m.counter"]
        [(_, tombstone)] = storm.witness.merges.executions["INCRBY", "m.counter", "2"]
        self.assertIn(tombstone, writes)
        self.assertTrue(tombstone.value is None and tombstone.expires)

    def test_a_pipeline_that_finds_nothing_after_its_delete(self) -> None:
        """Found by seed 41004841: the same, with a ZREM at the end."""
        storm = Storm(ORDINARY, seed=41004841, nodes=2, k=1, keys=2)
        storm.run([("tally", 0), ("mute", 1, 0), ("browse", 3, 695)], brief=True)
        writes = storm.oracle.by_key["m.zset"]
        self.assertTrue(any(one.value is None and one.expires for one in writes))

    def test_an_increment_of_a_plain_value_that_was_deleted(self) -> None:
        """Found by seed 41002790: the guarantees did not name this exception."""
        history: list[Op] = [("update", 0), ("reset", 0, 0), ("banish", 0, 0)]
        storm = Storm(ORDINARY, seed=41002790, nodes=2, k=2, keys=1, older=True)
        storm.run([*history, ("mourn", 0, 0), ("tally", 0)], brief=True)
        self.assertEqual(storm.events["increment acknowledged"], 4)

    def test_a_seal_over_a_sibling_that_has_expired(self) -> None:
        """Found by seed 52000043: the checker wanted to see its member."""
        history: list[Op] = [("isolate", 4), ("tally", 688), ("tally", 920)]
        storm = Storm(SETTINGS["small limits"], seed=52000043, nodes=3, k=1, keys=2)
        storm.run([*history, ("churn", 0, 1), ("tally", 876)], brief=True)
        self.assertGreater(storm.events["sealed"], 0)

    def test_one_of_two_copies_of_an_increment_is_refused(self) -> None:
        """Found by seed 52001881: the guarantees did not name this case."""

        def counts_twice(seed: int) -> bool:
            storm = Storm(SETTINGS["brisk and local"], seed=seed, nodes=3, k=2, keys=1)
            storm.step(("double", 100))
            storm.step(("spoil", 30))
            for _ in range(4):
                storm.counting.ask(2, "HINCRBY key y power", "m.hash")
            made = storm.run([], brief=True).witness.merges.executions
            return any(len(made[words]) == 2 for words in made if words[0] == "HINCRBY")

        self.assertTrue(some_seed_shows(counts_twice, 30))

    def test_a_renewal_in_a_process_that_was_killed(self) -> None:
        """Found by seed 401763 of ``--groups``: the checker took it for a write."""
        history: list[Op] = [("advance", 5000), ("throng", 0, 0, 591), ("view", 0, 0)]
        history += [("slow", 0, 40), ("move", 0, 0), ("carry", 0, 1, 140), ("lose", 5)]
        history += [("carry", 0, 2, 0), ("roll", 0, 2, 60), ("renew", 0)]
        storm = Storm(ORDINARY, seed=401763, nodes=4, k=3, keys=2)
        self.assertEqual(storm.run(history).events["split"], 4)

    def test_a_removal_is_sealed_while_a_twin_gives_it_up(self) -> None:
        """Found by seed 55000134: the checker wanted to see the removed member."""
        history: list[Op] = [("tally", 317), ("delay", 20), ("twin", 0, True)]
        storm = Storm(SETTINGS["brisk"], seed=55000134, nodes=3, k=1, keys=2)
        events = storm.run(
            [*history, ("tally", 328), ("churn", 0, 1)], brief=True
        ).events
        self.assertTrue(events["given up"] and events["sealed"])

    def test_a_plain_delete_meets_a_counter_that_returns(self) -> None:
        """Found by seed 55000977: the checker wanted its older plain value."""
        history: list[Op] = [("tally", 76), ("reset", 0, 0), ("banish", 0, 0)]
        storm = Storm(ORDINARY, seed=55000977, nodes=2, k=1, keys=1)
        self.assertTrue(storm.run(history, brief=True).events["returned"])

    def test_a_removal_at_a_proxy_that_never_had_the_value(self) -> None:
        """Found by seed 55007906: it let a folded share win against a real removal."""
        history: list[Op] = [("tally", 0), ("reset", 1, 0), ("carry", 4, 4, 0)]
        history += [("browse", 2, 213), ("twin", 4, False), ("browse", 0, 513)]
        history += [("refold", 0, 0), ("partition", 5), ("browse", 2, 893)]
        storm = Storm(SETTINGS["brisk"], seed=55007906, nodes=3, k=2, keys=1)
        storm.run([*history, ("refold", 2, 0), ("tally", 874)], brief=True)
        self.assertTrue(storm.events["joins judged"])

    def test_a_node_that_knows_only_of_its_first_removal(self) -> None:
        """Found by seed 56005093: nothing was kept for it after the second one."""
        history: list[Op] = [("tally", 0), ("restart", 4), ("advance", 50)]
        history += [("banish", 0, 0), ("restart", 0), ("banish", 0, 0)]
        storm = Storm(SETTINGS["brisk"], seed=56005093, nodes=3, k=2, keys=1)
        self.assertTrue(storm.run(history, brief=True).events["joins judged"])

    def test_a_pause_during_a_pass(self) -> None:
        """Found by seed 55008541: compaction then rested for nine times as long."""
        history: list[Op] = [("tally", 664), ("pause", 0, 300), ("tally", 0)]
        history += [("pause", 0, 4000), ("advance", 2500)]
        storm = Storm(SETTINGS["brisk and local"], seed=55008541, nodes=2, k=1, keys=1)
        self.assertEqual(storm.run(history, brief=True).events["rested"], 1)

    def test_a_removed_node_has_the_sibling_that_expires(self) -> None:
        """Found by seed 56005663: the checker looked only at what that node lacked."""
        history: list[Op] = [("tally", 0), ("mute", 1, 0), ("rollback", 0)]
        storm = Storm(ORDINARY, seed=56005663, nodes=4, k=3, keys=1)
        storm.run([*history, ("tally", 135), ("banish", 0, 0)], brief=True)
        self.assertTrue(storm.events["sealed"])

    def test_a_slow_clock_meets_the_horizon_of_a_copy(self) -> None:
        """Found by seed 532358 of ``--groups``: the checker missed a writer."""
        history: list[Op] = [("tally", 0), ("batch", 0, 4, 0), ("change", 1, 0)]
        history += [("carry", 2, 0, 0), ("restart", 4), ("rewind", 4, 1)]
        history += [("twin", 0, True), ("churn", 0, 1), ("double", 10), ("tally", 0)]
        history += [("advance", 50), ("rewind", 1, 7200), ("carry", 0, 1, 0)]
        storm = Storm(SETTINGS["small limits"], seed=532358, nodes=3, k=1, keys=1)
        storm.run([*history, ("roll", 0, 2, 4000)], brief=True)
        self.assertTrue(storm.events["returned"])

    def test_a_writer_is_folded_because_of_its_twin(self) -> None:
        """Found by seed 52002346: the checker did not excuse that."""
        history: list[Op] = [("tally", 790), ("twin", 3, False), ("tally", 605)]
        history += [("k", 3, 2), ("twin", 2, False), ("advance", 1)]
        history += [("carry", 0, 1, 779), ("advance", 2500), ("carry", 3, 0, 946)]
        storm = Storm(SETTINGS["brisk and local"], seed=52002346, nodes=2, k=3, keys=1)
        self.assertEqual(storm.run(history, brief=True).events["twin"], 2)

    def test_a_node_refuses_just_before_it_is_added_again(self) -> None:
        """Found by seed 52100245: the checker never saw it as removed."""
        storm = Storm(SETTINGS["small limits"], seed=52100245, nodes=2, k=1, keys=1)
        told: list[str] = []
        storm.clients.observe = told.append
        storm.run([("banish", 0, 1), ("restart", 0), ("tally", 160)], brief=True)
        self.assertIn("was removed from the view", "".join(told))

    def test_a_delete_replaces_a_removal_that_its_node_lacks(self) -> None:
        """Found by seed 52201482: the guarantees did not say that a field returns."""
        history: list[Op] = [("tally", 948), ("tally", 993)]
        history += [("pause", 3, 1100), ("pause", 4, 1100), ("tally", 389)]

        def undoes(seed: int) -> bool:
            storm = Storm(SETTINGS["brisk and local"], seed=seed, nodes=3, k=2, keys=1)
            entries = storm.run(history, brief=True).witness.merges._entries
            return any(entry.undone for entry in entries.values())

        self.assertTrue(some_seed_shows(undoes, 10))

    def test_a_write_outlives_the_disk_of_its_node(self) -> None:
        """Found by seed 52301524: a delete was sealed without it, and was undone."""
        history: list[Op] = [("tally", 397), ("advance", 50), ("advance", 3)]
        history += [("change", 3, 813), ("banish", 4, 1), ("browse", 3, 963)]
        history += [("ambush", 1, 4, "HelloAnswer"), ("kill", 0), ("banish", 2, 2)]
        storm = Storm(SETTINGS["small limits"], seed=52301524, nodes=3, k=2, keys=2)
        try:
            storm.run(history, brief=True)
        except Violation as violation:
            # The table of mutations counts only failures.
            self.fail(violation)
        self.assertEqual(storm.events["disk lost"], 1)

    def test_a_seal_over_an_expired_value_that_others_gave_up(self) -> None:
        """Found by seed 300409: the checker did not see that it had expired."""
        history: list[Op] = [("tally", 0), ("quiet",), ("move", 3, 0)]
        history += [("throng", 0, 2, 853), ("tally", 0), ("tally", 151)]
        storm = Storm(SETTINGS["small limits"], seed=300409, nodes=4, k=1, keys=1)
        events = storm.run([*history, ("divorce", 3, 0)], brief=True).events
        self.assertTrue(events["given up"] and events["sealed"])

    def test_a_node_is_added_again_during_a_pass(self) -> None:
        """Found by seed 419272374: the pass sealed a delete that was kept for it."""
        storm = Storm(SETTINGS["ordinary"], seed=419272374, nodes=2, k=2, keys=1)
        self.assertTrue(storm.run([("banish", 0, 0), ("relic", 0, 0)]).events["sealed"])

    def test_a_slow_clock_is_added_during_a_pass(self) -> None:
        """Found by seed 510107 of ``--groups``: it sealed what that node showed."""
        history: list[Op] = [("tally", 511), ("browse", 0, 203), ("change", 1, 238)]
        history += [("stray", 1, 3, 702), ("move", 0, 0), ("slow", 0, 40)]
        history += [("throng", 1, 2, 492), ("mourn", 0, 0), ("tally", 901)]
        history += [("roll", 0, 2, 1500), ("rewind", 2, 1), ("mourn", 0, 0)]
        storm = Storm(SETTINGS["small limits"], seed=510107, nodes=3, k=2, keys=2)
        try:
            storm.run([*history, ("k", 4, 2), ("tally", 903)], brief=True)
        except Violation as violation:
            self.fail(violation)
        self.assertTrue(storm.events["sealed"])

    def test_a_process_goes_on_after_its_actor_has_retired(self) -> None:
        """Found by seed 486810012: it was folded, and its increment was ignored."""
        history: list[Op] = [("banish", 1, 0), ("banish", 0, 1), ("reset", 3, 0)]
        history += [("advance", 700), ("tally", 0), ("banish", 0, 0), ("reset", 0, 0)]
        history += [("pause", 0, 1100), ("race", 141, 0, False), ("spoil", 50)]
        storm = Storm(SETTINGS["small limits"], seed=486810012, nodes=2, k=2, keys=2)
        storm.run([*history, ("revenant", 0, 0), ("banish", 0, 1)])
        self.assertTrue(storm.events["given up"])

    def test_an_old_disk_catches_up_before_the_seal(self) -> None:
        """Found by seed 968598353: the checker did not see the copy as outdated."""
        history: list[Op] = [("tally", 886), ("tally", 393), ("pause", 0, 4000)]
        history += [("revert", 1, 0), ("twin", 0, True), ("rollback", 0)]
        storm = Storm(SETTINGS["small limits"], seed=968598353, nodes=2, k=3, keys=1)
        storm.run(history, brief=True)
        self.assertTrue(storm.witness.merges.outdated.revivable)

    def test_siblings_that_were_compacted_before_they_met(self) -> None:
        """Found by seed 446563464: the guarantees did not say that they stay."""

        def stay(seed: int) -> bool:
            storm = Storm(ORDINARY, seed=seed, nodes=2, k=2, keys=1)
            storm.run([("divorce", 0, 0), ("halve", 0), ("divorce", 0, 0)])
            siblings = storm.cluster.disks[storm.names[0]].versions("m.set")
            self.assertIsNone(visible(siblings))
            return len(siblings) == 2

        self.assertTrue(some_seed_shows(stay, 12))


class GrowthTests(MergingCase):
    """What a counter stores."""

    def size_after(self, restarts: int) -> int:
        self.restart_and_count(restarts)
        self.let_fold()
        [version] = self.node(0).replica.antichains.applied("k")
        return len(version.value or b"")

    def test_a_counter_does_not_grow_with_restarts(self) -> None:
        """It names its last eight writers; the others have one share together."""
        size = self.size_after(12)
        self.assertIn(size, range(400, 600))
        self.assertLessEqual(self.size_after(20), size)
        self.assert_everywhere("GET k", b"36")
