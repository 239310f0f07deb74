"""R34: compaction of CRDTs ends, and changes no value."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.outlines import no_load
from tests.support.protocol.merging_case import MergingCase
from tests.support.protocol.written import LOCAL, play
from tests.support.simulation.seeds import some_seed_shows
from twisted_kvs.core.causality import join
from twisted_kvs.core.gc.compaction import forget_stable
from twisted_kvs.core.versions import visible


class DocumentedOutcomeTests(SynchronousTestCase):
    """Rare outcomes that the guarantees name do occur, and the checkers accept them."""

    def test_a_pipeline_that_ends_with_a_delete(self) -> None:
        """The checkers do not take the pipeline's tombstone for an increment."""
        simulation = play(
            "partition members=n2; advance milliseconds=10000", nodes=3, k=3, keys=1
        )
        counting = simulation.crdt_clients
        # The session names an increment that the last node lacks.
        counting.ask(0, "INCRBY key power", "m.counter")
        session = counting.ask(0, "KVS.SESSION")
        assert isinstance(session, bytes)
        counting.ask(2, f"KVS.SESSION {session.decode()}")
        forms = "INCRBY key power", "DEL key"
        counting._send(2, [counting._fill(form, "m.counter") for form in forms])
        counting.finish()
        writes = simulation.run([], brief=True).oracle.by_key["m.counter"]
        [(_, tombstone)] = simulation.monitor.crdts.executions[
            "INCRBY", "m.counter", "2"
        ]
        self.assertIn(tombstone, writes)
        self.assertTrue(tombstone.value is None and tombstone.expires)

    def test_one_of_two_copies_of_an_increment_is_refused(self) -> None:
        """The increment may then count twice."""

        def counts_twice(seed: int) -> bool:
            history = "duplicate percent=100; corrupt_messages percent=30"
            simulation = play(history, settings=LOCAL, seed=seed, nodes=3, k=2, keys=1)
            for _ in range(4):
                simulation.crdt_clients.ask(2, "HINCRBY key y power", "m.hash")
            made = simulation.run([], brief=True).monitor.crdts.executions
            return any(len(made[words]) == 2 for words in made if words[0] == "HINCRBY")

        self.assertTrue(some_seed_shows(counts_twice, 30))

    def test_a_delete_replaces_a_removal_that_its_node_lacks(self) -> None:
        """The removed field may then return."""
        history = (
            "change_crdts_at_all draw=948; change_crdts_at_all draw=993; "
            "pause node=n3 milliseconds=4000; pause node=n4 milliseconds=4000; "
            "change_crdts_at_all draw=389"
        )

        def undoes(seed: int) -> bool:
            simulation = play(history, settings=LOCAL, seed=seed, nodes=3, k=2, keys=1)
            models = simulation.run([], brief=True).monitor.crdts._models
            return any(model.undone for model in models.values())

        self.assertTrue(some_seed_shows(undoes, 10))

    def test_siblings_that_were_compacted_before_they_met(self) -> None:
        """They stay on disk, and show no value."""
        history = (
            "give_up_on_both_sides alone=n0; empty_from_both_sides node=n0; "
            "give_up_on_both_sides alone=n0"
        )

        def stay(seed: int) -> bool:
            simulation = play(history, seed=seed, nodes=2, k=2, keys=1).run([])
            siblings = simulation.cluster.disks[simulation.names[0]].stored("m.set")
            self.assertIsNone(visible(siblings))
            return len(siblings) == 2

        self.assertTrue(some_seed_shows(stay, 12))


class PassTests(MergingCase):
    """Passes of compaction neither repeat their work nor rest for long."""

    def test_an_empty_value_beside_a_tombstone(self) -> None:
        """
        The empty value loses its past.  Otherwise each pass would read it while the
        tombstone stays.
        """
        self.cut_off()
        for command in "SET k v", "DEL k":
            self.ask(0, command)
        for command in "SADD k a", "SREM k a":
            self.ask(2, command)
        [tombstone], [empty] = (
            self.cluster.disks[self.names[at]].stored("k") for at in (0, 2)
        )
        self.assertTrue(empty.past and empty.value and tombstone.value is None)
        stable = join(tombstone.upto, empty.upto)
        left, _ = forget_stable((tombstone, empty), stable, no_load)
        self.assertEqual([version.past for version in left], [{}, {}])

    def test_a_pause_during_a_pass(self) -> None:
        """
        A suspension does not count for the duration of a pass, which sets the wait
        before the next one.
        """
        self.setUp(compact_versions=1, compact_pause_s=0.01)
        self.ask(0, "MSET a v b v c v")
        self.ask(0, "DEL a b c")
        passes = self.node(0).replication.compactor._passes
        self.assertTrue(self.cluster.advance(9, until=lambda: passes.examined > 0))
        done = passes.last_goal
        self.injector.pause(0, 2000)
        self.assertTrue(self.cluster.advance(3, until=lambda: passes.last_goal != done))
        self.assertLess(passes.took_s, 1)
