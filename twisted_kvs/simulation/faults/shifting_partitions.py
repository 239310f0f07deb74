"""
Partitions that follow each other without a pause, so that absences overlap.

Rule: R46, absent members.
"""

from __future__ import annotations

from twisted_kvs.simulation.testbed import Testbed, operation

from .injector import FaultInjector


class ShiftingPartitions:
    """Changes which nodes reach each other, and waits for the consequences."""

    def __init__(self, testbed: Testbed, injector: FaultInjector) -> None:
        self._testbed, self._injector = testbed, injector

    @operation
    def shift_partition(self, node: int, shape: str) -> None:
        """
        Replace the partition by another one.

        :param shape: ``alone`` cuts the node off, ``pair`` also takes the next node to
            its side, ``bridge`` cuts only the connection between these two, and ``too``
            cuts the node off while the earlier partition stays.
        """
        injector, count = self._injector, len(self._testbed.names)
        if shape != "too":
            injector.heal()
        if shape == "bridge":
            injector.cut(node, node + 1)
        else:
            other = node + (shape == "pair")
            injector.partition(1 << node % count | 1 << other % count)

    @operation
    def await_absence(self) -> None:
        """Wait until compaction has gone on without the members that are cut off."""
        settings = self._testbed.cluster.settings
        absent_s = max(settings.blocked_after_s, settings.dead_after_s)
        pass_s = max(settings.compact_interval_s, settings.gossip_interval_s)
        self._testbed.cluster.advance(absent_s + 2 * pass_s)
