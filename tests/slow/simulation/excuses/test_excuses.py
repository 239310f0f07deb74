"""The checkers excuse what the guarantees excuse, and notice a fault beside it."""

from __future__ import annotations

from msgspec.structs import replace

from tests.support.protocol.written import play
from tests.support.simulation.cluster_case import ClusterCase
from tests.support.simulation.excuses.excuse_case import ExcuseCase
from twisted_kvs.cluster.members import Members
from twisted_kvs.core.crdt import join
from twisted_kvs.core.gc import compaction
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.own_standing import OwnStanding
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.write.deletes import Deletes
from twisted_kvs.runtime.environment import Moment, Runtime
from twisted_kvs.simulation.checks.crdts import COUNTER, HASH
from twisted_kvs.simulation.checks.stability import StabilityChecks
from twisted_kvs.simulation.excuses.events import Cause
from twisted_kvs.simulation.model.crdt_spec import WRITTEN
from twisted_kvs.storage.sqlite.store import SqliteStorage


class WrongAnswerTests(ExcuseCase):
    """The value of a key decides what deletes, conditions and seals may do."""

    def setUp(self) -> None:
        """Give the first key a value."""
        self.clients = self.start(3).clients
        self.clients.put(0, 0, 0)
        self.cluster.advance(1)

    def test_a_delete_must_find_its_value(self) -> None:
        """
        The checker reports a delete that finds nothing although the node has a value.
        """
        self.patch(Deletes, "is_blind", lambda *_: False)  # It writes no tombstone.
        self.patch(Replica, "has_value", lambda *_: False)
        with self.caught("sessions", "a delete has found nothing"):
            self.clients.delete(0, 0, 0)

    def test_a_condition_must_hold(self) -> None:
        """
        The checker reports a write that expects no value and wins over an existing one.
        """
        self.patch(Replica, "etag", lambda *_, **__: "")
        with self.caught("conditions", "expected ()"):
            self.clients.compare_and_set(1, 0, 0)

    def test_a_seal_must_hide_no_value(self) -> None:
        """The checker reports a compaction that seals every key."""
        # Compaction does not visit a key whose past it forgets by range (R11).
        self.patch(SqliteStorage, "pasts", lambda *_, **__: None)
        self.patch(compaction, "awaits_seal", lambda siblings, *_, **__: bool(siblings))
        with self.caught("stability", "k0"):
            self.clients.put(0, 0, 0)


class ListedCounterTests(ExcuseCase):
    """A session covers the CRDTs in a list."""

    def setUp(self) -> None:
        """Let a client see an increment that the last replica lacks."""
        self.clients = self.start(3).clients

    def count_and_list(self) -> None:
        self.simulation.injector.partition(0b100)
        self.simulation.crdt_clients.ask(0, "INCRBY key power", COUNTER)
        for node in (0, 2):
            self.clients.list(0, node, 0)
            self.cluster.advance(1)

    def test_a_stale_list_is_excused(self) -> None:
        """The last replica flags its answer."""
        self.count_and_list()
        self.assertEqual(self.simulation.events["read stale"], 1)

    def test_a_counter_must_not_vanish(self) -> None:
        """
        The checker reports a replica that silently lacks the client's only increment.
        """
        self.patch(Replica, "lacks", lambda *_: False)
        with self.caught("sessions", f"{COUNTER} shows no value"):
            self.count_and_list()

    def test_a_counter_must_not_go_back(self) -> None:
        """
        The checker reports a replica that silently shows only an earlier increment.
        """
        self.simulation.crdt_clients.ask(0, "INCRBY key power", COUNTER)
        self.cluster.advance(1)
        self.patch(Replica, "lacks", lambda *_: False)
        with self.caught("sessions", f"{COUNTER} shows 1,"):
            self.count_and_list()


