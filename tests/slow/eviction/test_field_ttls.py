"""The TTLs of a hash's fields are no TTL of its key for eviction (R45, R63)."""

from __future__ import annotations

from typing import Any

from tests.support.eviction.capped import CAP, VALUE, CappedCase
from twisted_kvs.eviction import evictor
from twisted_kvs.storage.api import OUTLINES_MAX

COUNT = 4 * OUTLINES_MAX


class FieldTests(CappedCase):
    """Hashes whose versions expire with their only field."""

    def begin(self, policy: str, **tuned: Any) -> None:
        """Write more hashes than one slice of eviction examines."""
        self.patch(evictor, "SLICE_QUERIES", 1)
        self.patch(evictor, "TURN_SLICES", 1)
        self.start_capped(policy, **tuned)
        self.ask("MULTI")
        for number in range(COUNT):
            self.ask("HSETEX", f"h{number}", "EX", 1000, "FIELDS", 1, "f", 1)
        self.ask("EXEC")

    def test_many_that_expire_first(self) -> None:
        """``volatile-ttl`` keeps them, and gets past them to the keys with a TTL."""
        self.begin("volatile-ttl", data_bytes_max=2 * CAP, compact_pause_s=0.5)
        self.fill("page", 80, "EX", 5000)
        self.restart(0, data_bytes_max=CAP)
        self.cluster.advance(20)
        self.assertLessEqual(self.figures()["bytes"], CAP)
        self.assertEqual(len(self.held("h")), COUNT)

    def test_the_cap_holds(self) -> None:
        """A new TTL of a field does not let a full node take more data."""
        self.begin("volatile-random", compact_pause_s=0.1)
        self.ask("SET", "large", VALUE * 30)
        self.cluster.advance(5)
        for number in range(3):
            self.assert_refused(self.ask("SET", f"new{number}", VALUE), "OOM")
            self.assertEqual(self.ask("HEXPIRE", "h0", 1000, "FIELDS", 1, "f"), [1])
