"""Histories of a link with small limits, so that a few keys take every path."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.selection import slow

from .histories.strategies import (
    FAULT_SCENARIOS,
    FAULTS,
    RESTORE_SCENARIOS,
    RESTORES,
    UPDATES,
    histories,
)
from .history_cases import HistoryCase


class WrittenTests(HistoryCase):
    """Histories that have shown a fault."""

    def test_a_delete_during_a_copy(self) -> None:
        """The link goes on if a large value is deleted between two of its parts."""
        rounds = [
            f"""
            delay seconds=0.05;
            write end={end} key=a kind=list;
            await_copy end={end} elements={elements};
            delete end={end} key=a;
            assert_copying end={end};
            wait seconds=2
            """
            for end in ("shop", "office")
            for elements in (3, 6)
        ]
        self.play("; ".join(rounds))

    def test_a_delete_after_a_mixed_copy(self) -> None:
        """The next value of that key does not count as busy, and appears whole."""
        replace_during_the_copy = """
            write end=shop key=a kind=list;
            wait seconds=0.15;
            write end=shop key=a kind=list
        """
        self.play(
            f"""
            delay seconds=0.05;
            {replace_during_the_copy};
            wait seconds=0.4;
            delete end=shop key=a;
            wait seconds=2;
            {replace_during_the_copy}
            """
        )


NODES, SEEDS = st.sampled_from([1, 2]), st.integers(0, 99)
few = settings(max_examples=max(settings().max_examples // 20, 2))
"""Each history starts two clusters, and lets them run for many seconds."""


@slow
class DrawnTests(HistoryCase):
    """Mirrors end equal and never lose a key; elements arrive once and in order."""

    @few
    @given(histories(FAULTS, FAULT_SCENARIOS), NODES, NODES, SEEDS)
    def test_faults(self, history: str, shops: int, offices: int, seed: int) -> None:
        """No cut, crash, partition or second link needs an operator."""
        self.play(history, shops, offices, seed)

    @few
    @given(
        histories(FAULTS, FAULT_SCENARIOS, RESTORES, RESTORE_SCENARIOS),
        NODES,
        NODES,
        SEEDS,
    )
    def test_restores(self, history: str, shops: int, offices: int, seed: int) -> None:
        """Only a choice deletes, repeats or loses, and no more than its hold counts."""
        self.play(history, shops, offices, seed)

    @few
    @given(
        histories(FAULTS, FAULT_SCENARIOS, RESTORES, RESTORE_SCENARIOS, UPDATES),
        NODES,
        SEEDS,
        st.sampled_from(["shop", "office"]),
    )
    def test_an_older_end(self, history: str, nodes: int, seed: int, end: str) -> None:
        """An end of the last release keeps these promises, also during an update."""
        self.play(history, nodes, nodes, seed, older=end)
