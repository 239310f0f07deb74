"""
The one table that says how a node treats a key.

Rules: R45, eviction; R48, ordered keys and ids; R53, majority keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from .patterns import MatchingKeys, PatternSettings, sieve


class KeyRule(Struct, frozen=True, kw_only=True, gc=False):
    """How a node treats one key, or a step with several keys."""

    is_local: bool = False
    """Whether its commands run at the primary of the client's site.  If not, the key
    is ordered: they run at the cluster's primary."""
    needs_majority: bool = False
    """Whether most members must confirm its commands."""
    makes_ids: bool = False
    """Whether its increments return numbers that no other node returns."""
    is_spared: bool = False
    """Whether a node never removes its value to make room."""


ORDERED, LOCAL = KeyRule(), KeyRule(is_local=True)
# An eviction asks for no votes, and its node may be partitioned without knowing it.
MAJORITY = KeyRule(needs_majority=True, is_spared=True)


class KeyRules:
    """The rules of one node.  Each way to a key asks ``of`` or ``of_step``."""

    def __init__(
        self, patterns: PatternSettings, *, site: str, is_solitary: bool, mark: int
    ) -> None:
        self.has_local_keys = bool(site) or is_solitary
        self.home = site
        """The site whose primary gets the shortcuts; empty for the whole cluster."""
        self.has_majority_keys = bool(patterns.majority_keys)
        self.majority_mark = mark
        """A checksum that changes with the set of majority keys."""
        self._usual = LOCAL if self.has_local_keys else ORDERED
        self._ids, self._ordered, self._majority = map(MatchingKeys, patterns)
        self._may_match = sieve([one for kind in patterns for one in kind])

    def call_on_change(self, callback: Callable[[], None]) -> None:
        """Call a function now, and whenever the rules have changed."""
        callback()

    def of(self, key: str) -> KeyRule:
        """Return the rule of a stored key."""
        if self._may_match is None or not self._may_match(key):
            return self._usual
        needs_majority = key in self._majority
        return KeyRule(
            is_local=self.has_local_keys
            and not (needs_majority or key in self._ordered),
            needs_majority=needs_majority,
            makes_ids=key in self._ids,
            is_spared=needs_majority,
        )

    def of_step(self, keys: Sequence[str]) -> KeyRule:
        """Return ``MAJORITY``, ``ORDERED`` or ``LOCAL``: the first that a key needs."""
        if self._may_match is None or not any(map(self._may_match, keys)):
            return self._usual
        rules = list(map(self.of, keys))
        if any(one.needs_majority for one in rules):
            return MAJORITY
        return LOCAL if all(one.is_local for one in rules) else ORDERED
