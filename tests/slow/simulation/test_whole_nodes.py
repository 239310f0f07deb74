"""The property of ``test_convergence.py`` in long histories of whole nodes."""

from __future__ import annotations

from tests.support.simulation import histories as ops
from tests.support.simulation.history_case import WholeNodeCase


class WholeNodeTests(WholeNodeCase):
    """Replicas are demoted, and drop their data."""

    drawn = 3
    seeds = 8

    def test_partitions_and_failovers_interrupt_transfers(self) -> None:
        events = self.assert_converges(
            ops.REQUESTS | ops.CUTS | ops.FAILOVERS,
            ops.NOISE,
            ops.KILLS,
            ops.CLOCKS,
            size=100,
        )
        self.assert_happened(events, dropped_all_data=30)
