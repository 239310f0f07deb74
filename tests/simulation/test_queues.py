"""Histories of producers and consumers: ``kvs simulate --queues``."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.test_runner import ask
from twisted_kvs.simulation.report import command
from twisted_kvs.simulation.runner import Order, run_seeds


class QueueHistoryTests(SynchronousTestCase):
    """The mode runs, and excuses nothing without a reason."""

    def test_the_command(self) -> None:
        """It can be combined with sites and groups, and a report says so."""
        flags = "--groups --sites --queues"
        status, output = ask("--runs", "2", "--seed", "1", *flags.split())
        self.assertEqual(status, 0, output)
        self.assertIn("lists: none lost", output)
        order = Order(seed=1, runs=1, groups=True, sites=True, queues=True)
        self.assertIn(flags, command(order, 1))
        self.assertEqual(ask("--queues", "--merging")[0], 2)

    def test_healthy_sites_are_no_excuse(self) -> None:
        """Without faults every case is judged, and a seed gives the same messages."""
        order = Order(seed=0, runs=3, faults=(), sites=True, queues=True)
        totals, broken = run_seeds(range(3), order)
        self.assertEqual(broken, [])
        self.assertEqual({event for _, event in totals.verdicts}, {None})
        self.assertEqual(run_seeds(range(3), order)[0].trace, totals.trace)
