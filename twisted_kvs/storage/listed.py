"""
Stores the list of a peer's live versions that arrives with a full join (R10).

A full join is a delta that also lists the dots (write ids) of all versions that its
sender has.  The list is the *fence* of the delta's staging area (*stage*): the receiver
removes its versions that the sender has seen and does not list.  The list is kept until
all of them are removed.

Invariant: while a valid stage has a fence, its list is stored completely, so that a
restarted process rebuilds the same fence.
"""

from __future__ import annotations

import sqlite3
from array import array
from collections import defaultdict
from itertools import accumulate, pairwise

import msgspec

from twisted_kvs.core.causality import VersionVector
from twisted_kvs.core.gc.fence import Fence, LiveDots

from .rows import ActorNumbers

DROPPED_AT_ONCE = 16
"""Slice size for deleting a peer's list of versions to keep, when its full
resynchronisation is over: the parts that one transaction deletes.  Each has some
kilobytes."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[list[int]]).decode


def store_listed(
    connection: sqlite3.Connection, actors: ActorNumbers, *, stage: int, live: LiveDots
) -> int:
    """
    Store one part of the list of versions that a peer still has.

    It comes with a full resynchronisation, after which this node removes the versions
    that the peer has deleted; storing it lets that continue after a restart.

    A dot (write id) usually takes one byte.

    :returns: the size of the part in bytes.
    """
    # The first counter of each actor, then the steps from one to the next.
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
    connection: sqlite3.Connection,
    actors: ActorNumbers,
    *,
    stage: int,
    claim: VersionVector,
) -> Fence:
    """
    Load a peer's stored list of the versions that it still has, to continue the cleanup
    after a full resynchronisation.

    The returned ``Fence`` says which local versions the sender has overwritten or
    deleted.
    """
    live: defaultdict[int, array[int]] = defaultdict(lambda: array("q"))
    for (packed,) in connection.execute(
        "SELECT dots FROM listed WHERE stage = ? ORDER BY part", (stage,)
    ):
        for number, *steps in _decode(packed):
            live[number].extend(accumulate(steps))
    fence = Fence(claim)
    for number, counters in live.items():
        if any(a >= b for a, b in pairwise(counters)):
            # The same part was stored twice.
            counters = array("q", sorted(set(counters)))
        fence.spare({actors.name(number): counters.tolist()})
    return fence


def listed_stages(connection: sqlite3.Connection) -> list[int]:
    """
    Return the numbers of the full resynchronisations (stages) whose list of the
    sender's versions is still on disk.

    A starting store uses them to delete the lists of abandoned transfers, and to reuse
    no number.
    """
    rows = connection.execute("SELECT DISTINCT stage FROM listed").fetchall()
    return [stage for (stage,) in rows]


def drop_listed(connection: sqlite3.Connection, stage: int) -> bool:
    """
    Free disk space after a full resynchronisation has ended or was abandoned: delete up
    to ``DROPPED_AT_ONCE`` parts of the sender's list of versions to keep.

    :returns: whether the whole list is gone.
    """
    gone = connection.execute(
        "DELETE FROM listed WHERE part IN"
        " (SELECT part FROM listed WHERE stage = ? LIMIT ?)",
        (stage, DROPPED_AT_ONCE),
    ).rowcount
    return gone < DROPPED_AT_ONCE
