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

    def test_a_slow_clock_meets_the_horizon_of_a_copy(self) -> None:
        """Found by seed 532358 of ``--groups``: the checker missed a writer."""
        history: list[Op] = [
            ("change_crdts_at_all", 0),
            ("batch", 0, 4, 0),
            ("change_crdt", 1, 0),
        ]
        history += [("move_crdt_session", 2, 0, 0), ("restart", 4), ("rewind", 4, 1)]
        history += [
            ("twin", 0, True),
            ("restart_and_count", 0, 1),
            ("duplicate", 10),
            ("change_crdts_at_all", 0),
        ]
        history += [
            ("advance", 50),
            ("rewind", 1, 7200),
            ("move_crdt_session", 0, 1, 0),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=532358, nodes=3, k=1, keys=1
        )
        simulation.run([*history, ("split_all", 0, 2, 4000)], brief=True)
        self.assertTrue(simulation.events["returned"])

    def test_a_writer_is_folded_because_of_its_twin(self) -> None:
        """Found by seed 52002346: the checker did not excuse that."""
        history: list[Op] = [
            ("change_crdts_at_all", 790),
            ("twin", 3, False),
            ("change_crdts_at_all", 605),
        ]
        history += [("k", 3, 2), ("twin", 2, False), ("advance", 1)]
        history += [
            ("move_crdt_session", 0, 1, 779),
            ("advance", 2500),
            ("move_crdt_session", 3, 0, 946),
        ]
        simulation = Simulation(
            SETTINGS["brisk and local"], seed=52002346, nodes=2, k=3, keys=1
        )
        self.assertEqual(simulation.run(history, brief=True).events["twin"], 2)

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

    def test_a_value_that_arrives_before_the_removal_before_it(self) -> None:
        """Found by seed 100224: the checker missed what that removal had taken away."""
        history: list[Op] = [
            ("change_in_old_backup", 0, 0),
            ("restart", 1),
            ("wipe", 0),
        ]
        history += [
            ("advance", 1),
            ("delay", 150),
            ("change_crdts_at_all", 0),
            ("rollback", 0),
        ]
        simulation = Simulation(
            SETTINGS["brisk and local"], seed=100224, nodes=2, k=2, keys=1
        )
        events = simulation.run([*history, ("advance", 1)], brief=True).events
        self.assertEqual(events["restored"], 2)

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

    def test_a_pipeline_that_finds_nothing_after_its_delete(self) -> None:
        """Found by seed 41004841: the same, with a ZREM at the end."""
        simulation = Simulation(ORDINARY, seed=41004841, nodes=2, k=1, keys=2)
        simulation.run(
            [("change_crdts_at_all", 0), ("cut_one_way", 1, 0), ("list_crdts", 3, 695)],
            brief=True,
        )
        writes = simulation.oracle.by_key["m.zset"]
        self.assertTrue(any(one.value is None and one.expires for one in writes))

    def test_an_increment_of_a_plain_value_that_was_deleted(self) -> None:
        """Found by seed 41002790: the guarantees did not name this exception."""
        history: list[Op] = [
            ("update", 0),
            ("overwrite_crdt", 0, 0),
            ("change_at_removed_member", 0, 0),
        ]
        simulation = Simulation(
            ORDINARY, seed=41002790, nodes=2, k=2, keys=1, older=True
        )
        simulation.run(
            [*history, ("empty_with_dead_member", 0, 0), ("change_crdts_at_all", 0)],
            brief=True,
        )
        self.assertEqual(simulation.events["increment acknowledged"], 4)

    def test_a_seal_over_a_sibling_that_has_expired(self) -> None:
        """Found by seed 52000043: the checker wanted to see its member."""
        history: list[Op] = [
            ("isolate", 4),
            ("change_crdts_at_all", 688),
            ("change_crdts_at_all", 920),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=52000043, nodes=3, k=1, keys=2
        )
        simulation.run(
            [*history, ("restart_and_count", 0, 1), ("change_crdts_at_all", 876)],
            brief=True,
        )
        self.assertGreater(simulation.events["sealed"], 0)

    def test_a_seal_over_an_expired_value_that_others_gave_up(self) -> None:
        """Found by seed 300409: the checker did not see that it had expired."""
        history: list[Op] = [("change_crdts_at_all", 0), ("end_noise",), ("move", 3, 0)]
        history += [
            ("write_in_one_turn", 0, 2, 853),
            ("change_crdts_at_all", 0),
            ("change_crdts_at_all", 151),
        ]
        simulation = Simulation(
            SETTINGS["small limits"], seed=300409, nodes=4, k=1, keys=1
        )
        events = simulation.run(
            [*history, ("give_up_on_both_sides", 3, 0)], brief=True
        ).events
        self.assertTrue(events["given up"] and events["sealed"])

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

    def test_a_renewal_in_a_process_that_was_killed(self) -> None:
        """Found by seed 401763 of ``--groups``: the checker took it for a write."""
        history: list[Op] = [
            ("advance", 5000),
            ("write_in_one_turn", 0, 0, 591),
            ("view", 0, 0),
        ]
        history += [
            ("slow", 0, 40),
            ("move", 0, 0),
            ("move_crdt_session", 0, 1, 140),
            ("lose", 5),
        ]
        history += [
            ("move_crdt_session", 0, 2, 0),
            ("split_all", 0, 2, 60),
            ("renew", 0),
        ]
        simulation = Simulation(ORDINARY, seed=401763, nodes=4, k=3, keys=2)
        self.assertEqual(simulation.run(history).events["split"], 4)

    def test_a_removal_is_sealed_while_a_twin_gives_it_up(self) -> None:
        """Found by seed 55000134: the checker wanted to see the removed member."""
        history: list[Op] = [
            ("change_crdts_at_all", 317),
            ("delay", 20),
            ("twin", 0, True),
        ]
        simulation = Simulation(SETTINGS["brisk"], seed=55000134, nodes=3, k=1, keys=2)
        events = simulation.run(
            [*history, ("change_crdts_at_all", 328), ("restart_and_count", 0, 1)],
            brief=True,
        ).events
        self.assertTrue(events["given up"] and events["sealed"])

    def test_a_plain_delete_meets_a_counter_that_returns(self) -> None:
        """Found by seed 55000977: the checker wanted its older plain value."""
        history: list[Op] = [
            ("change_crdts_at_all", 76),
            ("overwrite_crdt", 0, 0),
            ("change_at_removed_member", 0, 0),
        ]
        simulation = Simulation(ORDINARY, seed=55000977, nodes=2, k=1, keys=1)
        self.assertTrue(simulation.run(history, brief=True).events["returned"])

    def test_a_removed_node_has_the_sibling_that_expires(self) -> None:
        """Found by seed 56005663: the checker looked only at what that node lacked."""
        history: list[Op] = [
            ("change_crdts_at_all", 0),
            ("cut_one_way", 1, 0),
            ("rollback", 0),
        ]
        simulation = Simulation(ORDINARY, seed=56005663, nodes=4, k=3, keys=1)
        simulation.run(
            [
                *history,
                ("change_crdts_at_all", 135),
                ("change_at_removed_member", 0, 0),
            ],
            brief=True,
        )
        self.assertTrue(simulation.events["sealed"])

    def test_a_node_refuses_just_before_it_is_added_again(self) -> None:
        """Found by seed 52100245: the checker never saw it as removed."""
        simulation = Simulation(
            SETTINGS["small limits"], seed=52100245, nodes=2, k=1, keys=1
        )
        told: list[str] = []
        simulation.clients.observe = told.append
        simulation.run(
            [
                ("change_at_removed_member", 0, 1),
                ("restart", 0),
                ("change_crdts_at_all", 160),
            ],
            brief=True,
        )
        self.assertIn("was removed from the view", "".join(told))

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

    def test_an_old_disk_catches_up_before_the_seal(self) -> None:
        """Found by seed 968598353: the checker did not see the copy as outdated."""
        history: list[Op] = [
            ("change_crdts_at_all", 886),
            ("change_crdts_at_all", 393),
            ("pause", 0, 4000),
        ]
        history += [("change_in_old_backup", 1, 0), ("twin", 0, True), ("rollback", 0)]
        simulation = Simulation(
            SETTINGS["small limits"], seed=968598353, nodes=2, k=3, keys=1
        )
        simulation.run(history, brief=True)
        self.assertTrue(simulation.monitor.merges.outdated.revivable)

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
