"""A HyperLogLog that is changed step by step equals one that is decoded anew."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.crdt.hyperloglog import REGISTERS, HyperLogLog, to_value


class ChangeTests(SynchronousTestCase):
    """From the sparse form to the dense one."""

    def test_value_and_estimate_stay_right(self) -> None:
        changed, added = HyperLogLog(bytes(REGISTERS)), 0
        for count in [1, 1, 3, 200] * 10:
            before, estimate = changed, changed.estimate()
            changed = changed.plus(b"%d" % n for n in range(added, added + count))
            added += count
            self.assertEqual(changed.value, to_value(changed.registers))
            anew = HyperLogLog(changed.registers)
            self.assertEqual(changed.estimate(), anew.estimate())
            self.assertApproximates(changed.estimate(), added, added / 40)
            self.assertEqual(before.estimate(), estimate)
