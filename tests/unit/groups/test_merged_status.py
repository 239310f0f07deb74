"""The status of a machine, from those of its groups."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.support.statuses import DEAD, NODE, PEER, status_with
from twisted_kvs.core.status import GroupStatuses, SilentGroup, Status
from twisted_kvs.groups.merged_status import machine_status


def machine_of(*groups: Status | SilentGroup) -> Status:
    """Return the status of a machine with these groups."""
    return machine_status(GroupStatuses(groups))


class MergeTests(SynchronousTestCase):
    """``machine_status``."""

    def test_a_long_outage(self) -> None:
        """A machine shows the earliest time, and its groups fill one disk together."""
        machine = machine_of(
            *(
                status_with(
                    compaction={"blocked_since": {DEAD: n}, "waiting_bytes": n},
                    disk={"free_bytes": 6000, "growth_bytes_per_s": n},
                    no_primary_s=no_primary_s,
                )
                for n, no_primary_s in ((200, None), (100, 5.0))
            )
        )
        self.assertEqual(machine.compaction.blocked_since, {DEAD: 100})
        self.assertEqual(machine.compaction.waiting_bytes, 300)
        self.assertEqual(machine.disk.full_in_s, 20)
        self.assertEqual(machine.no_primary_s, 5.0)

    def test_a_proxy_does_not_count_as_lagging(self) -> None:
        """A member's standing is that of the groups in which it is a replica."""
        machine = machine_of(
            status_with(
                role="proxy",
                standing="lagging",
                replicas=[DEAD],
                peers={PEER: {"standing": "lagging"}},
            ),
            status_with(standing="provisional", peers={PEER: {"equal": True}}),
            status_with(peers={PEER: {"equal": True}}),
        )
        self.assertEqual((machine.role, machine.standing), ("replica", "provisional"))
        self.assertEqual(machine.replicas, [NODE, DEAD, PEER])
        peer = machine.peers[PEER]
        self.assertEqual((peer.standing, peer.equal), ("serving", True))

    def test_a_machine_with_one_answer_is_no_group(self) -> None:
        machine = machine_of(SilentGroup(0, "silent"), status_with(group=1))
        self.assertIsNone(machine.group)
        self.assertEqual([one.group for one in machine.groups], [0, 1])
