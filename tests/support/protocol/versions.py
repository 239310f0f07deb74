"""Versions that tests make by hand."""

from __future__ import annotations

from twisted_kvs.core.causality import Actor, make_actor
from twisted_kvs.core.names import parse_name
from twisted_kvs.core.versions import Antichain, Version, winner

A, B, C = (make_actor(parse_name(f"10.0.0.{n}:80"), n) for n in (1, 2, 3))


def version(
    actor: Actor,
    counter: int,
    ts: int,
    past: dict[Actor, int] | None = None,
    *,
    key: str = "k",
) -> Version:
    """Make a version whose value names it."""
    name = {A: "a", B: "b", C: "c"}[actor]
    return Version(actor, counter, key, f'"{name}{counter}"'.encode(), ts, past or {})


def shown(siblings: Antichain) -> bytes | None:
    """Return what a read shows."""
    best = winner(siblings)
    return None if best is None else best.value
