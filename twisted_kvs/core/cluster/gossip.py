"""
Gossip: what an exchange compares first, and which member is asked next.

An exchange starts with one hash of the version vector, the view, the replication factor
K and the retired actors.  If the hash is equal on both sides there is nothing to
exchange, and the check costs the same for ten keys and for a million.

The next member is drawn from a shuffled deck of all members.  Each member is drawn
once per deck.  In small clusters, random choice would leave some members out for a long
time.  Members believed dead are included: after a partition both sides believe the
other dead, and would never talk again.

Follows Demers et al., "Epidemic algorithms for replicated database maintenance" (1987)
and Doerr and Kostrygin, "Randomized rumor spreading revisited" (ICALP 2017).

Rules: R19, gossip; R28, lost writes.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Collection

import msgspec

from twisted_kvs.core.causality import EMPTY, Name, VersionVector, as_dict

from .view import ReplicaCount, View

DIGEST_BYTES = 16
_encoder = msgspec.msgpack.Encoder(order="sorted")


def digest(
    vv: VersionVector,
    view: View,
    replica_count: ReplicaCount | None,
    *,
    retired: str,
    cuts: VersionVector = EMPTY,
) -> bytes:
    """
    Return the 16-byte hash with which an exchange starts; it includes the cuts, which
    say where the lost writes of each actor begin.

    :param retired: the hash of the known retired actors, ``Retired.log``.
    """
    compared = [as_dict(vv), view.entries, replica_count, retired]
    packed = _encoder.encode([*compared, cuts] if cuts else compared)
    return hashlib.blake2b(packed, digest_size=DIGEST_BYTES).digest()


class PeerShuffle:
    """The deck of gossip partners, shuffled anew when all have been drawn."""

    def __init__(self) -> None:
        self._cards: list[Name] = []

    def draw(self, members: Collection[Name], rng: random.Random) -> Name | None:
        """
        Return the member to gossip with next.

        :param members: all but this node, including those believed dead.  A new member
            takes part from the next shuffle on.
        :returns: None if there are no members.
        """
        while self._cards:
            name = self._cards.pop()
            if name in members:
                return name
        if not members:
            return None
        self._cards = rng.sample(sorted(members), len(members))
        return self._cards.pop()
