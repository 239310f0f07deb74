"""
Which group has a key: the slots of Redis Cluster, in equal ranges (G1).

Invariant: a key keeps its slot for ever, and a group is only ever cut in halves.  So
keys with one slot stay together.
"""

from __future__ import annotations

from binascii import crc_hqx
from typing import NamedTuple

from .core.databases import FIRST_PLAIN, database_and_name

SLOTS = 16384
COUNTS = (1, 2, 4, 8, 16)
"""How many groups a cluster may have."""
_BRACE = ord("{")
"""Python finds a number in bytes many times faster than it finds bytes."""


def slot_of(name: bytes) -> int:
    """Return the slot of a name, or of its hash tag, as Redis Cluster computes it."""
    if _BRACE in name:
        tag, closed, _ = name.partition(b"{")[2].partition(b"}")
        if tag and closed:
            name = tag
    return crc_hqx(name, 0) % SLOTS


def slot_of_key(key: str) -> int:
    """Return the slot of a stored key: that of its name, in any database (R35)."""
    # Each request pays for this, and most keys are their own name.
    return slot_of(key.encode() if key >= FIRST_PLAIN else database_and_name(key)[1])


class SlotRange(NamedTuple):
    """The slots of one group: one of ``groups`` equal ranges."""

    number: int = 0
    groups: int = 1

    @classmethod
    def all_of(cls, groups: int) -> list[SlotRange]:
        """Return the shares of a cluster with so many groups, in order."""
        return [cls(number, groups) for number in range(groups)]

    @property
    def label(self) -> int:
        """1 stands for all slots; the halves of ``n`` are ``2n`` and ``2n + 1``."""
        return self.groups + self.number

    @property
    def lineage(self) -> list[int]:
        """Its label, and those of the groups that it may have been cut from."""
        return [self.label >> n for n in range(self.label.bit_length())]

    @property
    def slots(self) -> range:
        size = SLOTS // self.groups
        return range(self.number * size, (self.number + 1) * size)

    @property
    def port_offset(self) -> int:
        """How far the group's own port is above that in the name of a machine (G2)."""
        return 1 + self.number if self.groups > 1 else 0

    def owner(self, slot: int) -> int:
        """Return the number of the group that has a slot."""
        return slot * self.groups // SLOTS

    def has(self, key: str) -> bool:
        """Return whether a stored key belongs to this group."""
        return self.groups == 1 or self.owner(slot_of_key(key)) == self.number


WHOLE = SlotRange()
"""The share of a node in a cluster without groups."""
