"""Small histories: faults at the n-th commit or message, and the probes at the end."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulation.command import ask
from twisted_kvs.simulation.checks.monitor import Monitor
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.histories import BRISK, SMALL_HISTORY, Plan, run
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.runner import (
    LARGE_EVERY,
    LARGE_HISTORY,
    RunOptions,
    plan_of,
)
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.small_histories import SMALL_FORMS, STRIKES, draw_small
from twisted_kvs.simulation.world.redis_client import SimulatedRedisClient


class AmbushTests(SynchronousTestCase):
    """Two replicas; a client writes at the second."""

    def setUp(self) -> None:
        self.simulation = Simulation(BRISK, nodes=2, k=2, keys=1)
        self.cluster, self.names = self.simulation.cluster, self.simulation.names

    def put(self, *ambush: object) -> None:
        for op in ("ambush", *ambush), *parse("put node=n1; advance milliseconds=100"):
            self.simulation.step(op)

    def test_it_strikes_a_commit_in_flight(self) -> None:
        """The commit has begun with room on the disk, and fails."""
        self.put("commit", 1, "full-disk", 500, 0)
        refused = [self.cluster.disks[name].refused > 0 for name in self.names]
        self.assertEqual(refused, [False, True])

    def test_it_counts(self) -> None:
        """The second commit is that of the copy; the fault ends by itself."""
        self.put("commit", 2, "crash", 500, 0)
        self.assertEqual(list(self.cluster.nodes), self.names[1:])
        self.simulation.step(("recover", 0))
        self.assertEqual(set(self.cluster.nodes), set(self.names))

    def test_it_can_miss(self) -> None:
        """Then it does not strike later either."""
        self.put("commit", 3, "crash", 500, 0)
        self.simulation.run(
            parse("recover milliseconds=0; put node=n1; advance milliseconds=100")
        )
        self.assertEqual(self.simulation.events["ambush"], 0)

    def test_a_rollback_in_the_step_of_an_early_answer(self) -> None:
        """The oracle learns of that write, although nothing else has shown it."""
        hooks = "_on_batch", "_on_commit", "_on_send"
        for method in *hooks, "on_time_step", "record_writes":
            self.patch(Monitor, method, lambda *_: None)
        simulation = Simulation(replace(BRISK, redis_commit_ms=500), nodes=1, k=1)
        [process] = simulation.cluster.processes
        line = SimulatedRedisClient(simulation.cluster, process.ports.redis)
        self.assertEqual(line.ask("SET", "k", 1), "OK")
        self.assertNotIn("k", simulation.oracle.by_key)
        process.node.committer.before_rollback()
        self.assertIn("k", simulation.oracle.by_key)

    def test_a_jam_holds_a_message_until_after_compaction(self) -> None:
        """The push has left before the jam, and arrives when its key is gone."""
        self.put("message", 1, "mute", 500, 0)
        self.assertEqual(self.cluster.versions(self.names[0]), {})
        seen: list[object] = []
        self.cluster.network.late.append(
            lambda: seen.extend(map(self.cluster.versions, self.names))
        )
        self.simulation.run(parse("recover milliseconds=3000; delete_all"), brief=True)
        self.assertEqual(seen, [{}, {}])
        self.assertGreater(self.simulation.events["delivered late"], 1)
        self.assertEqual(self.simulation.events["deleted"], 1)


class DrawTests(SynchronousTestCase):
    """What a seed and the flags decide."""

    def count_small(self, *modes: str) -> int:
        order = RunOptions(seed=0, runs=None, modes=modes)
        plans = [plan_of(seed, order) for seed in range(LARGE_EVERY)]
        return sum(isinstance(p, Plan) and SMALL_HISTORY in p.modes for p in plans)

    def test_flags_choose_the_size(self) -> None:
        """The flag of a mode alone gives large histories, which can mix modes."""
        self.assertEqual(self.count_small(), LARGE_EVERY - 1)
        self.assertEqual(self.count_small(SMALL_HISTORY, "queues"), LARGE_EVERY)
        self.assertEqual(self.count_small(LARGE_HISTORY), 0)
        self.assertEqual(self.count_small("queues"), 0)

    def test_flags_that_exclude_each_other(self) -> None:
        """No small history has groups, or a control."""
        for flag in "--large", "--groups", "--control":
            status, output = ask("--small", flag)
            self.assertEqual(status, 2)
            self.assertIn("cannot be combined", output)

    def test_everything_is_drawn(self) -> None:
        """Each command of each feature, and each fault."""
        ops = [op for seed in range(300) for op in draw_small(seed).history]
        self.assertLessEqual({one.name for one in SMALL_FORMS}, {op[0] for op in ops})
        self.assertEqual({op[3] for op in ops if op[0] == "ambush"}, set(STRIKES))

    def test_only_what_is_allowed_strikes(self) -> None:
        """``--only`` and ``--without`` hold for ambushes, too."""
        for name in FAULTS:
            ops = [op for n in range(5) for op in draw_small(n, (), [name]).history]
            needed = {STRIKES[str(op[3])] for op in ops if op[0] == "ambush"}
            self.assertLessEqual(needed, {name})


class StrikeTests(SynchronousTestCase):
    """Each fault of an ambush."""

    def test_it_happens(self) -> None:
        """The counter of its kind shows an effect, and the history ends well."""
        events = {"deaf": "lost", "mute": "lost", "power-cut": "power cut"}
        for how, kind in STRIKES.items():
            history = ("ambush", "commit", 1, how, 1100, 0), *parse("witness draw=1")
            plan = Plan(
                seed=1,
                modes=(SMALL_HISTORY,),
                nodes=3,
                k=3,
                commit_ms=50,
                history=(
                    *parse("advance milliseconds=2000"),
                    *history,
                    *parse("recover milliseconds=3000"),
                ),
            )
            event = events.get(how, FAULTS[kind].event)
            self.assertGreater(run(plan).events[event], 0, how)
