"""
Keeps causal payloads and messages short, however often the nodes have restarted.

Each start of a node writes under a new identity, an actor, which has its own entry in
version vectors.  Let one node write ``k`` and restart, a hundred times.  Each later
write comes after these writes, so its payload, its messages and its commit would carry
a hundred entries, forever.

A node cannot just leave the old entries out.  Its own vector would then lack these
writes, so they would count as new ones.  And a payload would hide that its client
depends on them, so a node without them would not know that its answer is stale.

So the cluster gives a short name to a list of old entries.  An actor is retired when it
writes no more and every member has its last write.  A generation is a set of retired
actors with their last counters, and a marker stands for all of them in a vector.  If
generation ``5f0c...`` retires ``a`` at 7 and ``b`` at 2::

    {a: 7, b: 2, c: 4}    is written as    {retired#5f0c...: 1, c: 4}

A node writes a marker only if the reader has confirmed the generation, and the reader
expands it again.  So a hundred restarts cost about as much as two.  If a retired actor
does write again, vectors list it again, which costs only a few bytes.

``Compactor._retire`` calls ``may_retire`` and ``Retired.retire``, and gossip spreads
the result.  ``ClientTokens``, ``Messenger`` and ``StoredVectors`` have the vectors of
payloads, messages and the store packed and unpacked.

``test_a_hundred_restarts_cost_no_more_than_two`` in
``replication/compaction/test_deletes.py`` plays the case.  See
``docs/internals/protocol/compaction.md``.

Rule: R20, retired actors.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from typing import NamedTuple

import msgspec

from twisted_kvs.core.causality import (
    EMPTY,
    Actor,
    Base,
    Layered,
    VersionVector,
    as_dict,
    join,
    lacking,
    leq,
    on_base,
)
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.names import is_actor

GENERATION_BYTES = 8
NO_GENERATION = ""
"""The name of the empty generation."""
MARKER = "retired#"
"""The prefix of a marker; the generation's name follows.  Cannot be an actor: the name
of a node has a port."""
_CACHED_BASES_MAX = 8
_encoder = msgspec.msgpack.Encoder(order="sorted")


class Generation(NamedTuple):
    """A generation, stored as the entries that it adds to its parent."""

    name: str
    parent: str
    added: WireVector


class _Encoded(msgspec.Struct, frozen=True, array_like=True):
    head: str
    generations: list[Generation]
    """Parents before their children."""


_decoder = msgspec.msgpack.Decoder(_Encoded)


class Retired:
    """
    The generations that a node knows; immutable.

    The name of a generation is computed from the hashes of all its entries, so it means
    the same on every node, for good.  A node never forgets a generation, because
    payloads of clients may name it.  In memory, an unpacked vector is ``Layered``: it
    shares the entries of the generation with other vectors.
    """

    def __init__(
        self,
        generations: Mapping[str, Generation] | None = None,
        head: str = NO_GENERATION,
    ) -> None:
        """
        :param generations: by name, parents before their children.
        :param head: the name of the current generation, which has the actors of all
            other generations.
        """
        self._generations = dict(generations or {})
        self.head = head
        self._bases: dict[str, Base] = {}
        self._encoded: bytes | None = None

    @cached_property
    def log(self) -> str:
        """
        Hash of the names of all known generations, which gossip compares.

        Comparing the current generations is not enough: two nodes may have retired the
        same actors by way of different generations.
        """
        names = "".join(sorted(self._generations)).encode()
        return hashlib.blake2b(names, digest_size=GENERATION_BYTES).hexdigest()

    def knows(self, generation: str) -> bool:
        """Return whether this node can expand the marker of a generation."""
        return generation == NO_GENERATION or generation in self._generations

    def entries(self, generation: str) -> VersionVector:
        """Return the retired actors of a known generation, with their last counters."""
        return EMPTY if generation == NO_GENERATION else self._base(generation).entries

    def _base(self, generation: str) -> Base:
        base = self._bases.get(generation)
        if base is None:
            added = []
            ancestor = generation
            while ancestor != NO_GENERATION:
                added.append(self._generations[ancestor].added)
                ancestor = self._generations[ancestor].parent
            base = Base(generation, join({}, *added))
            if len(self._bases) >= _CACHED_BASES_MAX:
                self._bases.clear()
            self._bases[generation] = base
        return base

    def retire(self, actors: VersionVector) -> Retired:
        """
        Return the retired actors extended by ``actors``, as a new current generation.

        :returns: this object itself if all of them are retired already.
        """
        before = self.entries(self.head)
        after = join(before, actors)
        if after is before:
            return self
        added = {a: n for a, n in after.items() if before.get(a, 0) < n}
        name = _name(self.head, before, added)
        if self.knows(name):
            return Retired(self._generations, name)
        generation = Generation(name, self.head, added)
        return Retired({**self._generations, name: generation}, name)

    def join(self, other: Retired) -> Retired:
        """
        Return the generations of both sides.  The current one has the actors that
        either side has retired.
        """
        if other.head == self.head and other._generations.keys() <= (
            self._generations.keys()
        ):
            return self
        known = {**self._generations}
        for name, generation in other._generations.items():
            known.setdefault(name, generation)
        theirs = other.entries(other.head)
        if leq(self.entries(self.head), theirs):
            return Retired(known, other.head)
        return Retired(known, self.head).retire(theirs)

    def pack(self, vector: VersionVector, generation: str) -> VersionVector:
        """
        Replace the entries of a generation by its marker, if ``vector`` covers them.
        """
        layered = on_base(vector, self._base(generation)) if generation else None
        if layered is None:
            return vector
        packed = dict(layered.above)
        packed[Actor(MARKER + generation)] = 1
        return packed

    def shortest(self, vector: VersionVector) -> VersionVector:
        """Pack a vector for a reader that knows all of these generations."""
        packed = self.pack(vector, self.head)
        if type(packed) is Layered and self.knows(packed.base.name):
            return self.pack(vector, packed.base.name)
        return packed

    def layered(self, vector: VersionVector) -> VersionVector:
        """Return an equal vector, layered on the current generation if possible."""
        return (on_base(vector, self._base(self.head)) if self.head else None) or vector

    def unpack(self, vector: VersionVector) -> VersionVector:
        """
        Replace each marker by the entries that it stands for.

        The marker of an unknown generation stays; no node's version vector ever covers
        it.
        """
        if not has_marker(vector):
            return vector
        entries, bases = as_dict(vector), []
        for actor in vector:
            generation = actor.removeprefix(MARKER)
            if generation != actor and self.knows(generation):
                del entries[actor]
                bases += [self._base(generation)] if generation else []
        layered = [Layered(base, lacking(entries, base.entries)) for base in bases]
        return join(*layered) or entries

    def encode(self) -> bytes:
        """
        Return all generations as bytes, for the disk and for peers; empty if none.
        """
        if self._encoded is None:
            record = _Encoded(self.head, list(self._generations.values()))
            self._encoded = _encoder.encode(record) if self._generations else b""
        return self._encoded

    @classmethod
    def decode(cls, encoded: bytes, *, known: Retired | None = None) -> Retired:
        """
        Verify what ``encode`` has written, and add its generations to those of
        ``known``.

        :param known: generations that are not checked again.  Checking the name of a
            generation takes a hash of each entry that it adds.
        :raises BadPeerMessage: if ``encoded`` is invalid.
        """
        if not encoded:
            return cls()
        try:
            decoded = _decoder.decode(encoded)
        except (msgspec.DecodeError, ValueError) as error:
            raise BadPeerMessage(f"retired actors cannot be decoded: {error}") from None
        generations = {} if known is None else dict(known._generations)
        previous, entries = NO_GENERATION, dict[Actor, int]()
        for generation in decoded.generations:
            if generation.name in generations:
                continue
            if (
                generation.parent != NO_GENERATION
                and generation.parent not in generations
            ):
                raise BadPeerMessage(
                    "retired actors: a generation comes before its parent"
                )
            if not all(map(is_actor, generation.added)):
                raise BadPeerMessage(
                    "retired actors: a generation has an invalid actor"
                )
            if generation.parent != previous:
                entries = dict(cls(generations).entries(generation.parent))
            if any(n <= entries.get(a, 0) for a, n in generation.added.items()):
                raise BadPeerMessage("retired actors: a generation repeats its parent")
            # All nodes rely on this: one name always stands for the same entries.
            if _name(generation.parent, entries, generation.added) != generation.name:
                raise BadPeerMessage("retired actors: a name does not fit its entries")
            # The next generation is usually a child of this one, and continues with its
            # entries instead of a copy.
            entries |= generation.added
            previous = generation.name
            generations[previous] = generation
        if decoded.head not in generations:
            raise BadPeerMessage("retired actors: the current generation is missing")
        return cls(generations, decoded.head)


NO_RETIRED = Retired()
"""The initial ``Retired``: no actor is retired."""


def is_marker(actor: str) -> bool:
    """Return whether a key of a vector is a marker, and not a real actor."""
    return actor.startswith(MARKER)


def has_marker(vector: Iterable[Actor]) -> bool:
    """
    Return whether a vector has a marker.  A marker that is left after ``unpack`` names
    an unknown generation.
    """
    if type(vector) is Layered:
        vector = vector.above
    for actor in vector:  # noqa: SIM110  # a generator takes longer
        if actor.startswith(MARKER):
            return True
    return False


def may_retire(
    vv: VersionVector,
    *,
    clock: VersionVector,
    stable: VersionVector,
    writing: Collection[Actor],
) -> WireVector:
    """
    Return the actors that may be retired, with their last counters.

    :param clock: the causal clock: all writes that this node has, or has heard of.
    :param writing: the actors under which members write now.
    """
    return {
        actor: counter
        for actor, counter in vv.items()
        if stable.get(actor, 0) == counter
        and clock.get(actor, 0) <= counter
        and actor not in writing
    }


def _name(parent: str, entries: VersionVector, added: VersionVector) -> str:
    """
    Return the name of a generation: the sum of the hashes of all its entries.

    Equal sets have equal names, in whatever order they were built.  The time for this
    depends on the number of added entries only.

    :param parent: name of the generation that has all of ``entries``.
    :param added: entries that are new, or have a greater counter than in ``entries``.
    """
    total = int(parent or "0", 16)
    for actor, counter in added.items():
        total += _entry_hash(actor, counter)
        if actor in entries:
            total -= _entry_hash(actor, entries[actor])
    return f"{total % 2 ** (8 * GENERATION_BYTES):0{2 * GENERATION_BYTES}x}"


def _entry_hash(actor: Actor, counter: int) -> int:
    entry = f"{actor}:{counter}".encode()
    digest = hashlib.blake2b(entry, digest_size=GENERATION_BYTES).digest()
    return int.from_bytes(digest, "big")
