"""
The two actors under which one process writes (R1, R3).

A write comes after the one before of its actor, and so after everything that this one
came after.  If a client names writes that are missing here, its own writes come after
these.  They get an actor of their own.  Otherwise all later writes, also those of other
clients, would replace the missing ones without a trace.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from twisted_kvs.core.causality import (
    COUNTER_MAX,
    INCARNATION_BITS,
    Actor,
    Name,
    VersionVector,
    both_actors,
    including,
    join,
    leq,
    make_actor,
)
from twisted_kvs.core.versions import Version

DELETE_KEPT_US = 90 * 86_400 * 1_000_000
"""How long a delete of missing writes hides them, if they are given up and return
(R28).  A node may be away for weeks; the limit frees the space if it never returns."""


@dataclass(slots=True)
class Writer:
    """One of the two actors, with its last write."""

    actor: Actor
    counter: int = 0
    upto: VersionVector = field(default_factory=dict)
    """The dot and the past of the last write."""
    known: int = 0
    """The last write that a peer has."""
    after_missing: bool = False
    """Whether its writes come after ones that are missing here."""

    def mint(
        self,
        write: tuple[str, bytes | None, int],
        *,
        ts: int,
        past: VersionVector,
    ) -> Version:
        """
        Return a new version.

        :param write: the key, its new value and when that expires; see ``Version``.
        :param past: covers ``upto``.
        """
        key, value, expires = write
        if value is None and self.after_missing:
            expires = min(ts + DELETE_KEPT_US, COUNTER_MAX)
        actor, counter = self.actor, self.counter + 1
        known = past if isinstance(past, dict) else dict(past)
        self.counter = counter
        self.upto = including(past, (actor, counter))
        return Version(actor, counter, key, value, ts, known, expires)


class Writers:
    """
    The actors of one incarnation.

    Invariant: VV covers everything that the writes of the first actor come after.
    """

    def __init__(self, name: Name, rng: random.Random) -> None:
        """Draw the incarnation of the node ``name``."""
        drawn = make_actor(name, rng.getrandbits(INCARNATION_BITS))
        first, second = both_actors(drawn)
        self.first, self.second = Writer(first), Writer(second, after_missing=True)

    def begin(
        self, past: VersionVector, vv: VersionVector, *, writes: int
    ) -> tuple[Writer, VersionVector]:
        """
        Return the actor for writes that are made together, and their past.

        :param past: what they have to come after.
        :param vv: covers what is here.
        """
        writer = self.first if leq(past, vv) else self.second
        past = join(past, writer.upto)
        if writes > 1:
            # They come after each other, too (R21).
            past = including(past, (writer.actor, writer.counter + writes))
        return writer, past

    @property
    def used(self) -> bool:
        """Whether anything was written."""
        return self.first.counter > 0 or self.second.counter > 0

    def is_unsent(self, version: Version) -> bool:
        """Return whether a version is an own write that no peer is known to have."""
        return any(
            version.actor == writer.actor and version.counter > writer.known
            for writer in (self.first, self.second)
        )

    def clash(self, vv: VersionVector) -> VersionVector:
        """
        Look for writes of these actors that were never made here.

        Another process has made them: a clone of this one, or this one before its
        machine was set back.

        :param vv: of a peer.
        :returns: for each such actor its last write that is certainly the same one
            everywhere.
        """
        clashes = {}
        for writer in (self.first, self.second):
            theirs = vv.get(writer.actor, 0)
            if theirs > writer.counter:
                clashes[writer.actor] = writer.known
            else:
                writer.known = max(writer.known, theirs)
        return clashes
