"""
A replica's place: the number that ranks it in the failover order.

The replica with the lowest place becomes the primary.  A place has three parts, most
significant first: a tier for the state of the replica's disk, a priority for its site
and health, and a sequence number for the order in which the replicas began to serve.

In a healthy cluster without sites, the places are just the sequence numbers:

>>> a, b = make_place(FREE_SPACE, FRONT, 1), make_place(FREE_SPACE, FRONT, 2)
>>> a, b
(1, 2)

So A is the primary.  When its disk runs low on space, A takes a place in the next tier.
B then comes first, and clients can go on adding data:

>>> a = make_place(LOW_ON_SPACE, FRONT, 1)
>>> a, b < a, is_low_on_space(a)
(1073741825, True, True)

A worse priority puts B behind the other replicas of its tier, but not behind A:

>>> b = with_priority(b, BACK)
>>> b, b < a
(805306370, True)
>>> tier_of(b) == FREE_SPACE, priority_of(b) == BACK, sequence_number_of(b)
(True, True, 2)

Each replica chooses its own place (``primary.py``), and sends it in the header of its
messages.  Peers only compare places as numbers, so they need not agree on sites, or
know of priorities.

Rules: R23, the primary; R39, sites.
"""

from __future__ import annotations

NO_PLACE = 0
"""Stands for the place of a node that cannot be the primary now: it is a proxy, has not
caught up, is stopping, or its disk is full or stalls.  A serving replica says which, by
a ``Hindrance``.  ``NO_PLACE`` is the only false place."""
FREE_SPACE, LOW_ON_SPACE, FALLS_BEHIND = range(3)
"""The tiers, best first: the replicas with free disk space, those that can only delete,
and those that cannot store their peers' writes."""
FRONT, STAND_IN, NEXT, BACK = range(4)
"""The priorities within a tier, best first.  ``FRONT``: the healthy replicas at the
site of the view's first member, if the primary is there.  ``STAND_IN``: a primary at
another site.  ``NEXT``: the healthy replicas at the first member's site, while the
primary is elsewhere.  ``BACK``: all other replicas.  Without sites, every healthy
replica is at the front."""
_TIER_SIZE = 2**30
_PRIORITY_SIZE = _TIER_SIZE // 4


def make_place(tier: int, priority: int, sequence_number: int) -> int:
    """Return the place with these parts; sequence numbers begin at 1."""
    return tier * _TIER_SIZE + priority * _PRIORITY_SIZE + sequence_number


def tier_of(place: int) -> int:
    """Return the tier, such as ``FREE_SPACE``; ``NO_PLACE`` is in that tier, too."""
    return place // _TIER_SIZE


def priority_of(place: int) -> int:
    """Return the priority, such as ``FRONT``."""
    return place % _TIER_SIZE // _PRIORITY_SIZE


def sequence_number_of(place: int) -> int:
    """Return the number that ranks the replicas of one tier and priority."""
    return place % _PRIORITY_SIZE


def with_priority(place: int, priority: int) -> int:
    """Return a place with another priority, and the same tier and sequence number."""
    return place + (priority - priority_of(place)) * _PRIORITY_SIZE


def is_low_on_space(place: int) -> bool:
    """Whether a place says that its replica has no room for writes that add data."""
    return tier_of(place) >= LOW_ON_SPACE


def falls_behind(place: int) -> bool:
    """Whether a place says that its replica cannot store the writes of its peers."""
    return tier_of(place) >= FALLS_BEHIND


def awaits_failback(place: int) -> bool:
    """
    Whether a place says that its replica is healthy, has free disk space, and is at the
    site of the view's first member, while the primary is elsewhere.
    """
    return tier_of(place) == FREE_SPACE and priority_of(place) == NEXT
