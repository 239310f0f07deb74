"""
A mutation breaks one rule of ``docs/internals/protocol.md`` with a patch.

Its *killer* fails with the patch, and passes without it: a test, or a history.

Invariant: this module and the ``broken_*`` modules do not import the package, because a
patch must be in place before that.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, TypeAlias

SEEDS = (1, 2, 3)
USUAL: dict[str, Any] = {"nodes": 4, "k": 2, "settings": "brisk", "modes": ()}
"""Nodes 0 and 1 are replicas, 2 and 3 proxies."""


class History:
    """A ``Plan`` of the simulator, with operations such as ``"kill node=n0"``."""

    def __init__(
        self, operations: str, *, seeds: tuple[int, ...] = SEEDS, **cluster: Any
    ) -> None:
        """
        :param seeds: one of them must break a promise.  There are several, because any
            change to the package can shift the random delays of a seed.
        :param cluster: the fields of the plan that differ from ``USUAL`` or from their
            defaults; ``sites`` is a tuple.
        """
        self.operations, self.seeds = operations, seeds
        self.cluster = USUAL | cluster


class Search:
    """Stands in for a killer until one is found in drawn histories of these modes."""

    def __init__(self, *modes: str) -> None:
        self.modes = modes


Killer: TypeAlias = str | History | Search
"""A text is the full name of a test."""


@dataclass(frozen=True, slots=True)
class Mutation:
    """One way to break one rule."""

    rule: str
    says: str
    """What the patched package does wrong."""
    old: str
    """
    The package, without the simulator, contains this text exactly once.  It is code,
    with no part of a comment or docstring.
    """
    new: str
    killer: Killer
    also: tuple[tuple[str, str], ...] = ()
    """Further pairs of old and new text."""

    def __str__(self) -> str:
        """Return rule and description."""
        return f"{self.rule}: {self.says}"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a killer."""

    caught: bool
    what: str = ""
    """The test or checker that has failed, or the error; empty if all has passed."""
    seed: int | None = None
    """That of the stored history which has failed."""
