"""
Ranks the sides of a partition, so that all clients that reach several choose the same.

The side with the majority is the *main side*, and has rank 0.  Any other is a
fallback side.  Its rank is the position of its first node among the sorted names, which
is also the order of the nodes in the balancer's file::

    >>> [side_rank(side, "ABC", local="ABC") for side in ("BC", "A", "C")]
    [0, 1, 3]

An application uses the nodes of one site.  So only these count for the position, and a
side that has all of them is their main side::

    >>> side_rank("DE", "ABCDE", local="DE"), side_rank("E", "ABCDE", local="DE")
    (0, 2)

Rule: R23, the primary.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

MAIN = 0


def side_rank(
    side: Collection[str], order: Sequence[str], *, local: Collection[str]
) -> int:
    """
    Return the rank of a side; behind all others if it has no node of the site.

    :param order: the members in view order; the first one breaks a tie.
    :param local: the members at the client's site.
    """
    is_present = [name in side for name in sorted(local)]
    if all(is_present):
        return MAIN
    if any(is_present) and 2 * len(side) + (order[0] in side) > len(order):
        return MAIN
    return 1 + [*is_present, True].index(True)
