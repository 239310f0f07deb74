"""R34: compaction of CRDTs ends, and changes no value."""

from __future__ import annotations

from tests.resp.redis_case import RedisCase
from tests.simulation.seeds import some_seed_shows
from twisted_kvs.core.versions import visible
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.histories import ORDINARY, SETTINGS
from twisted_kvs.simulation.simulation import Simulation


class PassTests(RedisCase):
    """A pass of compaction ends, and heeds the members of the moment."""

    def test_an_empty_value_beside_a_delete_that_stays(self) -> None:
        """Found by seed 1070: it kept its past, so each pass read it for 90 days."""
        history = [
            ("change_crdts_at_all", 0),
            ("pause", 0, 40),
            ("kill", 0),
            ("change_at_removed_member", 0, 0),
        ]
        simulation = Simulation(ORDINARY, seed=1070, nodes=3, k=1, keys=1)
        self.assertEqual(simulation.run(history, brief=True).events["rested"], 1)

    def test_a_pause_during_a_pass(self) -> None:
        """Found by seed 55008541: compaction then rested for nine times as long."""
        history: list[Op] = [
            ("change_crdts_at_all", 664),
            ("pause", 0, 300),
            ("change_crdts_at_all", 0),
        ]
        history += [("pause", 0, 4000), ("advance", 2500)]
        simulation = Simulation(
            SETTINGS["brisk and local"], seed=55008541, nodes=2, k=1, keys=1
        )
        self.assertEqual(simulation.run(history, brief=True).events["rested"], 1)

    def test_a_node_is_added_again_during_a_pass(self) -> None:
        """Found by seed 419272374: the pass sealed a delete that was kept for it."""
        simulation = Simulation(
            SETTINGS["ordinary"], seed=419272374, nodes=2, k=2, keys=1
        )
        self.assertTrue(
            simulation.run(
                [("change_at_removed_member", 0, 0), ("seal_without_loser", 0, 0)]
            ).events["sealed"]
        )

    def test_a_slow_clock_is_added_during_a_pass(self) -> None:
        """Found by seed 510107 of ``--groups``: it sealed what that node showed."""
        history: list[Op] = [
            ("change_crdts_at_all", 511),
            ("list_crdts", 0, 203),
            ("change_crdt", 1, 238),
        ]
        history += [("use_any_group", 1, 3, 702), ("move", 0, 0), ("slow", 0, 40)]
        history += [
            ("write_in_one_turn", 1, 2, 492),
            ("empty_with_dead_member", 0, 0),
            ("change_crdts_at_all", 901),
        ]
        history += [
            ("split_all", 0, 2, 1500),
            ("rewind", 2, 1),
            ("empty_with_dead_member", 0, 0),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=510107, nodes=3, k=2, keys=2
        )
        simulation.run(
            [*history, ("k", 4, 2), ("change_crdts_at_all", 903)], brief=True
        )
        self.assertTrue(simulation.events["sealed"])

    def test_a_node_that_knows_only_of_its_first_removal(self) -> None:
        """Found by seed 56005093: nothing was kept for it after the second one."""
        history: list[Op] = [
            ("change_crdts_at_all", 0),
            ("restart", 4),
            ("advance", 50),
        ]
        history += [
            ("change_at_removed_member", 0, 0),
            ("restart", 0),
            ("change_at_removed_member", 0, 0),
        ]
        simulation = Simulation(SETTINGS["brisk"], seed=56005093, nodes=3, k=2, keys=1)
        self.assertTrue(simulation.run(history, brief=True).events["joins judged"])

    def test_a_write_outlives_the_disk_of_its_node(self) -> None:
        """Found by seed 52301524: a delete was sealed without it, and was undone."""
        history: list[Op] = [
            ("change_crdts_at_all", 397),
            ("advance", 50),
            ("advance", 3),
        ]
        history += [
            ("change_crdt", 3, 813),
            ("change_at_removed_member", 4, 1),
            ("list_crdts", 3, 963),
        ]
        history += [
            ("replace_at_message", 1, 4, "HelloAnswer"),
            ("kill", 0),
            ("change_at_removed_member", 2, 2),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=52301524, nodes=3, k=2, keys=2
        )
        simulation.run(history, brief=True)
        self.assertEqual(simulation.events["disk lost"], 1)


