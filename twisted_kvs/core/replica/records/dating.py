"""
The place in history that a second try gets; ``requests/second_tries.py`` has the case.

Rule: R22, repeated requests.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from twisted_kvs.core.causality import Dot, VersionVector, covers
from twisted_kvs.core.versions import Outline

from .writers import Writers


class Dating(NamedTuple):
    """How the versions of a second try differ from those of a new write."""

    ts: int
    """Their timestamp."""
    spared: Collection[Dot] = ()
    """The versions that they must not replace."""
    writers: Writers | None = None
    """New actors, if versions are spared: a write comes after all that the previous
    write of its actor came after."""


def pasts_without(
    versions: Iterable[Outline], spared: Collection[Dot]
) -> list[VersionVector]:
    """Return ``upto`` of each version that is not spared, and follows none that is."""
    vectors = [version.upto for version in versions]
    return [one for one in vectors if not any(covers(one, dot) for dot in spared)]
