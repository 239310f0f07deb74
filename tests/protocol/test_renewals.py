"""R31: a renewal changes only the TTL of its value."""

from __future__ import annotations

from tests.protocol.history_case import HistoryCase


class RenewalTests(HistoryCase):
    """Renewals meet concurrent writes and other renewals."""

    def test_renewal_beside_its_value(self) -> None:
        """A counter keeps the TTL of a renewal that is concurrent with its value."""
        self.assert_passes(
            "change_crdts_at_all 0; wipe 0; change_crdts_at_all 734; "
            "change_crdts_at_all 576; delete_and_compact 0 0; move_crdt_session 1 0 0",
            seed=4100234,
            nodes=4,
            k=1,
            keys=2,
            brief=True,
        )
