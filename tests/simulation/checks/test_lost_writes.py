"""The checkers know which disks have a write that was given up and has returned."""

from __future__ import annotations

import copy

from tests.protocol.test_lost_writes import HEALED_S, LostWriteCase


class CopyTests(LostWriteCase):
    """A write that returns gets a copy under a new actor (R28)."""

    def test_write_of_another_process_is_no_copy(self) -> None:
        """Found by seed 714101504: a write under the same name counted as the copy."""
        client, injector = self.lose(), self.simulation.injector
        dot = self.simulation.oracle.by_key["key"][-1].dot
        old_disk = self.replace_disk()
        self.client().put(self.names[2], "other", "of another process")
        self.assertTrue(self.flags(client))
        self.cluster.advance(HEALED_S)
        without_copy = self.cluster.disks[self.names[0]].copied()
        injector.partition(0b100)
        self.put_back(old_disk)
        # A second checker sees the whole return as one step of the simulation.
        checks = copy.copy(self.simulation.monitor.given_up)
        checks._known, checks._copied = dict(checks._known), {}
        injector.heal()
        self.cluster.advance(HEALED_S)
        checks.look()
        self.assertTrue(checks.has(self.cluster.disks[self.names[0]], dot))
        self.assertFalse(checks.has(without_copy, dot))
