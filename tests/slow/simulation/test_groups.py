"""Histories in which machines split into groups: ``kvs simulate --groups``."""

from __future__ import annotations

from click.testing import CliRunner

from tests.support.simulation.excuses.excuse_case import ExcuseCase
from twisted_kvs.cli.main import main
from twisted_kvs.simulation.drawing import draw
from twisted_kvs.simulation.faults.group_splits import MOMENTS
from twisted_kvs.simulation.histories import SMALL
from twisted_kvs.simulation.modes import LEADS_TO
from twisted_kvs.simulation.notation import parse
from twisted_kvs.simulation.report import command
from twisted_kvs.simulation.runner import RunOptions
from twisted_kvs.simulation.simulation import Simulation
from twisted_kvs.simulation.world.placement import Placement


class FamilyTests(ExcuseCase):
    """``kvs simulate --groups``."""

    def test_some_histories_end_well(self) -> None:
        """All of them have a split, and the summary counts it."""
        words = ["simulate", "--groups", "--runs", "3", "--seed", "1"]
        result = CliRunner().invoke(main, words)
        self.assertEqual(result.exit_code, 0, result.output)
        self.assertIn(f"{'split':<16}{3:>14}", result.output)
        self.assertIn(
            "--groups", command(RunOptions(seed=1, runs=1, modes=("groups",)), 1)
        )

    def test_every_group_is_followed(self) -> None:
        """The seed decides which one."""
        numbers = {Placement(seed).slot_range(4).number for seed in range(30)}
        self.assertEqual(numbers, {0, 1, 2, 3})

    def test_every_moment_is_awaited(self) -> None:
        """Each state that is worth a split is drawn, with a scenario leading to it."""
        ops = [op for seed in range(1000) for op in draw(seed, ["groups"]).history]
        self.assertEqual(
            {op[1] for op in ops if op[0] == "split_at_state"}, set(MOMENTS)
        )
        self.assertEqual(set(LEADS_TO), set(MOMENTS))

    def test_a_split_waits_for_its_moment(self) -> None:
        """Here for a full join that is not folded yet."""
        simulation = Simulation(SMALL, nodes=3, keys=1)
        simulation.step(("split_at_state", "fence", 2, 0))
        simulation.step(("advance", 700))
        self.assertEqual(simulation.events["split"], 0)
        simulation.run(parse("restore_deleted_key node=n0"), brief=True)
        self.assertEqual(simulation.events["split at: fence"], 1)