class DeadMemberTests(ExcuseCase):
    """A dead member excuses a stale answer only if the read needs its writes."""

    def setUp(self) -> None:
        """Kill a replica that is not the primary, and wait."""
        self.clients = self.start(3).clients
        self.cluster.advance(12)
        self.simulation.injector.kill(2)
        self.cluster.advance(5)

    def test_a_limit_on_staleness_needs_all_members(self) -> None:
        """The node cannot know that the member has taken no writes."""
        self.clients.get_with_max_staleness(0, 0, 2)
        self.cluster.advance(1)
        self.assertEqual(self.simulation.events["read stale"], 1)

    def test_another_read_does_not(self) -> None:
        """The checker reports a replica that marks every answer as stale."""
        self.patch(
            OwnStanding, "mark_if_stale", lambda _, read: replace(read, fresh=False)
        )
        with self.caught("staleness", "flagged an answer"):
            self.clients.get(0, 0, 0)


class PausedMachineTests(ExcuseCase):
    """Only its own wall clock, if set back, hides the pause of a machine (R25)."""

    def setUp(self) -> None:
        """Start a cluster whose replicas have heard of each other."""
        self.start(3)
        self.cluster.advance(3)

    def freeze(self, *, back_s: int = 0) -> None:
        """Pause the first machine; it misses a write, and is asked for it."""
        injector, clients = self.simulation.injector, self.simulation.clients
        injector.partition(0b001)
        injector.step_clock_back(0, back_s)
        injector.suspend(0, 4000, frozen=True)
        clients.put(0, 1, 0)
        self.cluster.advance(4.01)
        clients.get_with_max_staleness(1, 0, 2)

    def test_a_clock_that_was_set_back_is_excused(self) -> None:
        """No clock of the machine shows the pause."""
        self.freeze(back_s=60)
        self.cluster.advance(1)
        self.assertEqual(self.simulation.events["read with a limit"], 1)

    def test_other_wrong_clocks_are_not(self) -> None:
        """
        A clock is no excuse if it was set forward, belongs to another node, or was set
        back long before.
        """
        self.simulation.injector.step_clock_back(0, 60)
        self.cluster.advance(10)
        self.simulation.injector.skew(0, 1)
        self.simulation.injector.step_clock_back(1, 60)
        self.patch(Runtime, "passed_s", _by_steady_clock)
        with self.caught("staleness", "k0"):
            self.freeze()


def _by_steady_clock(runtime: Runtime, since: Moment) -> float:
    return runtime.now() - since.steady_s


class TwoWinnersTests(ExcuseCase):
    """Small troubles excuse no second winner of a condition (R23)."""

    def test_a_new_cluster_with_a_short_pause_and_slow_messages(self) -> None:
        """
        Neither fault excuses two winners, which occur here as every replica decides.
        """
        self.start(3)
        self.simulation.injector.delay(150)
        self.simulation.injector.pause(2, 300)
        self.cluster.advance(1)
        self.patch(PrimaryOrder, "is_primary", True)
        with self.caught("conditions", "both won"):
            self.simulation.clients.race_compare_and_set(0, 0)


