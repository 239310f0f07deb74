"""
The quota of a shop, as a node of head office sends it to the primary.

A quota limits the bytes that one shop's link may store at head office.  It travels with
each write of that link, and the primary checks it.

Rule: R45, eviction.
"""

from __future__ import annotations

from msgspec import Struct


class Holding(Struct, frozen=True, array_like=True):
    """The keys that one rule of a shop fills at head office, in stored form."""

    key: str
    """A list, or the key under which a mirror builds its large values."""
    prefixes: tuple[str, ...] = ()

    def __contains__(self, key: str) -> bool:
        return key == self.key or key.startswith(self.prefixes)


class Quota(Struct, frozen=True, array_like=True):
    """How many bytes the holdings of a shop may have together."""

    shop: str
    bytes_max: int
    """0 if the shop has no quota, and is only measured."""
    holdings: tuple[Holding, ...]
    """
    The keys of each rule of the shop.  The write at hand goes to the first holding.
    """
    replaces: Holding | None = None
    """For a part of a large value: the old value, whose size the parts may add."""

    @property
    def reason(self) -> str:
        """Why a write is refused.  It has no numbers, so that it stays true."""
        return (
            f"{self.shop} would exceed its quota at head office; delete some of its "
            f"data, or raise the quota there: kvs link set {self.shop} --quota SIZE"
        )


class UsageQuestion(Struct, frozen=True, array_like=True):
    """Asks what some shops keep at head office."""

    quotas: tuple[Quota, ...]
    age_max_s: float
    """The primary counts again if its count is older than this, and if it has time."""


class ShopUsage(Struct, frozen=True, array_like=True):
    """The answer to a ``UsageQuestion`` for one shop."""

    bytes: int | None
    """None until all its holdings are measured."""
    is_counting: bool
    """Whether a newer count will follow."""
