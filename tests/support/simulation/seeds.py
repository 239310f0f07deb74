"""Finds a seed for a history whose situation depends on the timing of messages."""

from __future__ import annotations

from collections.abc import Callable


def some_seed_shows(shows: Callable[[int], object], seeds: int) -> bool:
    """
    Run a history with one seed after the other, until it shows its situation.

    Every run is checked, so a broken promise ends the search with its exception.

    :param shows: runs the history with a seed; returns whether the situation arose.
    :param seeds: how many seeds to try at most.
    """
    return any(shows(seed) for seed in range(seeds))