class OutdatedValueTests(ExcuseCase):
    """Only the nodes that the guarantees name may bring back what was removed."""

    def setUp(self) -> None:
        """Start three replicas, each of which runs the commands of its own clients."""
        self.start(3, redis_local=True)
        self.cluster.advance(1)
        self.injector, self.ask = (
            self.simulation.injector,
            self.simulation.crdt_clients.ask,
        )

    def count_while_removed(self, first: str, *, away_s: float) -> None:
        """Let the last node increment a value that the others delete."""
        self.ask(0, first, COUNTER)
        self.cluster.advance(1)
        self.injector.partition(0b100)
        self.cluster.advance(4)
        self.ask(2, "INCRBY key power", COUNTER)
        self.change_view(0, "remove", self.names[2])
        self.ask(0, "DEL key", COUNTER)
        self.cluster.advance(away_s)
        self.injector.readd_removed()
        self.cluster.advance(10)

    def test_a_plain_value_after_30_s_is_excused(self) -> None:
        """
        A removed node may bring back a plain value whose delete has been compacted.
        """
        self.count_while_removed("SET key number", away_s=45)
        self.assertEqual(self.ask(0, "GET key", COUNTER), b"%d" % (WRITTEN + 1))

    def test_a_plain_value_before_is_not(self) -> None:
        """
        The checker reports a value that returns after only 15 s, because no member has
        waited for the last writes of the removed node.
        """
        self.patch(Members, "leaving", lambda *_: [])
        # That checker would notice it first.
        self.patch(StabilityChecks, "on_time_step", lambda _: None)
        with self.caught("merging", "shows w1+2^0"):
            self.count_while_removed("SET key number", away_s=15)

    def test_a_counter_after_30_s(self) -> None:
        """
        A deleted count does not return: the members have kept its removal for the
        removed node.
        """
        self.count_while_removed("INCRBY key power", away_s=45)
        self.assertEqual(self.ask(0, "GET key", COUNTER), b"2")

    def test_a_wrong_clock_does_not_excuse_the_earlier_field(self) -> None:
        """The checker reports a join that shows the field that was written first."""
        self.injector.skew(1, 3600)
        self.injector.partition(0b001)
        self.cluster.advance(4)
        for node in (0, 1):
            self.ask(node, "HSET key name number", HASH)
        self.patch(join, "_join_cells", lambda own, theirs, *_, lead: theirs)
        with self.caught("merging", "shows w1,"):
            self.injector.heal()


class DestructionTests(ClusterCase):
    """Only a lost write or a stale node ends the strict part of a history."""

    def test_strict_histories(self) -> None:
        """Disks are lost and members removed, and another node has their writes."""
        for history in (
            "put node=n0; advance milliseconds=1000; replace node=n0",
            (
                "keep_only_copies; partition members=n0; put node=n0; "
                "advance milliseconds=1000; wipe node=n0"
            ),
            (
                "put node=n0; advance milliseconds=1000; view at=n1 target=n0; "
                "advance milliseconds=5000; join at=n1 target=n0; "
                "advance milliseconds=2000; put node=n0"
            ),
            "add_new_node at=n0; advance milliseconds=1000; put node=n3",
        ):
            simulation = play(history, settings="brisk", nodes=3).run([])
            self.assertTrue(simulation.monitor.is_strict, history)

    def test_destructive_histories(self) -> None:
        """Each such history records its cause, and its replicas agree in the end."""
        for cause, history in {
            Cause.ONLY_COPY: (
                "partition members=n0; put node=n0; advance milliseconds=1000; "
                "wipe node=n0"
            ),
            Cause.EXILE: (
                "partition members=n0; put node=n0; view at=n1 target=n0; "
                "advance milliseconds=5000"
            ),
            Cause.OLD_DISK: "rollback node=n0",
            Cause.TWIN: "twin node=n0 clone=0",
            Cause.RAN_ALONE: "kill node=n0; add_new_node at=n0; put node=n3",
            Cause.OLD_COPY: (
                "partition members=n0; view at=n1 target=n0; put node=n1; "
                "advance milliseconds=5000; put client=1 node=n0"
            ),
        }.items():
            simulation = play(history, settings="brisk", nodes=3).run([])
            self.assertIs(simulation.testbed.timeline.destroyed_by, cause)
            counts = simulation.testbed.verdicts.counts
            self.assertEqual(counts["strict histories", cause.event], 1)
            self.assertGreater(counts["convergence", None], 0)

    def test_a_removal_lasts_while_values_expire(self) -> None:
        """
        The checkers then run in the middle of a time step; the time out still counts.
        """
        history = (
            "partition members=n0; put_with_ttl node=n0 seconds=1; "
            "view at=n1 target=n0; advance milliseconds=32000"
        )
        simulation = play(history, nodes=2, k=2)
        self.assertIs(simulation.testbed.timeline.destroyed_by, Cause.EXILE)
