"""
The sites of a cluster, and the distance between them.

Rule: R39, sites.
"""

from __future__ import annotations

from dataclasses import dataclass

FAR_S = 0.05
"""The round trip in seconds above which a peer counts as far.  A Redis reply that has
not waited for another site must be faster than this."""


@dataclass(frozen=True, slots=True)
class Sites:
    """The placement of a history's machines at sites."""

    letters: str
    """The site of each node as a letter, in the order of the first view: ``"aabb"`` is
    two sites of two nodes each.  Further nodes begin again with the first letter."""
    round_trip_ms: int
    named: bool = True
    """Whether the nodes get ``KVS_SITE``; if not, they only experience the delay."""

    def __str__(self) -> str:
        unnamed = "" if self.named else " without KVS_SITE"
        return f"sites {self.letters} {self.round_trip_ms} ms apart{unnamed}"
