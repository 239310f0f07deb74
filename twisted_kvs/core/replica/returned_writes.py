"""
Writes that were given up and are not lost after all (R28).

Their node was removed while it was partitioned, or its old disk was put back.  All
other nodes cover the dots of these writes, and would ignore them.  So their node writes
them again, under new dots.
"""

from __future__ import annotations

import random

from twisted_kvs.core.causality import VersionVector, join, leq
from twisted_kvs.core.keys import NO_KEY
from twisted_kvs.core.versions import SEAL_TS, Version

from .replica import Replica
from .writers import Writer, Writers


class ReturnedWrites:
    """Writes versions again, each with its value, timestamp and expiry."""

    def __init__(self, replica: Replica, rng: random.Random) -> None:
        """
        Write under actors of their own.

        :param rng: draws them.
        """
        self._replica = replica
        self._rng = rng
        self._writers: dict[tuple[bool, int], Writer] = {}
        """By whether VV covers the past of a version, and its place among siblings."""

    @property
    def dots(self) -> VersionVector:
        """The last writes that this has made."""
        return {writer.actor: writer.counter for writer in self._writers.values()}

    def write(self, key: str) -> list[Version]:
        """
        Write all versions of a key again, if one of them is above a cut.

        They stay concurrent with each other, and replace what they had replaced.

        :returns: the new ones.
        """
        replica, copies = self._replica, list[Version]()
        siblings, past = replica.antichains.applied(key), replica.replaced([key])
        if not any(replica.cuts.above(version.dot) for version in siblings):
            return copies
        # Or all later copies would replace the missing writes that one past names (R3).
        whole = leq(past, replica.applied.vv)
        for place, version in enumerate(siblings):
            # The writes of an actor come after each other, so each version has its own.
            if (whole, place) not in self._writers:
                self._writers[whole, place] = self._draw()
            writer = self._writers[whole, place]
            write = version.key, version.value, version.expires
            upto = join(past, writer.upto)
            copies.append(writer.mint(write, ts=version.ts, past=upto))
            replica.add_concurrent(copies[-1])
        return copies

    def end(self) -> None:
        """
        Let the others remove what these writes had deleted.

        Nothing may be left of such a delete here.  A seal that replaces nothing raises
        the floor, and so the others take a full join (R10).
        """
        replica, writer = self._replica, self._draw()
        # A push of it has a gap, so it comes with everything else that is here (R8).
        writer.counter = 1
        # Under a client's key it would replace the versions below the floor.
        seal = writer.mint((NO_KEY, None, 0), ts=SEAL_TS, past=replica.applied.floor)
        replica.add_concurrent(seal)
        replica.raise_floor(seal.upto)

    def _draw(self) -> Writer:
        return Writers(self._replica.name, self._rng).first
