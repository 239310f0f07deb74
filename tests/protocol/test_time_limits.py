"""R30, R40: every request gets its answer in the promised time."""

from __future__ import annotations

from tests.protocol.history_case import LOCAL, HistoryCase, SitesCase
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.histories import draw, run
from twisted_kvs.simulation.runner import Order
from twisted_kvs.simulation.world.sites import Sites


class ReplyTimeTests(HistoryCase):
    """The waits on the way of a request do not add up (R30)."""

    def test_many_silent_tries(self) -> None:
        """All tries of an increment together end within the promised 12 s."""
        history = "change_crdts_at_all 0; list_crdts 0 796; reorder 50; "
        history += "readd_on_both_sides 4 0; move_crdt_session 4 1 0; lose 20; "
        history += "list_crdts 3 607; fill 0; change_crdts_at_all 0"
        self.assert_passes(history, seed=2000127, nodes=3, k=2, brief=True)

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

    def test_command_is_forwarded_late(self) -> None:
        """A SET keeps its second although two primaries wait for missing writes."""
        run(draw(904005420, tuple(FAULTS)))

    def test_late_refusal_between_two_silent_primaries(self) -> None:
        """A Redis command gets its reply within 12 s while no node is busy (R30)."""
        run(draw(620865345, tuple(FAULTS)))


class RoundTripTests(SitesCase):
    """Time limits follow the round trip (R40)."""

    def test_a_far_primary_that_keeps_refusing(self) -> None:
        """A plain write stops waiting early enough to run elsewhere in time."""
        run(Order(seed=0, runs=1, sites=True).plan(718300032))

    def test_far_condition_that_fails(self) -> None:
        """A far client that has just written gets 412 in time, and not 504."""
        history = (
            "put 0 1 0; advance 10; put 0 1 0; advance 10; get 0 1 0; put 1 0 0; "
            "compare_and_set 0 1 0"
        )
        self.assert_passes(history, Sites("ab", 300), k=2)

    def test_round_trips_are_known_soon(self) -> None:
        """Seconds after its start, a far proxy sends no write a second time."""
        sites = Sites("aaabb", 300, named=False)
        self.assert_passes("reconnect_and_read 2 0", sites, k=1, settings=LOCAL)

    def test_load_is_no_distance(self) -> None:
        """Writes still wait for a replica that slow scripts have kept busy for long."""
        run(Order(seed=0, runs=1).plan(921000151))

    def test_second_try_at_a_distant_primary(self) -> None:
        """A read gets no try whose silence would outlast its time limit (R40)."""
        run(Order(seed=0, runs=1, sites=True).plan(620865502))
