"""An excuse ends in time, and holds only for the nodes and keys of its event."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import NoReturn

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.excuses.excuse_case import ExcuseCase
from tests.support.simulation.link_histories import play
from twisted_kvs.cluster.members import Members
from twisted_kvs.core.errors import Overloaded, Removed, SlowDisk, Unanswered
from twisted_kvs.core.replica.records.executed import ExecutedRequests
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import PageSize, Settings
from twisted_kvs.replication.compaction.compactor import Compactor
from twisted_kvs.replication.primary import PrimaryOrder
from twisted_kvs.requests.routing.router import Router
from twisted_kvs.requests.write.writes import WriteRequests
from twisted_kvs.simulation.checks.crdts import COUNTER
from twisted_kvs.simulation.checks.monitor import CHECKERS
from twisted_kvs.simulation.checks.refusals import Requires
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.reply_limits import reply_limit_s
from twisted_kvs.simulation.model.jobs import ID_KEYS
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.report import too_lenient, verdict_lines
from twisted_kvs.simulation.runner import Totals
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.sites import Sites


class RefusalTests(ExcuseCase):
    """An error needs its own cause, at its own node, a short time ago."""

    def setUp(self) -> None:
        """Start three replicas and a proxy."""
        self.start()
        self.injector, self.clients = self.simulation.injector, self.simulation.clients

    def refuse(self, owner: type, method: str, error: Exception) -> None:
        """Let a method of all nodes raise an error."""

        def fail(*_: object, **__: object) -> NoReturn:
            raise error

        self.patch(owner, method, fail)

    def test_a_pause_that_is_over(self) -> None:
        """
        A pause does not excuse the refusal of a write that was sent after its end.
        """
        self.injector.pause(0, 1500)
        self.cluster.advance(2)
        self.refuse(WriteRequests, "change", SlowDisk("the disk is slow"))
        with self.caught("answers", "the disk is slow"):
            self.clients.put(0, 0, 0)

    def test_a_slow_disk(self) -> None:
        """A slow disk excuses the refusal of a plain write only at its own node."""
        self.injector.slow(1, 900)
        self.refuse(WriteRequests, "change", SlowDisk("the disk is slow"))
        self.clients.put(0, 1, 0)
        self.cluster.advance(1)
        with self.caught("answers", f"{self.names[0]} refused"):
            self.clients.put(0, 0, 0)

    def test_a_failed_commit_of_the_primary(self) -> None:
        """
        The result of a failed commit may be unknown only if the answers of the replicas
        are lost, too.
        """
        check = partial(
            self.simulation.monitor.refusals.check,
            self.names[1],
            SlowDisk("unknown"),
            sent=self.cluster.clock.seconds(),
            needs=Requires.DISK,
            what="DEL",
        )
        self.injector.full(0, True)
        with self.caught("answers", "unknown"):
            check()
        self.injector.cut(0, 2)
        self.assertIs(check(), Cause.CONNECTIVITY_CHANGE)

    def test_a_failed_commit_of_a_primary_that_stops(self) -> None:
        """
        The result may be unknown if the primary stops, but not if another node does.
        """
        monitor = self.simulation.monitor
        check = partial(
            monitor.refusals.check,
            self.names[1],
            SlowDisk("unknown"),
            sent=self.cluster.clock.seconds(),
            needs=Requires.DISK,
            what="SET",
        )
        self.injector.full(0, True)
        monitor.timeline.record(Cause.STOP, self.names[2])
        with self.caught("answers", "unknown"):
            check()
        monitor.timeline.record(Cause.STOP, self.names[0])
        self.assertIs(check(), Cause.FULL_DISK)

    def test_the_removal_of_another_node(self) -> None:
        """Only the removed node may say that it was removed."""
        self.change_view(0, "remove", self.names[3])
        self.cluster.advance(1)
        self.clients.put(0, 3, 0)
        self.assertEqual(self.simulation.events["answered Removed"], 1)
        self.refuse(WriteRequests, "change", Removed("not a member"))
        with self.caught("answers", "not a member"):
            self.clients.put(0, 0, 0)

    def test_a_node_that_believes_that_it_stops(self) -> None:
        """Nothing has told it to."""
        self.injector.kill(2)
        self.refuse(WriteRequests, "change", Overloaded("this node is stopping"))
        with self.caught("answers", "is stopping"):
            self.clients.put(0, 0, 0)

    def test_unknown_long_after_a_death(self) -> None:
        """The dead replica is no longer asked, although it stays down."""
        self.injector.kill(0)
        self.cluster.advance(4)
        self.refuse(Router, "answer", Unanswered("no answer"))
        with self.caught("answers", "UNKNOWN"):
            self.simulation.crdt_clients.ask(2, "INCRBY key power", COUNTER)


class PrimaryTests(ExcuseCase):
    """Two primaries are noticed after a fault, too."""

    def test_nodes_that_skip_their_peers(self) -> None:
        """A node cannot turn off the check of the order."""
        self.start(3)
        self.patch(Members, "skipped", lambda *_: True)
        self.patch(PrimaryOrder, "is_primary", True)
        with self.caught("order", "no order"):
            for draw in range(3):
                self.simulation.redis_races.race(draw, 0, False)

    def test_the_order_while_a_node_is_down(self) -> None:
        """A race is excused for five seconds after the death, and then judged."""
        self.start(3).injector.kill(0)
        self.simulation.redis_races.race(0, 0, False)
        self.simulation.quiet_periods.suspend_faults()
        self.simulation.redis_races.race(1, 0, False)
        counts = self.simulation.testbed.verdicts.counts
        self.assertEqual(
            [counts["order", Event.NODE_FAILURE], counts["order", None]], [1, 1]
        )


class UpdateTests(ExcuseCase):
    """A cluster of the last release."""

    older = True

    def test_an_update_excuses_no_second_winner(self) -> None:
        """The checker reports two winners if every replica decides after an update."""
        self.start(3).injector.update(2)
        self.cluster.advance(1)
        self.patch(PrimaryOrder, "is_primary", True)
        with self.caught("conditions", "both won"):
            self.simulation.clients.race_compare_and_set(0, 0)


class AfterLostDiskTests(ExcuseCase):
    """A disk was lost some time ago, and had no only copy."""

    def setUp(self) -> None:
        """Let that happen to the last node."""
        self.start(3, lost_after_s=1.0)
        self.injector, self.clients = self.simulation.injector, self.simulation.clients
        self.clients.put(0, 2, 0)
        self.cluster.advance(1)
        self.injector.replace(2)
        self.cluster.advance(11)

    def test_what_is_stable(self) -> None:
        """The checker reports a replica that takes all its versions for stable."""
        self.patch(Compactor, "stable", property(lambda c: c._replica.durable.vv))
        self.injector.partition(0b001)
        with self.caught("stability", "is stable at"):
            for node in (1, 0):
                self.clients.put(node, node, 0)
                self.cluster.advance(0.1)

    def test_a_stale_mark(self) -> None:
        """The checker reports a replica that wrongly believes that it lacks writes."""
        self.patch(Replica, "lacks", lambda *_: {"retired#0": 1})
        with self.caught("staleness", "flagged"):
            self.clients.list(0, 0, 0)

    def test_no_write_is_given_up(self) -> None:
        """The checker reports a replica that gives up writes although none is lost."""
        self.node(1).replication.lost_writes.learn(
            self.names[0], {self.node(2).replica.actor: 0}
        )
        with self.caught("durability", "gives up"):
            self.clients.put(0, 1, 0)


class RepeatTests(ExcuseCase):
    """No restart excuses a second execution of a write with the id of a client."""

    def setUp(self) -> None:
        """Write with an id, and let all replicas hear of it."""
        self.clients = self.start(3).clients
        for _ in range(2):  # Only the second write of a client has one.
            self.clients.put(1, 0, 0)
            self.cluster.advance(1)
        self.simulation.injector.restart(2)
        self.cluster.advance(1)

    def test_the_replica_that_has_restarted(self) -> None:
        """The checker reports a replica that loses a client's id in a restart."""
        self.patch(ExecutedRequests, "find", lambda *_: None)
        with self.caught("repeats", "had heard of"):
            self.clients.repeat(1, 2)

    def test_another_replica(self) -> None:
        """
        The checker reports a replica that repeats a request whose id it has heard of.
        """
        self.patch(ExecutedRequests, "find", lambda *_: None)
        with self.caught("repeats", "had heard of"):
            self.clients.repeat(1, 1)


