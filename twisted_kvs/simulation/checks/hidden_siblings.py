"""
Checks the hidden versions, the losing siblings, that a bulk load restores (R21).

* Each is concurrent with its winner, and they rank in the order of the backup.
* Each has a later dot of the winner's actor, so no vector covers it without the winner.

Rule: R21, batches.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

from twisted_kvs.core.causality import Dot
from twisted_kvs.core.versions import Version
from twisted_kvs.simulation.model.oracle import Oracle, after, covered

from .sessions import OpenRequest


def is_hidden(oracle: Oracle, version: Version) -> bool:
    """
    Return whether a version was restored as a losing sibling.  The sign is a timestamp
    1 µs below that of a concurrent write of the same actor.
    """
    return any(
        (write.actor, write.ts - 1) == (version.actor, version.ts)
        and not covered(write, version.past)
        for write in oracle.by_key[version.key]
    )


def check_hidden(
    oracle: Oracle, load: OpenRequest, winners: Sequence[Dot]
) -> list[Dot]:
    """Check the hidden versions of a bulk load, and return their dots."""
    made: list[Dot] = []
    for won in map(oracle.writes.__getitem__, winners):
        siblings = [won]
        for wanted in (load.options.hidden or {}).get(won.key, ()):
            # If the request was executed twice, there are later matches, too.
            found = [
                write
                for write in oracle.by_key[won.key]
                if (write.actor, write.value) == (won.actor, wanted.value)
                and write.counter > siblings[-1].counter
            ]
            assert found, f"{wanted} was not written after {won}"
            siblings.append(found[0])
        for first, second in combinations(siblings, 2):
            concurrent = not (after(first, second) or after(second, first))
            assert concurrent, f"{first} and {second} are no siblings"
            assert first.rank > second.rank, f"{second} wins against {first}"
        made += [write.dot for write in siblings[1:]]
    return made
