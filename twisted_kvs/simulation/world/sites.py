"""The sites of a simulated cluster, and the distance between them (R39)."""

from __future__ import annotations

from dataclasses import dataclass

FAR_S = 0.05
"""The round trip above which a peer is far.  A local reply is faster than this."""


@dataclass(frozen=True, slots=True)
class Sites:
    """Where the machines of one simulation run stand."""

    letters: str
    """The site of each node, in the order of the first view: ``"aabb"`` is 2 + 2.
    Further nodes begin again with the first letter."""
    round_trip_ms: int
    named: bool = True
    """Whether the nodes have ``KVS_SITE``; else only the distance is there."""

    def __str__(self) -> str:
        unnamed = "" if self.named else " without KVS_SITE"
        return f"sites {self.letters} {self.round_trip_ms} ms apart{unnamed}"
