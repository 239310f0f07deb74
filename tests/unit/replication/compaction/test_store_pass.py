"""When a pass of compaction may build on the last one."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.causality import EMPTY
from twisted_kvs.replication.compaction.store_pass import CompactionGoal


class GoalTests(SynchronousTestCase):
    """The stable vector stands still."""

    def test_removals_are_no_longer_kept(self) -> None:
        """The next pass scans the store for the emptied CRDTs that the last left."""
        last = CompactionGoal(EMPTY, seal=True, due=None, keeps_removals=True)
        self.assertTrue(last.needs_no_scan_after(last))
        self.assertFalse(last._replace(keeps_removals=False).needs_no_scan_after(last))