class FoldTests(RedisCase):
    """The share of a writer is folded only when it is final."""

    def test_a_removal_at_a_proxy_that_never_had_the_value(self) -> None:
        """Found by seed 55007906: it let a folded share win against a real removal."""
        history: list[Op] = [
            ("change_crdts_at_all", 0),
            ("overwrite_crdt", 1, 0),
            ("move_crdt_session", 4, 4, 0),
        ]
        history += [("list_crdts", 2, 213), ("twin", 4, False), ("list_crdts", 0, 513)]
        history += [
            ("fold_in_partition", 0, 0),
            ("partition", 5),
            ("list_crdts", 2, 893),
        ]
        simulation = Simulation(SETTINGS["brisk"], seed=55007906, nodes=3, k=2, keys=1)
        simulation.run(
            [*history, ("fold_in_partition", 2, 0), ("change_crdts_at_all", 874)],
            brief=True,
        )
        self.assertTrue(simulation.events["joins judged"])

    def test_a_process_goes_on_after_its_actor_has_retired(self) -> None:
        """Found by seed 486810012: it was folded, and its increment was ignored."""
        history: list[Op] = [
            ("change_at_removed_member", 1, 0),
            ("change_at_removed_member", 0, 1),
            ("overwrite_crdt", 3, 0),
        ]
        history += [
            ("advance", 700),
            ("change_crdts_at_all", 0),
            ("change_at_removed_member", 0, 0),
            ("overwrite_crdt", 0, 0),
        ]
        history += [
            ("pause", 0, 1100),
            ("race", 141, 0, False),
            ("corrupt_messages", 50),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=486810012, nodes=2, k=2, keys=2
        )
        simulation.run(
            [
                *history,
                ("return_deleted_write", 0, 0),
                ("change_at_removed_member", 0, 1),
            ]
        )
        self.assertTrue(simulation.events["given up"])


class RemovalTests(RedisCase):
    """What a delete or a removal takes away."""

    def test_a_pipeline_that_ends_with_a_delete(self) -> None:
        """Found by seed 41000985: the checker took it for an increment."""
        simulation = Simulation(ORDINARY, nodes=3, k=3, keys=1)
        counting = simulation.crdt_clients
        simulation.injector.partition(0b100)
        simulation.cluster.advance(10)
        # The session names an increment that the last node lacks.
        counting.ask(0, "INCRBY key power", "m.counter")
        session = counting.ask(0, "KVS.SESSION")
        assert isinstance(session, bytes)
        counting.ask(2, f"KVS.SESSION {session.decode()}")
        forms = "INCRBY key power", "DEL key"
        counting._send(2, [counting._fill(form, "m.counter") for form in forms])
        counting.finish()
        writes = simulation.run([], brief=True).oracle.by_key["m.counter"]
        [(_, tombstone)] = simulation.monitor.merges.executions[
            "INCRBY", "m.counter", "2"
        ]
        self.assertIn(tombstone, writes)
        self.assertTrue(tombstone.value is None and tombstone.expires)

    def test_one_of_two_copies_of_an_increment_is_refused(self) -> None:
        """Found by seed 52001881: the guarantees did not name this case."""

        def counts_twice(seed: int) -> bool:
            simulation = Simulation(
                SETTINGS["brisk and local"], seed=seed, nodes=3, k=2, keys=1
            )
            simulation.step(("duplicate", 100))
            simulation.step(("corrupt_messages", 30))
            for _ in range(4):
                simulation.crdt_clients.ask(2, "HINCRBY key y power", "m.hash")
            made = simulation.run([], brief=True).monitor.merges.executions
            return any(len(made[words]) == 2 for words in made if words[0] == "HINCRBY")

        self.assertTrue(some_seed_shows(counts_twice, 30))

    def test_a_delete_replaces_a_removal_that_its_node_lacks(self) -> None:
        """Found by seed 52201482: the guarantees did not say that a field returns."""
        history: list[Op] = [("change_crdts_at_all", 948), ("change_crdts_at_all", 993)]
        history += [
            ("pause", 3, 4000),
            ("pause", 4, 4000),
            ("change_crdts_at_all", 389),
        ]

        def undoes(seed: int) -> bool:
            simulation = Simulation(
                SETTINGS["brisk and local"], seed=seed, nodes=3, k=2, keys=1
            )
            entries = simulation.run(history, brief=True).monitor.merges._entries
            return any(entry.undone for entry in entries.values())

        self.assertTrue(some_seed_shows(undoes, 10))

    def test_siblings_that_were_compacted_before_they_met(self) -> None:
        """Found by seed 446563464: the guarantees did not say that they stay."""

        def stay(seed: int) -> bool:
            simulation = Simulation(ORDINARY, seed=seed, nodes=2, k=2, keys=1)
            simulation.run(
                [
                    ("give_up_on_both_sides", 0, 0),
                    ("empty_from_both_sides", 0),
                    ("give_up_on_both_sides", 0, 0),
                ]
            )
            siblings = simulation.cluster.disks[simulation.names[0]].versions("m.set")
            self.assertIsNone(visible(siblings))
            return len(siblings) == 2

        self.assertTrue(some_seed_shows(stay, 12))
