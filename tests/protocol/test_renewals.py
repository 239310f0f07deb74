"""R31: a renewal changes only the TTL of its value."""

from __future__ import annotations

from tests.protocol.history_case import HistoryCase
from twisted_kvs.simulation.fault_kinds import FAULTS
from twisted_kvs.simulation.histories import draw, draw_merging, run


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

    def test_renewal_at_an_old_disk(self) -> None:
        """A stale node is excused for renewing a value whose delete it lost (R31)."""
        history = "put 0 0 0; advance 700; backup 0; delete 0 0 0; advance 12000; "
        history += "partition 1; restore 0; advance 4000; renew 0"
        self.assert_passes(history, seed=0, nodes=2, k=2, brief=True)

    def test_renewal_beside_a_sibling_from_the_future(self) -> None:
        """A CRDT may be gone if its new TTL is over by the clock of another node."""
        run(draw_merging(719100079, tuple(FAULTS)))

    def test_renewals_that_cancel_out(self) -> None:
        """They keep the timestamp of a value that is a millisecond old (R31)."""
        run(draw(337083927, tuple(FAULTS)))
