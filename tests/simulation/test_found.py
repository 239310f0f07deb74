"""Short histories with which drawn ones have shown a fault; all checkers now pass."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cluster.members import Members
from twisted_kvs.core.causality import Name
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.group_histories import draw_groups
from twisted_kvs.simulation.histories import Plan, draw, draw_merging, run


class FoundTests(SynchronousTestCase):
    """Each history keeps the seed and the cluster with which it was found."""

    def assert_passes(self, history: str, **plan: Any) -> None:
        """Run operations such as ``"slow 0 900; kill 0"``; a checker may raise."""
        operations = tuple(
            tuple(word if word.isidentifier() else int(word) for word in step.split())
            for step in history.split(";")
        )
        plan = {"keys": 1, "settings": "ordinary", "older": False, "faults": (), **plan}
        simulation = run(Plan(history=operations, **plan))
        self.assertGreaterEqual(simulation.operations, len(operations))

    def test_payload_with_a_forgotten_generation(self) -> None:
        """The primary takes a forwarded payload whose marker no node knows (R20)."""
        history = (
            "lose_only_copy 0 0 1; concurrent_requests 0 0 0; publish 0; wipe 0; "
            "replace 1"
        )
        self.assert_passes(history, seed=2000304, nodes=2, k=3, settings="spread")

    def test_removal_before_it_is_durable(self) -> None:
        """Compaction waits for a removed node's write that waits for the disk (R12)."""
        self.assert_passes(
            "slow 0 900; change_crdts_at_all 0; view 0 0; change_crdts_at_all 0",
            seed=1000547,
            nodes=2,
            k=2,
            settings="brisk and local",
            brief=True,
        )

    def test_restart_after_a_move(self) -> None:
        """A new replica that restarts still waits for the former one (R16)."""
        history = (
            "rotate 0 0 3; isolate_proxies 0; rotate 2 0 1; partition 8; split_one 0 2"
        )
        self.assert_passes(history, seed=1000534, nodes=4, k=1)

    def test_writes_of_a_node_that_was_never_added(self) -> None:
        """A replica need not catch up with a store of its own (R15)."""
        history = "kill 0; add_new_node 0; kill 0; move_crdt_session 2 0 0"
        self.assert_passes(history, seed=2000691, nodes=2, k=1, brief=True)

    def test_old_disk_after_a_move(self) -> None:
        """A starting replica does not catch up with one that was just demoted (R15)."""
        history = "use_any_group 1 0 497; rotate 4 0 3; rollback 0; "
        history += "write_in_one_turn 0 1 0; reorder 10; change_crdts_at_all 0"
        self.assert_passes(history, seed=3100222, nodes=3, k=2)

    def test_restart_in_a_partition(self) -> None:
        """A replica that has only restarted does not wait for one that is cut off."""
        self.assert_passes(
            "k 0 1; restart_in_partition 4 0", seed=3100392, nodes=3, k=2
        )

    def test_write_on_the_disk_of_a_dead_twin(self) -> None:
        """Compaction cannot wait for a node while another process has its name."""
        history = "twin 0 0; duplicate 10; race_compare_and_set 0 0; kill 0; "
        history += "return_after_compaction 4 0"
        self.assert_passes(history, seed=3100084, nodes=3, k=3)

    def test_stop_while_a_request_times_out(self) -> None:
        """A node whose last request ends in the tick of its timer stops cleanly."""
        history = "change_crdts_at_all 0; cut_one_way 4 1; pause 0 4000; "
        history += "move_crdt_session 0 4 172; stop 1 1"
        self.assert_passes(history, seed=3100306, nodes=3, k=3, older=True, brief=True)

    def test_many_silent_tries(self) -> None:
        """All tries of an increment together end within the promised 12 s."""
        history = "change_crdts_at_all 0; list_crdts 0 796; reorder 50; "
        history += "readd_on_both_sides 4 0; move_crdt_session 4 1 0; lose 20; "
        history += "list_crdts 3 607; fill 0; change_crdts_at_all 0"
        self.assert_passes(history, seed=2000127, nodes=3, k=2, brief=True)

    def test_watch_after_a_lost_write(self) -> None:
        """A DEL that may have to remove a lost write counts as a change for WATCH."""
        history = "script 360 0; update 0; reinstall 4; rollback 0; put 0 0 0; "
        history += "suspend_faults; race 141 0 0"
        self.assert_passes(history, seed=3200084, nodes=5, k=1)

    def test_increment_over_a_one_way_link(self) -> None:
        """An increment is not sent to a replica whose answers do not arrive."""
        self.assert_passes(
            "cut_one_way 0 0; list_crdts 4 158; change_crdts_at_all 0; advance 700; "
            "change_crdts_at_all 0",
            seed=3100561,
            nodes=3,
            k=1,
            brief=True,
        )

    def test_page_while_pushes_cross(self) -> None:
        """A page of keys waits for a write that one of its keys comes after (R24)."""
        self.assert_passes(
            "restart 2; seal_without_loser 0 0; read_own_write 0 0 2; "
            "return_after_compaction 2 2; change_in_old_backup 2 1; read_own_write 0 "
            "1 0; overwrite_crdt 0 0; overwrite_crdt 0 0; rollback 3; race 188 0 1; "
            "list 0 0 0; change_crdts_at_all 761; overwrite_crdt 0 0; "
            "seal_without_loser 3 4; change_crdts_at_all 77; compare_and_set 1 0 0; "
            "advance 200",
            seed=3200472,
            nodes=4,
            k=3,
            keys=3,
            settings="local",
        )

    def test_write_that_waits_for_the_data_in_vain(self) -> None:
        """A write that may have run gets UNKNOWN when its wait for a replica ends."""
        self.assert_passes(
            "k 0 1; downgrade 0; fill 0; lose 5; race_compare_and_set 0 0; race 0 0 0",
            seed=3200552,
            nodes=4,
            k=2,
        )

    def test_renewal_beside_its_value(self) -> None:
        """A counter keeps the TTL of a renewal that is concurrent with its value."""
        self.assert_passes(
            "change_crdts_at_all 0; wipe 0; change_crdts_at_all 734; "
            "change_crdts_at_all 576; delete_and_compact 0 0; move_crdt_session 1 0 0",
            seed=4100234,
            nodes=4,
            k=1,
            keys=2,
            brief=True,
        )

    def test_hello_from_before_a_rollback(self) -> None:
        """A node does not catch up by a message that is older than its start (R15)."""
        self.assert_passes(
            "change_crdts_at_all 0; overwrite_crdt 0 0; delay 150; update 1; "
            "list_crdts 1 846; move_crdt_session 3 0 0; list_crdts 4 903; "
            "move_crdt_session 0 0 0; busy 6 200 166; rollback 3; rollback 0",
            seed=5200587,
            nodes=2,
            k=2,
            older=True,
            brief=True,
        )

    def test_k_is_raised_in_a_partition(self) -> None:
        """New replicas without data do not take each other for caught up (R15)."""
        self.assert_passes(
            "write_in_one_turn 0 0 799; k 2 3; readd_on_both_sides 0 0",
            seed=7200154,
            nodes=3,
            k=1,
        )

    def test_removed_node_that_is_added_again(self) -> None:
        """No replica catches up with a node that served before its removal (R15)."""
        history = (
            "pause 4 300; script 501 0; twin 0 1; put 0 0 0; view 3 4; stop 3 0; "
            "concurrent_requests 1 2 2; compare_and_set 0 4 1; restart_primary 650 1; "
            "compare_and_set 1 2 2; join 2 0"
        )
        self.assert_passes(
            history, seed=8003281, nodes=4, k=3, keys=3, settings="small limits"
        )

    def test_k_is_raised_at_a_former_stand_in(self) -> None:
        """A node that once stood in for a replica still waits for it (R15)."""
        history = (
            "twin 3 0; restart_in_partition 3 2; restart_at_message 4 4 NextPart; "
            "restart 1; get_with_max_staleness 2 3 2; put 0 1 1; "
            "get_with_max_staleness 0 2 0; fold_in_partition 1 1; pause 1 40; advance "
            "50; return_after_compaction 2 2; change_crdt 2 454; heal; "
            "suspend_faults; race 439 1 1; race_compare_and_set 1 1; slow 2 900; "
            "advance 700; batch 2 0 1; partition 30; advance 200; skew 4 1; "
            "concurrent_requests 0 2 1; publish 893; stop_twin 1; kill 0; "
            "get_with_max_staleness 2 3 2; k 4 3; put 1 4 1"
        )
        self.assert_passes(history, seed=8003313, nodes=3, k=1, settings="local")

    def test_removed_primary_that_is_added_again(self) -> None:
        """A removed primary does not say that it serves (R15)."""
        history = (
            "delete_and_compact 1 2; change_crdts_at_all 778; move_primary 1 618; "
            "remove_primary 4 318; delete 1 4 0; move_crdt_session 3 2 907; kill 1; "
            "write_at_same_time 2 3 2; race 825 0 1; script 116 0; "
            "get_with_max_staleness 1 4 0; import_siblings 1 3 0; forget 0; batch 1 2 "
            "0; busy 30 100 551; overwrite_crdt 2 1; put_with_ttl 2 1 1 1; renew 2; "
            "remove_primary 3 703; get 0 2 1; stop 1 1; change_crdt 0 492; delete 2 0 "
            "2; list 2 2 1; overwrite_crdt 2 0; write_at_same_time 0 0 1"
        )
        self.assert_passes(history, seed=8002409, nodes=3, k=3, settings="small limits")

    def test_request_that_is_passed_on_to_a_silent_primary(self) -> None:
        """The timeouts of two nodes on the way of a request do not add up (R30)."""
        history = (
            "race_compare_and_set 2 0; backup 0; reorder 50; advance 700; rollback 0; "
            "reconnect_and_read 2 0; pause 0 300; advance 200; lose 20; "
            "cut_one_way 2 4; script 696 0"
        )
        self.assert_passes(
            history, seed=612700128, nodes=5, k=3, settings="small limits"
        )

    def test_write_that_only_nodes_with_twins_have(self) -> None:
        """Compaction cannot wait for a write if empty twins report for its nodes."""
        history = "put 0 0 0; advance 200; twin 0 0; twin 1 0; put 1 0 0; put 2 1 0"
        self.assert_passes(
            history + "; advance 700", seed=6, nodes=2, k=2, settings="small limits"
        )

    def test_own_write_at_a_removed_primary(self) -> None:
        """A client reads its own write that only a removed node has yet (R14)."""
        history = (
            "publish 392; overwrite_crdt 3 2; duplicate 50; advance 50; lose 20; "
            "view 2 3; renew_deleted_value 3 1; rewind 1 7200; pause 1 300; "
            "rollback 4; twin 2 0; change_on_both_sides 2 968; remove_each_other 3 3; "
            "partition 24; backup 4; remove_primary 1 482"
        )
        self.assert_passes(
            history, seed=712000823, nodes=4, k=3, settings="small limits", brief=True
        )

    def test_renewal_at_an_old_disk(self) -> None:
        """A stale node is excused for renewing a value whose delete it lost (R31)."""
        history = "put 0 0 0; advance 700; backup 0; delete 0 0 0; advance 12000; "
        history += "partition 1; restore 0; advance 4000; renew 0"
        self.assert_passes(history, seed=0, nodes=2, k=2, brief=True)

    def test_renewal_beside_a_sibling_from_the_future(self) -> None:
        """A CRDT may be gone if its new TTL is over by the clock of another node."""
        run(draw_merging(719100079, tuple(FAULTS)))

    def test_restart_long_after_the_only_copy_was_lost(self) -> None:
        """No replica must catch up with writes whose only disk is gone (R15)."""
        run(draw(719000131, tuple(FAULTS)))

    def test_restart_after_the_only_copy_was_a_twins(self) -> None:
        """No replica must catch up with writes that a stopped twin took away (R15)."""
        run(draw(901000000, tuple(FAULTS)))

    def test_old_disk_beside_a_node_that_is_no_member(self) -> None:
        """A replica need not catch up with a node that was never added (R15)."""
        run(draw(807003623, tuple(FAULTS)))

    def test_removal_undone_by_a_full_disk(self) -> None:
        """A read may wait at a replica that lacks writes after its removal (R15)."""
        plan = draw(904003581, tuple(FAULTS))
        run(replace(plan, history=plan.history[:17], faults=(), brief=True))

    def test_command_is_forwarded_late(self) -> None:
        """A SET keeps its second although two primaries wait for missing writes."""
        run(draw(904005420, tuple(FAULTS)))

    def test_successor_of_a_partitioned_replica(self) -> None:
        """A new replica needs no write that one of the old replicas lacked (R15)."""
        plan = draw(904007158, tuple(FAULTS))
        run(replace(plan, history=plan.history[:11], faults=(), brief=True))

    def test_removal_is_confirmed_before_the_last_writes_arrive(self) -> None:
        """Deleted increments do not return with a removed node's late change (R34)."""
        plan = draw(803000122, tuple(FAULTS))
        run(replace(plan, history=plan.history[:16], faults=(), brief=True))

    def test_forwarded_write_at_a_stopped_node(self) -> None:
        """A write that outlasts the stop of its replica logs no internal error."""
        run(draw_groups(805001297, tuple(FAULTS), merging=False))

    def test_demotion_undone_by_a_full_disk(self) -> None:
        """No replica catches up with a node that has just been a proxy (R15)."""
        run(draw_merging(904013635, tuple(FAULTS)))

    def test_overtaken_hello(self) -> None:
        """An old ``Hello`` does not end the catch-up of a restarted replica (R15)."""
        run(draw_merging(904010986, tuple(FAULTS)))

    def test_restart_while_a_stand_in_is_the_primary(self) -> None:
        """A restarted node finds a primary that stands in for a dead replica (R23)."""
        run(draw(904012131, tuple(FAULTS)))

    def test_return_after_an_unnoticed_removal(self) -> None:
        """A node that has missed its removal catches up before it renews (R15)."""
        run(draw(912000399, tuple(FAULTS)))

    def test_abandoned_deltas_of_one_peer(self) -> None:
        """Deltas that one peer has given up keep no other from pulling (R7)."""
        run(draw(912001465, tuple(FAULTS)))

    def test_pipeline_waits_for_a_catch_up(self) -> None:
        """The wait for a reply is judged by the faults during that wait."""
        run(draw(910001570, tuple(FAULTS)))

    def test_removed_node_starts_as_a_store_of_its_own(self) -> None:
        """Compaction does not wait for a removed node that was wiped and runs alone."""
        run(draw(967100337, tuple(FAULTS)))

    def test_copies_of_lost_writes_are_given_up(self) -> None:
        """A disk does not have a write if it has given up the write's copy (R28)."""
        # Only two unnoticed processes under one name give up each other's copies.
        self.patch(Members, "doubled", lambda _: ())
        run(draw(317147277, tuple(FAULTS)))

    def test_http_retry_meets_slow_scripts(self) -> None:
        """A busy node may answer an HTTP request with 503."""
        run(draw_groups(931005639, tuple(FAULTS), merging=False))

    def test_renewals_that_cancel_out(self) -> None:
        """They keep the timestamp of a value that is a millisecond old (R31)."""
        run(draw(337083927, tuple(FAULTS)))

    def test_damage_between_replicas_that_rarely_meet(self) -> None:
        """Two replicas among six members notice damage once they agree (R17)."""
        simulation = run(draw(658630110, tuple(FAULTS)))
        self.assertEqual(simulation.events["disk damaged"], 1)

    def test_removed_node_forgets_its_removal(self) -> None:
        """Compaction waits for a removed node even if that has confirmed it (R12)."""
        history = "remove_and_move 1 1; change_in_old_backup 0 0; list_crdts 1 943"
        self.assert_passes(history, seed=326938078, nodes=2, k=3, brief=True)

    def test_write_at_a_twin_and_at_a_removed_node(self) -> None:
        """A node that was removed long ago reports no write that a twin lacks."""
        # In this history the twin hears of the removal too late to compact in time.
        leaving = Members.leaving

        def unaware(members: Members, at: float | None = None) -> list[Name]:
            return [n for n in leaving(members, at) if n in members.unaware()]

        self.patch(Members, "leaving", unaware)
        run(draw(658630359, tuple(FAULTS)))

    def test_late_refusal_between_two_silent_primaries(self) -> None:
        """A Redis command gets its reply within 12 s while no node is busy (R30)."""
        run(draw(620865345, tuple(FAULTS)))

    def test_stop_with_a_full_disk(self) -> None:
        """A primary whose last commit fails still hands over before it stops (R38)."""
        run(draw(620865632, tuple(FAULTS)))

    def test_old_disk_with_a_removal(self) -> None:
        """Compaction waits for the removed node until 30 s after the start (R12)."""
        run(draw(504644754, tuple(FAULTS)))

    def test_forward_to_a_twin_that_lacks_a_generation(self) -> None:
        """A write is marked stale if a marker of its proxy is unknown (R20)."""
        run(draw(504645455, tuple(FAULTS)))