class ListTests(ExcuseCase):
    """A value that was written twice excuses only its own key in a list."""

    def test_the_other_key_must_not_vanish(self) -> None:
        """The checker reports a listing that silently lacks the client's own write."""
        clients = self.start(3).clients
        clients.put(0, 0, 0)
        self.cluster.advance(1)
        self.simulation.injector.partition(0b100)
        clients.put(0, 0, 1)
        self.cluster.advance(1)
        # As if the value of the first key had a second write.
        self.patch(
            self.simulation.monitor.reads, "_is_one_write", lambda dots: not dots
        )
        self.patch(Replica, "lacks", lambda *_: False)
        with self.caught("sessions", "k1"):
            clients.list(0, 2, 0)


class CountTests(ExcuseCase):
    """Each checker counts its cases."""

    def test_all_checkers_count(self) -> None:
        """
        Each checker counts its cases; otherwise it could never be found too lenient.
        """
        self.older = True
        simulation = self.start(3)
        history = list(
            parse("import_siblings node=n0; race apart=False; change_crdts_at_all")
        )
        history += parse(
            "put client=1 node=n0; advance milliseconds=50; "
            "repeat client=1 node=n1; renew"
        )
        history += parse(
            "watch reader=0 node=n0 waits=True; race_compare_and_set; update node=n0"
        )
        history += parse(
            "publish; evict_in_partition node=n0 is_newer=True; work_queue"
        )
        simulation.run(
            [
                *history,
                *parse(
                    "join_by_seeds seed=0; remove_and_move alone=n0 healed=False; "
                    "split_one node=n0 groups=2"
                ),
            ]
        )
        settings = Settings(
            page_size=PageSize(items=1),
            id_keys=ID_KEYS,
            redis_commit_ms=50,
            majority_keys=("major.*",),
            local_keys=("*",),
        )
        far = Simulation(settings, nodes=2, sites=Sites("ab", 80))
        far.step(("advance", 2000))
        far.step(("cache", 0, 0, 0, 0))
        far.step(("renew", 0))
        far.step(("delete", 0, 0, 1))
        far.step(("take_ids", 0))
        far.step(("use_functions", 0, 1))
        far.step(("empty_from_both_sides", 0))
        far.step(("flush", 0, True))
        far.step(("use_majority_keys", 0))
        counts = simulation.testbed.verdicts.counts + far.testbed.verdicts.counts
        linked = play(
            "write_key rule='sales' name='a' kind='hash'; add_to rule='orders'; "
            "wait seconds=12"
        )
        counts += linked.testbed.verdicts.counts
        counted = {name.partition(":")[0] for name, _ in counts}
        # A logged error fails the run, whatever has happened.
        self.assertEqual(counted - {"strict histories"}, set(CHECKERS) - {"errors"})


