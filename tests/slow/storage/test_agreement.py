"""
The store agrees with a model in any sequence of commits, snapshots and crashes.

The commits are those of a replica that writes, is pushed to, pulls deltas in parts from
another one that may have reaped, folds, forgets pasts or all, and crashes.  What must
be seen is computed beside, from the rules alone and without any index.
"""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.modelled_store import (
    SMALL_STEPS,
    ModelledStore,
    drawn_steps,
    keep_old_index,
)
from twisted_kvs.storage.sqlite import writing


class AgreementTests(SynchronousTestCase):
    """Runs the store through drawn histories."""

    @settings(max_examples=settings().max_examples // 3)
    @given(steps=drawn_steps(), has_old_index=st.booleans())
    def test_store_agrees_whatever_happens(
        self, steps: list[tuple[str, str, int, bool]], has_old_index: bool
    ) -> None:
        """The store shows what the model shows."""
        if has_old_index:
            keep_old_index(self)
        self.agree(steps)

    @settings(max_examples=settings().max_examples // 3)
    @given(steps=drawn_steps(SMALL_STEPS))
    def test_store_agrees_on_small_commits(
        self, steps: list[tuple[str, str, int, bool]]
    ) -> None:
        """
        The store agrees with the model, whenever the database gets the log's commits.
        """
        self.patch(writing, "ROWS_MAX", 4)
        self.agree(steps)

    def agree(self, steps: list[tuple[str, str, int, bool]]) -> None:
        """Run a history."""
        store = ModelledStore()
        try:
            for what, key, number, flag in steps:
                store.step(what, key, number=number, flag=flag)
                store.check()
            store.compare_snapshots()
        finally:
            store.end()
