"""``kvs simulate``: runs by seed, in which all promises are checked."""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import NoReturn

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.command import ask
from tests.support.sources import PROJECT
from twisted_kvs.core.messages import peer
from twisted_kvs.core.settings import Settings
from twisted_kvs.simulation import histories, runner, shrinking
from twisted_kvs.simulation.checks.buffers import check_buffers
from twisted_kvs.simulation.control.plans import ComparisonPlan, draw_comparison
from twisted_kvs.simulation.drawing import DESTRUCTIVE, draw, every_form
from twisted_kvs.simulation.fault_kinds import FAULTS, MESSAGES, Op
from twisted_kvs.simulation.histories import Plan, run
from twisted_kvs.simulation.model.jobs import ID_KEYS
from twisted_kvs.simulation.modes import MODES
from twisted_kvs.simulation.notation import parse, spell
from twisted_kvs.simulation.report import CUT_SHORT, command, mode_lines, violation
from twisted_kvs.simulation.runner import FailedHistory, RunOptions, explain, run_all
from twisted_kvs.simulation.shrinking import ShrinkBudget, shrink, shrunk
from twisted_kvs.simulation.simulation import FaultMissing, Simulation
from twisted_kvs.simulation.violation import Violation

ROOT = str(PROJECT)

FORMS = every_form([*FAULTS, DESTRUCTIVE]).values()
ORPHANING = """
import multiprocessing, os, time
from concurrent.futures import ProcessPoolExecutor
from twisted_kvs.simulation.runner import init_worker

context = multiprocessing.get_context("spawn")
pool = ProcessPoolExecutor(1, context, initializer=init_worker)
pool.submit(time.sleep, 0).result()
pool.submit(time.sleep, 300)
os._exit(0)
"""
COUNTING_NODES = """
import gc
from twisted_kvs.node import Node
from twisted_kvs.simulation.runner import RunOptions, run_all

run_all(RunOptions(seed=1, runs=1), print)
print(sum(isinstance(one, Node) for one in gc.get_objects()))
"""


class RestTests(SynchronousTestCase):
    """The check that a cluster at rest compacts what was deleted."""

    def test_a_value_may_expire_after_it(self) -> None:
        """
        The seal of a value that expires after the final comparison is not reported as
        one that is never dropped.
        """
        simulation = Simulation(nodes=2, k=2, keys=3)
        compare = simulation.demand_converged

        def compare_slowly() -> None:
            compare()
            simulation.cluster.advance(5)

        self.patch(simulation, "demand_converged", compare_slowly)
        simulation.run(
            parse(
                "put node=n0; delete_and_compact; put_with_ttl node=n0 key=2 seconds=12"
            )
        )
        self.assertEqual(simulation.events["rested"], 1)
        self.assertEqual(simulation.events["sealed"], 2)


class SuccessionTests(SynchronousTestCase):
    """The check that successors have the data of the replicas."""

    def test_a_suspended_replica_is_not_waited_for(self) -> None:
        """The successor of a suspended replica may serve without its last write."""
        history = list(
            parse("put node=n0; kill node=n1; advance milliseconds=2000; start node=n1")
        )
        history += parse("pause node=n0 milliseconds=4000; remove_all_replicas at=n0")
        Simulation(nodes=2, k=1, keys=1).run(history)