class TableTests(SynchronousTestCase):
    """What ``kvs simulate`` says about its checkers."""

    totals = Totals(
        verdicts=Counter(
            {
                ("order", None): 19,
                ("order", Event.PARTITION): 20,
                ("order", Event.OVERLOAD): 1,
                ("repeats", Event.REPEATED_REQUEST): 3,
                ("feed", None): 1000,
            }
        )
    )

    def test_the_table(self) -> None:
        """Each row has a checker's cases, the share that it judged, and its excuses."""
        self.assertEqual(
            [" ".join(line.split()) for line in verdict_lines(self.totals)[1:]],
            [
                "feed 1,000 100 %",
                "order 40 47 % partition 20, overload 1",
                "repeats 3 0 % repeated request 3",
            ],
        )

    def test_a_lenient_checker(self) -> None:
        """A checker that excuses too much is named, unless it has had too few cases."""
        self.assertEqual(
            too_lenient(self.totals, 50),
            ["order has judged only 47 % of its 40 cases, expected 50 %"],
        )
        self.assertEqual(too_lenient(self.totals, 0), [])

    def test_small_histories_do_not_count(self) -> None:
        """Without their excused cases, this checker has judged enough."""
        totals = replace(
            self.totals, small_verdicts=Counter({("order", Event.PARTITION): 5})
        )
        self.assertEqual(too_lenient(totals, 50), [])


class DistanceTests(ExcuseCase):
    """Distance excuses only the requests that have to wait for a far node."""

    def setUp(self) -> None:
        """Start the primary, a replica beside it, and two far nodes."""
        self.simulation = Simulation(Settings(), nodes=4, k=3, sites=Sites("aabb", 300))
        self.cluster, self.names = self.simulation.cluster, self.simulation.names
        self.timeline = self.simulation.monitor.timeline
        self.cluster.advance(10)

    def test_a_start_that_leaves_the_primary_alone(self) -> None:
        """A conditional write may get 504 far from the primary, but not near it."""
        for name in self.names[1:3]:
            self.timeline.record(Cause.START, name)
        check = partial(
            self.simulation.monitor.refusals.check,
            result=Unanswered("too late"),
            sent=self.timeline.now,
            needs=Requires.DECISION | Requires.NEAR_PRIMARY,
            what="PUT",
        )
        self.assertIs(check(self.names[2]), Cause.START)
        with self.caught("answers", "too late"):
            check(self.names[1])

    def test_time_for_a_new_primary(self) -> None:
        """Redis replies get that time only after a fault, and not at the primary."""
        limit_s = partial(
            reply_limit_s, self.timeline, sent=self.timeline.now, only_reads=True
        )
        self.assertAlmostEqual(limit_s(self.names[2]), 1.9)
        self.timeline.record(Cause.LOST_MESSAGE)
        self.assertAlmostEqual(limit_s(self.names[2]), 3.4)
        self.assertAlmostEqual(limit_s(self.names[0]), 1.9)
