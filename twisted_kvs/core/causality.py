"""
Actors, dots and version vectors: which write was made with knowledge of which.

A *dot* ``(actor, counter)`` names one write.  A *version vector* names a set of writes:
for each actor the highest counter, which includes all lower ones.  An absent actor
counts as 0.  Example: ``b`` writes after it has seen two writes of ``a``.  Its write
comes after both of them, and is concurrent with the third write of ``a``::

    >>> write_of_b = including({"a": 2}, ("b", 1))
    >>> leq({"a": 2}, write_of_b), leq({"a": 3}, write_of_b)
    (True, False)

Invariants:

* Closed: a vector that this package mints or hands out covers, with every dot, also the
  past of that dot's version (R3).  Otherwise "comes after" would not be transitive, and
  replicas would keep different versions (hole H7).
* Immutable: no vector changes after it was built.  Functions return a new vector, or an
  argument itself if that is the answer, so callers test by ``is`` whether something
  changed.
* No counter is 0: equal sets of writes are equal mappings.

Vectors are plain mappings because they are sent and stored as they are.

Follows Parker et al., "Detection of mutual inconsistency in distributed systems" (1983)
for vectors, and Preguica et al., "Dotted version vectors" (arXiv 1011.5808) for dots.

Rules: R1, identity; R3, write; R52, long steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NewType, TypeAlias

Name = NewType("Name", str)
"""A node's name: its address in the canonical form ``ip:port``."""

Actor = NewType("Actor", str)
"""The identity under which a process writes, and the key of a version vector: node
name, ``#``, and 16 hex digits that are drawn at each start (the incarnation, R1)."""

VersionVector: TypeAlias = Mapping[Actor, int]
Dot: TypeAlias = tuple[Actor, int]

EMPTY: VersionVector = {}
INCARNATION_BITS = 64
LONG_STEPS_MAX = 2
"""How many long steps that write may run at once at a node; and as many that read."""
COUNTER_MAX = 2**63 - 1
"""Limit for Lamport counters and timestamps."""
DOT_COUNTER_MAX = 2**43 - 2
"""Limit for the counter in a dot; reached after 278 years at 1000 writes a second.  The
store packs a dot into 63 bits, 43 of them for the counter."""


def make_actor(name: Name, incarnation: int) -> Actor:
    """
    Return the actor of one process start (R1).

    :param incarnation: 64 random bits, drawn at every start.
    """
    assert 0 <= incarnation < 2**INCARNATION_BITS
    return Actor(f"{name}#{incarnation:016x}")


def both_actors(actor: Actor) -> tuple[Actor, Actor]:
    """
    Return both actors of a process, ``actor`` first.

    A process uses its second actor for writes that depend on writes which it has not
    received (R3).  The two incarnations differ in the last bit.
    """
    name, _, incarnation = actor.rpartition("#")
    return actor, make_actor(Name(name), int(incarnation, 16) ^ 1)


def all_actors(first: Actor) -> tuple[Actor, ...]:
    """
    Return ``both_actors`` of a process, and the spare actors of its long steps (R52).

    CRDTs take these for other writers of the same process.
    """
    name, _, incarnation = first.rpartition("#")
    spare = [int(incarnation, 16) ^ (1 + n) << 21 for n in range(LONG_STEPS_MAX)]
    return *both_actors(first), *[make_actor(Name(name), one) for one in spare]


@lru_cache(maxsize=4096)
def actor_name(actor: Actor) -> Name:
    """Return the name of an actor's node."""
    return Name(actor.rpartition("#")[0])


def covers(vector: VersionVector, dot: Dot) -> bool:
    """Return whether ``vector`` includes the write that ``dot`` names."""
    return vector.get(dot[0], 0) >= dot[1]


def leq(left: VersionVector, right: VersionVector) -> bool:
    """Return whether ``right`` includes every write that ``left`` includes."""
    if left is right:
        return True
    get = right.get
    # The hot path of the whole package.
    for actor, counter in left.items():  # noqa: SIM110  # a generator is half as fast
        if get(actor, 0) < counter:
            return False
    return True


def join(first: VersionVector = EMPTY, /, *others: VersionVector) -> VersionVector:
    """
    Return the join of version vectors: their pointwise maximum, the least vector that
    covers all arguments.

    Commutative, associative, idempotent.  Returns the first argument itself if that
    already covers the others, so the usual case allocates nothing.
    """
    grown: dict[Actor, int] | None = None
    for vector in others:
        if vector is first or not vector:
            continue
        for actor, counter in vector.items():
            if counter > (first if grown is None else grown).get(actor, 0):
                if grown is None:
                    grown = dict(first)
                grown[actor] = counter
    return first if grown is None else grown


def meet(left: VersionVector, right: VersionVector) -> VersionVector:
    """Return the pointwise minimum of two version vectors: the writes in both."""
    return {
        actor: least
        for actor, counter in left.items()
        if (least := min(counter, right.get(actor, 0)))
    }


def including(vector: VersionVector, dot: Dot) -> VersionVector:
    """Return a version vector that covers ``vector`` and the write ``dot``."""
    actor, counter = dot
    if vector.get(actor, 0) >= counter:
        return vector
    return {**vector, actor: counter}


def missing_actors(wanted: VersionVector, known: VersionVector) -> list[Actor]:
    """Return the actors whose writes in ``wanted`` are not all in ``known``, sorted."""
    return sorted(a for a, counter in wanted.items() if known.get(a, 0) < counter)


def own_writes(vector: VersionVector, name: Name) -> VersionVector:
    """Return the entries of a vector for all actors of the node ``name``."""
    return {actor: n for actor, n in vector.items() if actor_name(actor) == name}


def restrict(vector: VersionVector, actors: Iterable[Actor]) -> VersionVector:
    """Return a version vector with only the entries of ``actors``."""
    return {actor: vector[actor] for actor in actors if actor in vector}
