"""
The number of keys in each Redis database, which a store keeps up to date.

A key is counted while a listing shows it.  So internal keys are not counted, nor are
keys whose winner is a tombstone or has expired.

Rule: R24, lists.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TypeAlias

from msgspec import Struct

from twisted_kvs.core.formats.wire import Natural
from twisted_kvs.core.keys.databases import DATABASES, FIRST_PLAIN
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.versions import Load, Outlines, visible

_MODULUS = 2**63
Shown: TypeAlias = tuple[str, int]
"""A key with a value, and when that expires; 0: never."""


class KeyCount(Struct, frozen=True, array_like=True, gc=False):
    """How many keys a database has, and how many of them have a TTL."""

    keys: int = 0
    expiring: int = 0
    expires_ms: Natural = 0
    """The sum of the expiry times, modulo 2^63 so that it can be stored."""

    def mean_ttl_ms(self, wall_us: int) -> int:
        """Return the mean of the remaining TTLs; 0 if they have passed."""
        left_ms = (self.expires_ms - self.expiring * (wall_us // 1000)) % _MODULUS
        return left_ms // self.expiring if self.expiring and left_ms < 2**62 else 0


KeyCounts: TypeAlias = dict[int, KeyCount]
"""By database; an empty database is left out.  Replaced, and never modified."""


def recounted(
    counts: Mapping[int, KeyCount], removed: Iterable[Shown], added: Iterable[Shown]
) -> KeyCounts:
    """Return the counts after some values were removed and other values added."""
    changed = dict(counts)
    for sign, shown in (-1, removed), (1, added):
        plain: list[int] = []
        expiries = {0: plain}
        for key, expires in shown:
            if key >= FIRST_PLAIN:
                plain.append(expires)
            elif key and not is_internal(key):
                expiries.setdefault(ord(key[0]) % DATABASES, []).append(expires)
        for database, times in expiries.items():
            if times:
                old = changed.get(database) or KeyCount()
                times_ms = [expires // 1000 for expires in times if expires]
                changed[database] = KeyCount(
                    old.keys + sign * len(times),
                    old.expiring + sign * len(times_ms),
                    (old.expires_ms + sign * sum(times_ms)) % _MODULUS,
                )
    return {database: count for database, count in changed.items() if count.keys}


def shown_at(siblings: Outlines, wall_us: int, load: Load) -> list[Shown]:
    """Return the key and expiry of siblings if a listing shows them at ``wall_us``."""
    passed = [one.expires for one in siblings if one.expires <= wall_us]
    return shown_after(siblings, passed, load)


def shown_after(siblings: Outlines, passed: Collection[int], load: Load) -> list[Shown]:
    """
    Return the key and expiry of siblings if a listing shows them after ``passed``.

    A store calls this instead of ``shown_at``, because its scan of expired values may
    stop between two values that expire at the same time.

    :param passed: those expiry times of the siblings that have passed.  A store looks
        at a key again only at these times, so no other time may change the result.
    """
    winner = visible(siblings, wall_us=max(passed, default=0), load=load)
    return [] if winner is None else [(winner.key, winner.expires)]
