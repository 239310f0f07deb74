"""Histories of producers and consumers: ``kvs simulate --queues``."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

from twisted.python.monkey import MonkeyPatcher
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.command import ask
from twisted_kvs.commands import meter
from twisted_kvs.core.causality import Name
from twisted_kvs.requests.write import long_writes
from twisted_kvs.requests.write.staged_copies import StagedCopies
from twisted_kvs.simulation.checks.job_log import JobLog
from twisted_kvs.simulation.checks.monitor import Monitor
from twisted_kvs.simulation.checks.queues import QueueChecks
from twisted_kvs.simulation.excuses.events import Cause, Timeline, Verdicts
from twisted_kvs.simulation.excuses.fault_log import FaultLog
from twisted_kvs.simulation.excuses.lost_rows import lost_elements
from twisted_kvs.simulation.fault_kinds import Op
from twisted_kvs.simulation.histories import SETTINGS
from twisted_kvs.simulation.model.jobs import MOVED, QUEUE, Act, QueueCall
from twisted_kvs.simulation.modes import MODES
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.report import command
from twisted_kvs.simulation.runner import RunOptions, run_seeds
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.violation import Violation
from twisted_kvs.simulation.workloads.queue_clients import Script
from twisted_kvs.simulation.workloads.queue_drain import QueueDrain
from twisted_kvs.simulation.world.cluster import SimulatedCluster
from twisted_kvs.simulation.world.sites import Sites


def _empty_log() -> JobLog:
    return Monitor(SimulatedCluster(1), Counter()).jobs


class QueueHistoryTests(SynchronousTestCase):
    """The mode runs, and excuses nothing without a reason."""

    def test_the_command(self) -> None:
        """
        ``--queues`` combines with all other modes, and the report names the flags.
        """
        modes = tuple(name for name in MODES if name != "links")  # It has no groups.
        flags = " ".join(f"--{name}" for name in modes)
        status, output = ask("--runs", "1", "--seed", "1", *flags.split())
        self.assertEqual(status, 0, output)
        self.assertIn("queues: replicas", output)
        order = RunOptions(seed=1, runs=1, modes=modes)
        self.assertIn(flags, command(order, 1))

    def test_healthy_sites_are_no_excuse(self) -> None:
        """Without faults every case is judged, and a seed gives the same messages."""
        order = RunOptions(seed=0, runs=3, faults=(), modes=("queues", "sites"))
        totals, broken = run_seeds(range(3), order)
        self.assertEqual(broken, [])
        excuses = {e for name, e in totals.verdicts if name.startswith("queues")}
        self.assertEqual(excuses, {None})
        self.assertEqual(run_seeds(range(3), order)[0].trace, totals.trace)

    def test_a_slow_disk_at_the_site_of_a_worker(self) -> None:
        """The worker finds the job that the distant primary has moved for it."""
        settings, seed, sites = (
            SETTINGS["brisk and local"],
            903001095,
            Sites("abab", 80),
        )
        work: list[Op] = [
            *parse("work_queue draw=963"),
            ("work_off", seed),
            *parse("line_up draw=115"),
        ]
        work += parse(
            "advance milliseconds=1200; slow node=n1 delay_ms=900; "
            "advance milliseconds=700"
        )
        work += parse("work_queue draw=646; advance milliseconds=750")
        Simulation(settings, seed=seed, k=2, sites=sites).run(work)


class DuplicateTests(SynchronousTestCase):
    """Node a pops an element after one second, and node b pops it again."""

    def is_excused(self, cause: Cause, node: str, *, cut_at: int) -> bool:
        """
        Judge a run in which a fault lasts for 20 s, and a connection breaks briefly.
        """
        cluster, a, b = SimulatedCluster(1), Name("a"), Name("b")
        timeline, log = Timeline(cluster), _empty_log()
        faults, log.primaries[1] = FaultLog(timeline), [a, b]
        for tenth in range(1, 300):
            cluster.clock.advance(0.1)
            if tenth <= 200:
                timeline.record(cause, Name(node))
            if tenth == 10 * cut_at:
                timeline.record(Cause.BLOCKED)
            faults.on_time_step()
        calls = [
            QueueCall(act, QUEUE, [[b""]], node=at, ended=end, answered=True, jobs=[1])
            for act, at, end in ((Act.PUSH, a, 0), (Act.POP, a, 1), (Act.POP, b, 29))
        ]
        try:
            QueueChecks(
                calls,
                Verdicts(timeline),
                faults=faults,
                log=log,
                evicted_at={},
                round_trip_s=0,
            ).check()
        except Violation:
            return False
        return True

    def test_a_later_cut(self) -> None:
        """
        A later cut excuses a second pop only while one of the two nodes could not have
        the first pop.
        """
        for cause, node, expected in (
            (Cause.SLOW_DISK, "b", [1, 8]),
            (Cause.FULL_DISK, "a", [1, 8, 20]),
            (Cause.DOWN, "b", [1, 20]),
            (Cause.DOWN, "a", [1]),
            *[(one, "c", [1]) for one in (Cause.PAUSE, Cause.FULL_DISK, Cause.DOWN)],
        ):
            cuts = [s for s in (1, 8, 20, 22) if self.is_excused(cause, node, cut_at=s)]
            self.assertEqual(cuts, expected, (cause, node))


class MovedJobTests(SynchronousTestCase):
    """A job is pushed after two seconds, and moved for a client that gets no reply."""

    def check(self, evicted_at: dict[str, float]) -> None:
        timeline, log, node = Timeline(SimulatedCluster(1)), _empty_log(), Name("a")
        log.primaries[1] = [node]
        push = QueueCall(Act.PUSH, QUEUE, [[b""]], node=node, answered=True, jobs=[1])
        move = QueueCall(Act.POP, QUEUE, [[b"BLMOVE"]], node=node)
        push.sent = push.ended = move.sent = move.ended = 2
        QueueChecks(
            [move, push],
            Verdicts(timeline),
            faults=FaultLog(timeline),
            log=log,
            evicted_at=evicted_at,
            round_trip_s=0,
        ).check()

    def test_target_is_evicted(self) -> None:
        """The job may be gone only if the target was evicted after the move."""
        self.check({MOVED: 3})
        for evicted_at in {}, {MOVED: 1}:
            error = self.assertRaises(Violation, self.check, evicted_at)
            self.assertIn("element 1 is lost", str(error))


class LostRowTests(SynchronousTestCase):
    """A push is a lost write, but a later version of its list's head survives."""

    def setUp(self) -> None:
        # With rare gossip, a new head takes a while to become stable.
        settings = replace(SETTINGS["brisk"], gossip_interval_s=1.0)
        self.simulation = simulation = Simulation(settings, nodes=2, k=2)
        injector = simulation.injector
        simulation.cluster.advance(3)
        # A staged long step has its own actor, and no push carries it (R52).  So the
        # push of a later head has no gap, although the row has not arrived.
        with MonkeyPatcher((meter, "SHORT_US_MAX", 0), (long_writes, "APPLIED_MAX", 0)):
            self.push()
            injector.backup(0)
            with MonkeyPatcher((StagedCopies, "wait", lambda _, answer, __: answer)):
                self.push()
        self.push()
        injector.restore(0)

    def push(self) -> None:
        workers = self.simulation.workers

        def script() -> Script:
            yield workers.push(Random(0), QUEUE, 1, left=False, sizes=[2100])

        workers.connect(0, script())
        self.simulation.cluster.advance(0.02)

    def await_giving_up(self) -> None:
        cluster = self.simulation.cluster
        replicas = [process.node.replica for process in cluster.processes]
        self.assertTrue(
            cluster.advance(60, until=lambda: all(r.durable.cuts for r in replicas))
        )

    def lost(self) -> list[int]:
        cluster, oracle = self.simulation.cluster, self.simulation.oracle
        return [lost_elements(one, QUEUE, oracle) for one in cluster.processes]

    def test_accepted(self) -> None:
        """LLEN does not count the element, and the last pop removes it."""
        self.simulation.run([])
        *_, last = [c for c in self.simulation.workers.calls if c.jobs]
        self.assertEqual(last.jobs, [1, 3])

    def test_head_that_is_not_stable(self) -> None:
        """The last pop waits until it can remove the element."""
        simulation = self.simulation
        self.await_giving_up()
        # After a fault the list is popped, not deleted.
        simulation.testbed.timeline.record(Cause.BUSY)
        self.push()
        QueueDrain(
            simulation.testbed, simulation.workers, simulation.streams
        ).conclude()
        self.assertEqual(self.lost(), [0, 0])

    def test_only_a_write_that_is_given_up(self) -> None:
        """A missing row is no excuse by itself, and excuses only its own elements."""
        self.assertEqual(self.lost(), [0, 0])
        self.await_giving_up()
        self.assertEqual(self.lost(), [1, 1])


class AllowedOutcomeTests(SynchronousTestCase):
    """The checker accepts what the guarantees allow after a fault."""

    def test_a_stall_before_the_confirmation(self) -> None:
        """A pause counts from its start if it becomes a partition."""
        simulation = Simulation(SETTINGS["brisk"], nodes=2, k=1)
        work: list[Op] = list(parse("work_queue draw=720; produce node=n2 draw=525"))
        simulation.run(
            [
                *work,
                *parse("pause node=n3 milliseconds=4000; advance milliseconds=4000"),
            ]
        )

    def test_disks_that_were_full_a_moment_ago(self) -> None:
        """The last pops wait until a node has tried its disk again."""
        simulation = Simulation(SETTINGS["brisk"], seed=1, nodes=2, k=1)
        work: list[Op] = list(
            parse("produce node=n0 draw=1; advance milliseconds=2500")
        )
        simulation.run(
            [*work, *parse("full node=n0 full=True; produce node=n0 draw=2")]
        )