class DrawTests(SynchronousTestCase):
    """What a seed decides."""

    def test_a_seed_is_a_plan(self) -> None:
        """The same seed draws the same plan, and another seed draws a different one."""
        self.assertEqual(draw(7), draw(7))
        self.assertNotEqual(draw(7), draw(8))

    def test_only_what_is_allowed_is_drawn(self) -> None:
        """Each fault can be switched; without any there are clients alone."""
        for name in FAULTS:
            planned = {
                f for seed in range(30) for f in draw(seed, ["plain"], [name]).faults
            }
            self.assertLessEqual(planned, {name})
        self.assertEqual({draw(seed, (), ()).faults for seed in range(30)}, {()})

    def test_a_planned_fault_has_its_operation(self) -> None:
        """Each fault of a plan occurs at least once in its history."""
        for seed in range(200):
            plan = draw(seed)
            names = {op[0] for op in plan.history}
            for fault in plan.faults:
                self.assertIn(FAULTS[fault].forms[0].name, names)

    def test_every_operation_can_be_spelled(self) -> None:
        """A history is read by people: each argument has a name."""
        for name, arguments, _, _ in FORMS:
            words = spell((name, *(1 for _ in arguments))).split()
            self.assertEqual(len(words), 1 + len(arguments), words)

    def test_all_modes_meet(self) -> None:
        """Without flags, each two of them meet in over 1 % of the histories."""
        drawn = [set(draw(seed).modes) for seed in range(1000)]
        for pair in combinations(MODES.keys() - {"links"}, 2):
            self.assertGreater(sum(one.issuperset(pair) for one in drawn), 10, pair)

    def test_pairs_are_reported(self) -> None:
        """The row of a mode says how often it has met each earlier one."""
        one, totals = runner.Totals(), runner.Totals()
        one.add(draw(0, ["plain", "queues"]), Simulation(nodes=1))
        totals.join(one)
        totals.join(one)
        head, _, merging, queues, *_ = map(str.split, mode_lines(totals))
        self.assertEqual(head[3:5], ["+plain", "+merging"])
        self.assertEqual(merging, ["merging", "0", "0"])
        self.assertEqual(queues, ["queues", "2", "2", "0"])

    def test_flags_name_the_modes(self) -> None:
        """Only the kinds of values are drawn, and only if no flag names one."""
        for seed in range(20):
            given = "queues", "evictions"
            self.assertEqual(draw(seed, given).modes, given)
            *values, last = draw(seed, ["sites"]).modes
            self.assertEqual(last, "sites")
            self.assertTrue(values and {*values} <= {"plain", "merging", "queues"})


