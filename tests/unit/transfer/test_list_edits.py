"""The edits that turn one list into another."""

from __future__ import annotations

from array import array

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.transfer.live.list_edits import edits

_ELEMENTS = st.lists(st.integers(0, 3), max_size=30)


class EditTests(SynchronousTestCase):
    """Numbers stand for the digests of elements."""

    def cost(self, old: list[int], new: list[int]) -> int:
        """Check the edits, and return how many elements they write."""
        found, edited = edits(array("q", old), array("q", new)), list(old)
        for one in reversed(found):
            edited[one.old.start : one.old.stop] = new[one.new.start : one.new.stop]
        self.assertEqual(edited, new)
        return sum(len(one.new) for one in found)

    @settings(max_examples=100)
    @given(_ELEMENTS, _ELEMENTS)
    def test_any_lists(self, old: list[int], new: list[int]) -> None:
        """The edits are right, also if elements repeat."""
        self.cost(old, new)

    def test_few_changes(self) -> None:
        """Only new elements are written, wherever they are."""
        old = list(range(10_000))
        for new, cost in (
            (old, 0),
            ([*range(-3000, 0), *old[:4000]], 3000),
            ([*old[6000:], -1], 1),
            ([-1, -2, *old[3:]], 2),
            ([old[-1], *old[:-1]], 1),
            ([*old[:50], -1, *old[51:700], *old[701:900], -2, *old[900:]], 2),
        ):
            self.assertEqual(self.cost(old, new), cost)
