"""Compiles a setting for the replica's record of majority writes."""

from __future__ import annotations

from twisted_kvs.core.keys.patterns import MatchingKeys


def compiled(patterns: tuple[str, ...]) -> MatchingKeys | None:
    """Return the keys that a setting chooses; None if it is empty."""
    return MatchingKeys(patterns) if patterns else None
