"""Which group has a key."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.slots import COUNTS, SlotRange, slot_of, slot_of_key


class SlotTests(SynchronousTestCase):
    """Slots, and the groups that have them."""

    def test_as_redis(self) -> None:
        """Keys have the slots that CLUSTER KEYSLOT of Redis gives them."""
        known = {
            b"123456789": 0x31C3,
            b"foo": 12182,
            b"{foo}.bar": 12182,
            b"x{foo}{bar}": 12182,
            b"foo{}{bar}": 8363,
            b"foo{{bar}}zap": 4015,
            b"": 0,
        }
        self.assertEqual({name: slot_of(name) for name in known}, known)

    @given(st.binary(max_size=20), st.integers(0, 15))
    def test_any_database(self, name: bytes, database: int) -> None:
        """A name has its slot however it is stored."""
        self.assertEqual(slot_of_key(stored_key(database, name)), slot_of(name))

    @given(st.text(st.characters(categories=["L", "P"]), min_size=1))
    def test_splits_keep_keys(self, key: str) -> None:
        """One group has a key, and it was cut from the one that had the key before."""
        labels: list[int] = []
        for groups in COUNTS:
            [slot_range] = [one for one in SlotRange.all_of(groups) if one.has(key)]
            labels.insert(0, slot_range.label)
            self.assertEqual(slot_range.lineage, labels)
            self.assertIn(slot_of_key(key), slot_range.slots)
