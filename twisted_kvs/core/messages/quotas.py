"""
A quota, as a node sends it to the primary.

A quota limits the bytes of some reserved keys.  It travels with each of their owner's
writes, and the primary checks it.  So a changed quota holds from the next write on.

Rule: R45, eviction.
"""

from __future__ import annotations

from msgspec import Struct


class Holding(Struct, frozen=True, array_like=True):
    """Keys whose bytes are counted together, in stored form."""

    key: str
    prefixes: tuple[str, ...] = ()

    def __contains__(self, key: str) -> bool:
        return key == self.key or key.startswith(self.prefixes)


class Quota(Struct, frozen=True, array_like=True):
    """How many bytes some holdings may have together."""

    name: str
    """The owner's name for the quota; a refusal shows it."""
    bytes_max: int
    """0 if the holdings are only measured."""
    holdings: tuple[Holding, ...]
    """The write at hand goes to the first holding."""
    replaces: Holding | None = None
    """For a part of a large value: the old value, whose size the parts may add."""


class UsageQuestion(Struct, frozen=True, array_like=True):
    """Asks how much of some quotas is used."""

    quotas: tuple[Quota, ...]
    age_max_s: float
    """The primary counts again if its count is older than this, and if it has time."""


class QuotaUsage(Struct, frozen=True, array_like=True):
    """The answer to a ``UsageQuestion`` for one quota."""

    bytes: int | None
    """None until all its holdings are measured."""
    is_counting: bool
    """Whether a newer count will follow."""