class FaultTests(SynchronousTestCase):
    """A fault that is planned happens."""

    def test_each_fault_alone_happens(self) -> None:
        """Each fault happens in the shortest run drawn for it, and that run passes."""
        for name, fault in FAULTS.items():
            plans = [draw(seed, ["plain"], [name]) for seed in range(10)]
            drawn = [plan for plan in plans if name in plan.faults]
            simulation = run(min(drawn, key=lambda plan: len(plan.history)))
            self.assertGreater(simulation.events[fault.event], 0, name)

    def test_a_kill_hits_the_midst_of_a_message(self) -> None:
        """Every kind that can be drawn exists; a node that sends none is skipped."""
        for kind in MESSAGES:
            self.assertTrue(hasattr(peer, kind), kind)
        simulation = Simulation()
        simulation.injector.replace_at_message(0, 1, "HelloAnswer")
        self.assertEqual(simulation.events["disk lost"], 1)
        simulation.injector.restart_at_message(0, 1, "NextPart")
        self.assertEqual(simulation.events["killed"], 1)

    def test_a_fault_that_does_not_happen_is_an_error(self) -> None:
        """A run without a proxy to cut off fails instead of passing."""
        with self.assertRaises(FaultMissing) as raised:
            Simulation(nodes=2, k=2).run([], ["isolated-proxy"])
        self.assertIn("isolated-proxy", str(raised.exception))

    @settings(max_examples=settings().max_examples // 10)
    @given(
        st.lists(
            st.one_of(
                *(
                    st.tuples(st.just(name), *map(st.sampled_from, how))
                    for name, how, _, _ in FORMS
                )
            ),
            max_size=20,
        )
    )
    def test_any_history_ends_well(self, history: list[Op]) -> None:
        """Hypothesis draws from everything at once, and would shrink it."""
        small = replace(histories.SMALL, id_keys=ID_KEYS)
        Simulation(small, nodes=4, k=2).run(history)


class CheckerTests(SynchronousTestCase):
    """What is broken is seen, by the right checker."""

    def violated(self, simulation: Simulation, history: list[Op]) -> str:
        """Run a history that must not end well."""
        with self.assertRaises(Violation) as raised:
            simulation.run(history)
        return str(raised.exception.checker)

    def test_a_lost_write(self) -> None:
        """
        The checkers report the loss of acknowledged writes when all disks are erased.
        """
        simulation = Simulation(nodes=3)
        for op in parse("write_at_all_nodes; advance milliseconds=1000"):
            simulation.step(op)
        for name in simulation.names:
            simulation.cluster.kill(name)
        simulation.cluster.disks.clear()
        self.assertIn(self.violated(simulation, []), {"durability", "stability"})

    def test_a_buffer_that_grows(self) -> None:
        """The buffer is named, and where it is."""
        simulation = Simulation(nodes=2, k=2)
        node = simulation.cluster.nodes[simulation.names[0]]
        check_buffers(node, simulation.cluster.settings)
        node.committer.waiting_bytes = 2**40
        with self.assertRaises(Violation) as raised:
            check_buffers(node, simulation.cluster.settings)
        self.assertIn("bytes waiting for the disk", str(raised.exception))

    def test_a_silent_node(self) -> None:
        """A node that gets nothing, and is not known to stand still, is too slow."""
        simulation = Simulation(nodes=3)
        simulation.cluster.network.pause(simulation.cluster.processes[0].boot_id)
        history: list[Op] = list(parse("put node=n0; advance milliseconds=1500"))
        self.assertEqual(self.violated(simulation, history), "answers")

    def test_an_unsure_answer_in_health(self) -> None:
        """Nothing is wrong, so nothing may be flagged."""
        # So small a queue may be dropped: no write waits for another copy.
        simulation = Simulation(Settings(push_queue_versions_max=2), nodes=3)
        node = simulation.cluster.nodes[simulation.names[0]]
        node.replica.lacks = lambda key, vector: {}  # type: ignore[method-assign] # a node that never waits
        node.replication.pushes._send_next = lambda peer, queue: None  # type: ignore[method-assign] # and no push reaches a peer
        for name in simulation.names[1:]:
            other = simulation.cluster.nodes[name]
            other.replication.pushes._send_next = lambda peer, queue: None  # type: ignore[method-assign] # as above
        history: list[Op] = list(
            parse("put node=n1; advance milliseconds=100; get node=n0")
        )
        self.assertEqual(self.violated(simulation, history), "staleness")


class ShrinkTests(SynchronousTestCase):
    """A violation becomes a script of a few lines."""

    def test_what_is_not_needed_is_left_out(self) -> None:
        """Only what makes it fail stays, in its order."""
        history: list[Op] = [("advance", n) for n in range(40)]
        wanted = [("advance", 7), ("advance", 31)]

        def fails(less: list[Op]) -> bool:
            return all(op in less for op in wanted)

        self.assertEqual(shrunk(history, fails), wanted)

    def test_a_run_that_ends_well_stays_as_it_is(self) -> None:
        """There is nothing to shrink."""
        plan = draw(3, ["merging"])
        self.assertEqual(shrink(plan, "sessions", ShrinkBudget(math.inf)), plan)

    def test_a_violation_is_told_with_all_that_is_needed(self) -> None:
        """
        A report has the seed, the checker, the history, and the command to replay it.
        """
        order = RunOptions(seed=3, runs=1, faults=("loss", "views"))
        plan: Plan = draw(3, ["merging"], order.faults)
        broken = FailedHistory(plan, "sessions", "something is wrong")
        shorter, trace = explain(broken, ShrinkBudget(math.inf))
        text = "\n".join(violation(shorter, trace, order))
        assert isinstance(shorter.plan, Plan)
        self.assertGreater(len(shorter.plan.history), 0)
        for words in (
            "VIOLATION of sessions, seed 3",
            "something is wrong",
            *shorter.plan.lines(),
        ):
            self.assertIn(words, text)
        self.assertIn("kvs simulate --runs 1 --seed 3 --only loss --only views", text)
        self.assertIn(f"history=parse({spell(*shorter.plan.history)!r}))", text)
        self.assertTrue(any("Hello" in line for line in trace))
        self.assertEqual(command(RunOptions(seed=1, runs=1), 9).split()[-1], "9")


class ShrinkLimitTests(SynchronousTestCase):
    """Each try takes 2 s, and a history fails if it has two certain operations."""

    NEEDED = (("advance", 7), ("advance", 31))
    PLAN = Plan(
        seed=3,
        nodes=3,
        k=3,
        knobs=tuple((f"knob{n}", 1) for n in range(8)),
        history=tuple(("advance", n) for n in range(64)),
    )

    def setUp(self) -> None:
        self.clock = Clock()
        self.told: list[str] = []
        self.patch(histories, "run", self.fake_run)
        self.patch(runner, "run", self.fake_run)

    def fake_run(self, plan: Plan, observe: object = None) -> None:
        self.clock.advance(2)
        if set(self.NEEDED) <= set(plan.history) and ("knob5", 1) in plan.knobs:
            raise Violation("sessions", "wrong")

    def explain(self, limit_s: float) -> tuple[Plan, list[str]]:
        """Return the shrunk plan, and its report."""
        budget = ShrinkBudget(limit_s, self.told.append, self.clock.seconds)
        shorter, trace = explain(FailedHistory(self.PLAN, "sessions", ""), budget)
        self.assertEqual(shorter.what, "sessions: wrong")
        assert isinstance(shorter.plan, Plan)
        return shorter.plan, violation(shorter, trace, RunOptions(seed=3, runs=1))

    def test_enough_time(self) -> None:
        """The report then has no note about the limit."""
        plan, report = self.explain(1000)
        self.assertEqual((plan.history, plan.knobs), (self.NEEDED, (("knob5", 1),)))
        self.assertNotIn(CUT_SHORT, report)

    def test_the_shortest_history_so_far_is_reported(self) -> None:
        """The report says that a shorter one may exist."""
        plan, report = self.explain(6)
        self.assertEqual(plan.history, self.PLAN.history[:32])
        self.assertIn(CUT_SHORT, report)

    def test_the_limit_holds_in_each_phase(self) -> None:
        """Operations, arguments and knobs share it.  One more run makes the trace."""
        self.explain(math.inf)
        for limit_s in range(0, int(self.clock.seconds()) - 2, 2):
            began = self.clock.seconds()
            self.assertIn(CUT_SHORT, self.explain(limit_s)[1])
            self.assertEqual(self.clock.seconds() - began, limit_s + 2)

    def test_the_limit_holds_for_a_comparison(self) -> None:
        """The try that finds the wrong key counts, too."""
        plan = draw_comparison(1, tuple(FAULTS))

        def wrong_key(less: ComparisonPlan) -> str | None:
            self.clock.advance(2)
            return next(one.key for one in plan.commands if one.key)

        self.patch(shrinking, "_wrong_key", wrong_key)
        budget = ShrinkBudget(4, now=self.clock.seconds)
        shorter = shrinking.shrink_comparison(plan, budget)
        self.assertLess(len(shorter.commands), len(plan.commands))
        self.assertEqual((self.clock.seconds(), budget.is_cut_short), (4, True))

    def test_progress_is_shown(self) -> None:
        """A line comes after the first try that ends 5 s after the last line."""
        self.explain(18)
        self.assertEqual(
            self.told,
            [
                "shrinking: 32 operations left after try 3, 6 s",
                "shrinking: 32 operations left after try 6, 12 s",
                "shrinking: 16 operations left after try 9, 18 s",
            ],
        )

    def test_ctrl_c_reports_the_shortest_history_so_far(self) -> None:
        """The try under way still counts."""
        self.clock.callLater(5, signal.raise_signal, signal.SIGINT)
        plan, report = self.explain(1000)
        self.assertEqual(plan.history, self.PLAN.history[:32])
        self.assertIn(CUT_SHORT, report)

    def test_the_command_takes_the_limit(self) -> None:
        """With no time, it prints the original history."""
        self.patch(runner, "_prepare_process", lambda: None)
        self.patch(runner, "plan_of", lambda *_: self.PLAN)
        for words, length in ((), 2), (("--shrink-minutes", "0"), 64):
            status, output = ask("--runs", "1", *words)
            self.assertEqual(status, 1)
            self.assertEqual(output.count("\n  advance"), length)
            self.assertEqual(CUT_SHORT in output, bool(words))
        self.assertEqual(ask("--shrink-minutes", "nan")[0], 2)


class CommandTests(SynchronousTestCase):
    """What users call."""

    def test_tells_what_was_run(self) -> None:
        """The command prints the seed first, and then what has happened."""
        status, output = ask("--runs", "2", "--seed", "5", "--plain")
        self.assertEqual(status, 0, output)
        self.assertEqual(output.splitlines()[0], "seed 5")
        for words in ("histories", "virtual hours", "slowest answer", "one-way-cut"):
            self.assertIn(words, output)

    def test_a_checker_that_excuses_too_much(self) -> None:
        """The run fails only if the user has asked for a share."""
        words = ("--runs", "6", "--seed", "1", "--merging", "--only", "partition")
        self.assertEqual(ask(*words)[0], 0)
        status, output = ask(*words, "--min-judged", "100")
        self.assertEqual(status, 1)
        self.assertIn("answers: decisions has judged only", output)
        self.assertEqual(ask("--min-judged", "101")[0], 2)

    def test_a_search_can_go_on(self) -> None:
        """
        A search that keeps going names the seed of each history that breaks a promise.
        """

        def fail(plan: Plan) -> NoReturn:
            raise Violation("sessions", "wrong")

        self.patch(runner, "run", fail)
        told: list[str] = []
        for keeps_going, seeds in (False, [4]), (True, [4, 5, 6]):
            result = run_all(
                RunOptions(seed=4, runs=3, keeps_going=keeps_going), told.append
            )
            self.assertEqual([one.plan.seed for one in result.broken], seeds)
        self.assertEqual(told[-1], "seed 6 breaks a promise: sessions: wrong")

    def test_a_search_ends_with_the_failing_seeds_of_each_checker(self) -> None:
        def fail(plan: Plan, *_: object) -> None:
            raise Violation("sessions" if plan.seed % 2 else "clears", "wrong")

        self.patch(runner, "run", fail)
        search = "--runs=7", "--seed=4", "--small", "--shrink-minutes=0"
        status, output = ask(*search, "--keep-going")
        ending = [
            "failing seeds, by checker:",
            "clears: 4 6 8 10",
            "sessions: 5 7 9",
            "to shrink one of them: kvs simulate --runs 1 --seed SEED --small",
        ]
        self.assertEqual((status, output.splitlines()[-4:]), (1, ending))

    def test_faults_can_be_listed_and_left_out(self) -> None:
        """Every fault has a name and a sentence."""
        status, output = ask("--faults")
        self.assertEqual(len(output.splitlines()), len(FAULTS))
        words = [word for name in FAULTS for word in ("--without", name)]
        status, output = ask("--runs", "2", "--seed", "1", "--plain", *words)
        self.assertEqual(status, 0)
        self.assertIn(f"{'loss':<16}{0:>14}", output)
        self.assertEqual(ask("--only", "rain")[0], 2)
        self.assertEqual(ask("--only", "loss", "--without", "loss")[0], 2)
        self.assertEqual(ask("--only", "loss", "--no-faults")[0], 2)

    def test_processes_end_with_the_one_that_started_them(self) -> None:
        """Worker processes end even if their parent is killed and cannot end them."""
        environ = {**os.environ, "PYTHONPATH": ROOT}
        # It ends when all who write to the pipe have.
        subprocess.run(
            [sys.executable, "-c", ORPHANING],
            env=environ,
            check=True,
            timeout=120,
            stdout=subprocess.PIPE,
        )

    def test_histories_are_freed(self) -> None:
        """No node outlives its history, since its disk would keep files open."""
        environ = {**os.environ, "PYTHONPATH": ROOT}
        command = [sys.executable, "-c", COUNTING_NODES]
        self.assertEqual(
            subprocess.check_output(command, env=environ).split()[-1], b"0"
        )

    def test_the_seed_decides_everything(self) -> None:
        """One process and two, which hash text differently, run the same histories."""
        traces = set()
        words = ("simulate", "--runs", f"{runner.BATCH + 1}", "--seed", "1", "--jobs")
        for number in ("1", "2"):
            output = subprocess.check_output(
                [sys.executable, "-m", "twisted_kvs", *words, number],
                env={**os.environ, "PYTHONHASHSEED": number, "PYTHONPATH": ROOT},
                stderr=subprocess.DEVNULL,
                text=True,
            )
            lines = [x for x in output.splitlines() if not x.startswith("took")]
            self.assertTrue(any(line.startswith("trace") for line in lines))
            traces.add("\n".join(lines))
        self.assertEqual(len(traces), 1, traces)

    def test_a_trace_goes_to_a_file(self) -> None:
        """
        A run that breaks no promise leaves no trace file, and a bad path is refused.
        """
        path = Path(self.mktemp())
        words = ("--seed", "1", "--plain", "--no-faults", "--trace")
        self.assertEqual(ask("--runs", "2", *words, str(path))[0], 0)
        self.assertFalse(path.exists())
        # As /dev/stdout is one.
        (link := Path(self.mktemp())).symlink_to("target")
        self.assertEqual(ask("--runs", "1", *words, str(link))[0], 0)
        self.assertTrue(link.is_symlink())
        status, output = ask("--runs", "2", "--trace", str(path / "no" / "such"))
        self.assertEqual(status, 2)
        self.assertNotIn("seed", output)
        self.assertIn("No such file", output)

    def test_an_interrupted_run_says_so(self) -> None:
        """After Ctrl-C, a run reports the histories so far, and no broken promise."""
        self.patch(runner, "BATCH", 1)
        told: list[str] = []
        self.patch(runner, "PROGRESS_EVERY_S", 0)

        def press_at_first_progress(line: str) -> None:
            told.append(line)
            if len(told) == 1:
                signal.raise_signal(signal.SIGINT)

        result = run_all(RunOptions(seed=1, runs=5), press_at_first_progress)
        self.assertTrue(result.interrupted)
        self.assertEqual(result.broken, [])
        self.assertEqual(result.totals.histories, 1)
        self.assertTrue(any("interrupted" in line for line in told), told)
