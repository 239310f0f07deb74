"""
Checks that a bulk load restores the conflicts of a backup with the same winners.

* Each losing sibling is concurrent with its winner.  The siblings rank in the order of
  the backup.
* Each losing sibling has a later dot of the winner's actor, so no version vector covers
  it without the winner.

Rule: R21, batches.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.model.oracle import Oracle, Write, after, covered

from .sessions import OpenRequest


def is_restored_loser(oracle: Oracle, version: Version | Write) -> bool:
    """
    Return whether a version was restored as a losing sibling.  Such a version is dated
    1 µs before a concurrent write of the same actor.
    """
    return any(
        (write.actor, write.ts - 1) == (version.actor, version.ts)
        and not covered(write, version.past)
        for write in oracle.by_key[version.key]
    )


def check_restored_losers(
    oracle: Oracle, request: OpenRequest, winners: Sequence[Dot]
) -> list[Dot]:
    """Check the losing siblings of a bulk load, and return their dots."""
    loser_dots: list[Dot] = []
    for winner in map(oracle.writes.__getitem__, winners):
        siblings = [winner]
        for loser in (request.options.hidden or {}).get(winner.key, ()):
            # Take the first match: a request that was executed twice has later ones.
            matches = [
                write
                for write in oracle.by_key[winner.key]
                if (write.actor, write.value) == (winner.actor, loser.value)
                and write.counter > siblings[-1].counter
            ]
            assert matches, f"{loser} was not written after {winner}"
            siblings.append(matches[0])
        for first, second in combinations(siblings, 2):
            is_concurrent = not (after(first, second) or after(second, first))
            assert is_concurrent, f"{first} and {second} are no siblings"
            assert first.rank > second.rank, f"{second} wins against {first}"
        loser_dots += [write.dot for write in siblings[1:]]
    return loser_dots
