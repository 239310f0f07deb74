"""
Keeps one client's session from making another client's write erase a value unseen.

A node numbers its writes under an identity, an actor.  Each write has a past, the
version vector of all that it comes after, and it replaces the versions of its key in
that past.  A write comes after the previous write of its actor, and so after the whole
past of that write.  Now node B lacks a write of node A::

    Ann, at A    writes k
    Ann, at B    writes x; her causal payload names her write of k
    Bob, at B    writes k, and has never seen Ann's value

Ann's ``x`` must come after her ``k``.  If B had one actor, Bob's write would come after
``x``, and so after Ann's ``k``.  It would replace her value without a trace, although
the two writes are concurrent.  B cannot wait for the missing write, because A may be
cut off.  Nor can it leave that write out of the past of ``x``: a reader of ``x`` must
find ``k``.

So each process has two main actors.  A write whose past names missing writes gets the
second one, as ``x`` does.  The others get the first, as Bob's does, and both values of
``k`` stay as siblings.  One limit remains: a write of the second actor also comes after
the missing writes that earlier clients have named.

A long step, a command so large that it pauses for others, writes under a spare actor.
Other writes go on meanwhile, and must not take counters in the middle of its batch.

For a client's writes, ``Replica.put_together`` calls ``Writers.begin`` to choose the
actor, and ``Writer.mint`` to create each version.

The case is ``test_what_one_client_names_counts_for_its_own_writes_only`` in
``core/replica/test_replica.py``.  See ``docs/internals/protocol/replication.md``.

Rules: R1, identity; R3, write; R21, batches; R28, lost writes; R52, long steps.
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
    all_actors,
    including,
    join,
    leq,
    make_actor,
)
from twisted_kvs.core.versions import Evicted, Outline, Version

TOMBSTONE_KEPT_US = 90 * 86_400 * 1_000_000
"""How long a tombstone that replaced missing writes is kept.  It must still hide these
writes if they are given up as lost and then return.  A node may be away for
weeks; the limit frees the space if it never returns."""


@dataclass(slots=True)
class Writer:
    """
    Creates (mints) versions under one actor, with consecutive counters.

    The pair of actor and counter is the dot of a version, its unique id.  Here B's
    second actor writes Ann's ``x``, after the first write of A:

    >>> second = Writer("B2", after_missing=True)
    >>> x = second.mint(("x", b"1", 0), ts=100, past={"A": 1})
    >>> x.dot, x.past, second.upto
    (('B2', 1), {'A': 1}, {'A': 1, 'B2': 1})
    """

    actor: Actor
    counter: int = 0
    upto: VersionVector = field(default_factory=dict)
    """This actor's last write and its past."""
    known: int = 0
    """The counter of this actor's last write that a peer is known to have."""
    after_missing: bool = False
    """Whether this is the process's second actor."""

    def mint(
        self,
        write: tuple[str, bytes | None, int],
        *,
        ts: int,
        past: VersionVector,
        evicted: Evicted = (),
    ) -> Version:
        """
        Create a version with this actor's next dot.

        :param write: the key, its new value and when that expires; see ``Version``.
        :param past: must cover ``upto``.
        """
        key, value, expires = write
        if value is None and self.after_missing:
            expires = min(ts + TOMBSTONE_KEPT_US, COUNTER_MAX)
        actor, counter = self.actor, self.counter + 1
        self.counter = counter
        self.upto = including(past, (actor, counter))
        return Version(actor, counter, key, value, ts, past, expires, evicted)

    def skip(self, count: int) -> None:
        """Use up counters without minting, for a long step or a bulk seal."""
        self.counter += count

    def continue_after(self, counter: int, upto: VersionVector) -> None:
        """Go on after a long step, which has minted with a copy of this ``Writer``."""
        self.counter, self.upto = counter, upto


class Writers:
    """
    The two actors of one process start, and the spare ones for its long steps.

    Invariant: the node's version vector covers the past of every write of the first
    actor.
    """

    def __init__(self, name: Name, rng: random.Random) -> None:
        """
        Draw a new incarnation, the random part of the actors' names.  So no dot is used
        twice, even if an earlier process has lost its last writes.
        """
        drawn = make_actor(name, rng.getrandbits(INCARNATION_BITS))
        self.first, self.second, *self.spare = map(Writer, all_actors(drawn))
        self.second.after_missing = True

    @property
    def _all(self) -> tuple[Writer, ...]:
        return self.first, self.second, *self.spare

    def begin(
        self, past: VersionVector, vv: VersionVector, *, writes: int
    ) -> tuple[Writer, VersionVector]:
        """
        Choose the actor for a batch of writes, and return it with the batch's past.

        :param past: the writes that the batch must follow.  If ``vv`` lacks some, the
            second actor is chosen.
        """
        writer = self.first if leq(past, vv) else self.second
        past = join(past, writer.upto)
        if writes > 1:
            # The writes of a batch come after each other, too.
            past = including(past, (writer.actor, writer.counter + writes))
        return writer, past

    @property
    def used(self) -> bool:
        """Whether any actor has written anything."""
        return any(writer.counter for writer in self._all)

    def is_unsent(self, version: Outline) -> bool:
        """Return whether this process made a version that no peer is known to have."""
        return any(
            version.actor == writer.actor and version.counter > writer.known
            for writer in self._all
        )

    def clash(self, vv: VersionVector) -> VersionVector:
        """
        Detect that another process writes under this one's identity: a peer knows
        writes of these actors that were never made here.

        That process is a clone of this one, or this one before its machine was restored
        from a snapshot.

        :param vv: the peer's version vector.
        :returns: for each such actor, the counter of its last write that is certainly
            the same one everywhere.
        """
        clashes = {}
        for writer in self._all:
            theirs = vv.get(writer.actor, 0)
            if theirs > writer.counter:
                clashes[writer.actor] = writer.known
            else:
                writer.known = max(writer.known, theirs)
        return clashes
