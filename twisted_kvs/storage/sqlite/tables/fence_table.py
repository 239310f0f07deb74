"""
Stores the ``Fence`` of a full join: the list of all versions that the sender still has.

A local version that the sender has seen and does not list was deleted or overwritten
there (``storage/api.py``).  The store removes such versions in slices, and keeps the
list until all are gone.  Otherwise a restart in between would show deleted keys again.

Invariant: while a visible stage has a fence, its list is stored completely, so that a
restarted process rebuilds the same fence.

Rule: R10, floor and full join.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from itertools import accumulate, pairwise

import apsw
import msgspec

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.gc.fence import Fence, LiveDots

from .columns import ActorNumbers

DROPPED_AT_ONCE = 16
"""How many parts of a list one transaction deletes.  Each has some kilobytes."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[list[int]]).decode


def store_listed(
    connection: apsw.Connection, actors: ActorNumbers, *, stage: int, live: LiveDots
) -> int:
    """
    Store one part of a stage's list, and return its size in bytes.

    A dot usually takes one byte.
    """
    # The first counter of each actor, then the differences between neighbours.
    packed = _encode(
        [
            [actors.assign(actor), *(b - a for a, b in pairwise([0, *counters]))]
            for actor, counters in live.items()
        ]
    )
    connection.execute(
        "INSERT INTO listed (stage, dots) VALUES (?, ?)", (stage, packed)
    )
    return len(packed)


def read_fence(
    connection: apsw.Connection,
    actors: ActorNumbers,
    *,
    stage: int,
    claim: VersionVector,
) -> Fence:
    """Rebuild the fence of a stage from its stored list."""
    live: defaultdict[int, array[int]] = defaultdict(lambda: array("q"))
    for (packed,) in connection.execute(
        "SELECT dots FROM listed WHERE stage = ? ORDER BY part", (stage,)
    ):
        for number, *differences in _decode(packed):
            live[number].extend(accumulate(differences))
    fence = Fence(claim)
    for number, counters in live.items():
        if any(a >= b for a, b in pairwise(counters)):
            # The same part was stored twice.
            counters = array("q", sorted(set(counters)))
        fence.add_live({actors.name(number): counters.tolist()})
    return fence


def listed_stages(connection: apsw.Connection) -> list[int]:
    """
    Return the stages whose list is still on disk.

    A starting store deletes the lists of dropped stages, and reuses no number.
    """
    return [n for (n,) in connection.execute("SELECT DISTINCT stage FROM listed")]


def drop_listed(connection: apsw.Connection, stage: int) -> bool:
    """Delete up to ``DROPPED_AT_ONCE`` parts of a list; return whether all is gone."""
    connection.execute(
        "DELETE FROM listed WHERE part IN"
        " (SELECT part FROM listed WHERE stage = ? LIMIT ?)",
        (stage, DROPPED_AT_ONCE),
    )
    return connection.changes() < DROPPED_AT_ONCE
