"""The checkers excuse what the guarantees excuse, and notice a fault beside it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations

from tests.simulation.cluster_case import ClusterCase
from twisted_kvs.cluster.members import Members
from twisted_kvs.cluster.runtime import Moment, Runtime
from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.crdt import join
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.gc import compaction
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.replica import replica
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.replication.compactor import Compactor
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.simulation.checks.crdts import COUNTER, HASH
from twisted_kvs.simulation.checks.stability import StabilityChecks
from twisted_kvs.simulation.histories import SMALL
from twisted_kvs.simulation.model.crdt_spec import WRITTEN
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.storage.memory import MemoryStorage


class ExcuseCase(ClusterCase):
    """Breaks a rule in running nodes."""

    @contextmanager
    def caught(self, checker: str, words: str) -> Iterator[None]:
        """Expect a violation in this block, or shortly after it."""
        with self.assertRaises(Violation) as raised:
            yield
            self.cluster.advance(5)
        self.assertEqual(raised.exception.checker, checker)
        self.assertIn(words, str(raised.exception))


class GivenUpKeyTests(ExcuseCase):
    """A key is still checked after one of its writes was given up."""

    def setUp(self) -> None:
        """Lose a write of the first key, and give that key a new value."""
        self.clients = self.start(3, lost_after_s=1.0).clients
        self.simulation.scenarios.lose_only_copy(2, 0)
        self.assertEqual(len(self.simulation.oracle.gone), 1)
        self.clients.put(0, 0, 0)
        self.cluster.advance(1)

    def test_a_delete_must_find_its_value(self) -> None:
        """Here the node has it, and says that it has not."""
        self.patch(replica, "visible", lambda *_, **__: None)
        with self.caught("sessions", "a delete has found nothing"):
            self.clients.delete(0, 0, 0)

    def test_a_condition_must_hold(self) -> None:
        """Here the client wants a key without a value."""
        self.patch(Replica, "etag", lambda *_, **__: "")
        with self.caught("conditions", "expected ()"):
            self.clients.compare_and_set(1, 0, 0)

    def test_a_seal_must_hide_no_value(self) -> None:
        """Here every key is sealed."""
        # Compaction does not visit a key whose past it forgets by range (R11).
        self.patch(MemoryStorage, "pasts", lambda *_, **__: None)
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
        """Here the replica does not notice that it lacks a write."""
        self.patch(Replica, "lacks", lambda *_: False)
        with self.caught("sessions", f"{COUNTER} shows no value"):
            self.count_and_list()

    def test_a_counter_must_not_go_back(self) -> None:
        """The same, with an earlier increment that it has."""
        self.simulation.crdt_clients.ask(0, "INCRBY key power", COUNTER)
        self.cluster.advance(1)
        self.patch(Replica, "lacks", lambda *_: False)
        with self.caught("sessions", f"{COUNTER} shows 1,"):
            self.count_and_list()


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
        """One that was set forward, one of another node, one set back long before."""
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
        """Here every replica decides."""
        self.start(3)
        self.simulation.injector.delay(150)
        self.simulation.injector.pause(2, 300)
        self.cluster.advance(1)
        self.patch(PrimaryOrder, "is_primary", True)
        with self.caught("conditions", "both won"):
            self.simulation.clients.race_compare_and_set(0, 0)

    def start_beside_a_recruit(self) -> None:
        """Start two members, and a node that no operator adds."""
        self.start(2)
        name = parse_name("10.0.0.100:8080")
        self.simulation.injector.names.append(name)
        self.cluster.start_alone(name)
        self.simulation.events["recruited"] += 1
        self.cluster.advance(10)

    def test_a_node_that_is_still_to_be_added_is_excused(self) -> None:
        """It decides alone, for however long it waits."""
        self.start_beside_a_recruit()
        self.simulation.clients.race_compare_and_set(0, 0)
        self.cluster.advance(1)
        winners = [n.replica.etag("k0", wall_us=0) for n in self.cluster.nodes.values()]
        self.assertEqual(len(set(winners)), 2)

    def test_the_members_beside_it_are_not(self) -> None:
        """Here every replica decides."""
        self.start_beside_a_recruit()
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
        """Its delete was compacted."""
        self.count_while_removed("SET key number", away_s=45)
        self.assertEqual(self.ask(0, "GET key", COUNTER), b"%d" % (WRITTEN + 1))

    def test_a_plain_value_before_is_not(self) -> None:
        """Here no member waits for the last writes of the removed one."""
        self.patch(Members, "leaving", lambda *_: [])
        # That checker would notice it first.
        self.patch(StabilityChecks, "look", lambda _: None)
        with self.caught("merging", "shows w1+2^0"):
            self.count_while_removed("SET key number", away_s=15)

    def test_the_old_disk_of_another_node_excuses_nothing(self) -> None:
        """Here nothing is kept for the removed node."""
        self.injector.rollback(1)
        self.cluster.advance(5)
        self.patch(Compactor, "_kept_from_us", lambda _: COUNTER_MAX)
        with self.caught("merging", "shows 2^0+2^1"):
            self.count_while_removed("INCRBY key power", away_s=45)

    def test_a_wrong_clock_does_not_excuse_the_earlier_field(self) -> None:
        """Here a join shows the one that was written first."""
        self.injector.skew(1, 3600)
        self.injector.partition(0b001)
        self.cluster.advance(4)
        for node in (0, 1):
            self.ask(node, "HSET key name number", HASH)
        self.patch(join, "_join_tags", _keep_the_other)
        with self.caught("merging", "shows w1,"):
            self.injector.heal()


def _keep_the_other(joined: State, names: object, one: State, other: State) -> None:
    joined.items, joined.marks = other.items, other.marks


class LateWriteTests(ClusterCase):
    """A removed node may bring a write just when a replica gives it up (R28)."""

    def link(self, *pairs: tuple[int, int]) -> None:
        """Leave only these links between the four nodes."""
        self.simulation.injector.heal()
        for pair in combinations(range(4), 2):
            if pair not in pairs:
                self.simulation.injector.cut(*pair)

    def test_it_returns(self) -> None:
        """Found by seed 810311: the checker took the member's copy for an old one."""
        events = self.start(4, k=4, lost_after_s=3.0, leaving_s=60.0).events
        client = self.client()
        self.link((0, 1), (0, 2), (1, 2))
        client.put(self.names[3], "key", "late")
        client.put(self.names[0], "other", "names it")
        self.change_view(0, "remove", self.names[3])
        # The first node asks the second one, and waits for the third one.
        self.link((0, 1))
        self.cluster.advance(15)
        self.link((1, 3))
        antichains = self.node(1).replica.antichains
        self.cluster.advance(2, until=lambda: bool(antichains.durable("key")))
        self.assertEqual((len(antichains.durable("key")), events["given up"]), (1, 0))
        self.link((0, 2))
        self.cluster.advance(2)
        self.assertEqual(events["given up"], 1)
        self.simulation.end_faults()
        self.assertEqual(self.client().get(self.names[0], "key"), "late")

    def test_it_is_lost_with_its_copy(self) -> None:
        """Found by seed 243938940: the checker took another write for the copy."""
        simulation = Simulation(SMALL, nodes=4, k=3, keys=3)
        cluster, injector, events = (
            simulation.cluster,
            simulation.injector,
            simulation.events,
        )
        client = cluster.client()
        injector.partition(0b0100)
        client.put(simulation.names[2], "key", "late")
        client.put(simulation.names[0], "other", "names it")
        injector.view(0, 2)
        cluster.advance(60, until=lambda: events["given up"] > 0)
        cluster.advance(2)
        injector.heal()
        injector.join(0, 2)
        cluster.advance(20, until=lambda: events["returned"] > 0)
        self.assertEqual((events["returned"], simulation.oracle.gone), (1, set()))
        simulation.run([("wipe", 2)])
        lost = {simulation.oracle.writes[dot].key for dot in simulation.oracle.gone}
        self.assertEqual(lost, {"key"})
