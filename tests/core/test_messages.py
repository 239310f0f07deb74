"""What a replica asks its storage to do."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.messages import MESSAGE_BYTES_MAX, Standing
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import VALUE_BYTES_MAX


class LimitTests(SynchronousTestCase):
    """How the limits of messages go together."""

    def test_the_greatest_parts_fit_into_a_message(self) -> None:
        """A part, a batch and a single greatest version stay below the limit."""
        settings = Settings()
        room = MESSAGE_BYTES_MAX - VALUE_BYTES_MAX
        self.assertGreater(room, settings.delta_part_bytes_max)
        self.assertGreater(room, settings.push_batch_bytes_max)
        self.assertGreaterEqual(VALUE_BYTES_MAX, settings.value_bytes_max)

    def test_standings_are_ordered(self) -> None:
        """A serving node has caught up further than a provisional one."""
        ordered = sorted(Standing)
        self.assertEqual(
            ordered, [Standing.LAGGING, Standing.PROVISIONAL, Standing.SERVING]
        )
