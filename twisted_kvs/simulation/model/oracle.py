"""
The oracle: what should happen, derived from every write that was made.

It uses plain tuples and dicts, and only the formats of the core, so that a mistake in
the core is not repeated here.  The tests compare it with an even simpler definition.

A flush is one write, a clear, but means a DEL of each key of its range at one instant.
So each such key has a derived tombstone here, with the dot and the timestamp of the
clear.  That includes the keys that are first written later.

Rules: R1, identity; R3, write; R9, delete; R21, batches; R28, lost writes;
R31, renewals; R45, eviction; R46, absent members; R65, clears.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field, replace

from twisted_kvs.core.causality import Actor, Dot, VersionVector
from twisted_kvs.core.values import EMPTIED, FREED, merges
from twisted_kvs.core.versions import Outline, Version


@dataclass(frozen=True)
class Write:
    """The oracle's record of one write."""

    actor: Actor
    counter: int
    key: str
    value: bytes | None
    """None for a tombstone."""
    ts: int
    """In microseconds; below 0 for a seal: the tombstone that compaction writes, which
    never wins against a concurrent value."""
    past: VersionVector = field(hash=False)
    expires: int = 0
    """In microseconds, by the wall clock of the node that is read; 0: never."""
    evicted: tuple[tuple[Actor, int, int], ...] = ()
    """For the tombstone of an eviction: actor, counter and timestamp of each evicted
    write that it records."""
    flush: Flush | None = field(default=None, repr=False)
    """For a derived tombstone: the flush that it stands for."""

    @property
    def dot(self) -> Dot:
        return self.actor, self.counter

    @property
    def rank(self) -> tuple[int, tuple[int, ...], str, int]:
        """
        The write with the greatest rank wins.  The address of the write's node breaks
        ties of timestamps, and must be IPv4.
        """
        host, port = self.actor.partition("#")[0].split(":")
        address = (*(int(part) for part in host.split(".")), int(port))
        return self.ts, address, self.actor, self.counter


@dataclass(eq=False)
class Flush:
    """The oracle's record of one clear."""

    clear: Write
    has_key: Callable[[str], bool]
    seen: VersionVector
    """The writes that it deletes."""
    settled_by: list[Write] = field(default_factory=list)
    """The settled clears that have replaced it."""

    def tombstone(self, key: str) -> Write:
        """Return what a DEL of a key would have written."""
        return Write(*self.clear.dot, key, None, self.clear.ts, self.seen, flush=self)

    def is_settled(self, vector: VersionVector) -> bool:
        """Return whether its tombstones compete no more at a node with ``vector``."""
        return any(covered(one, vector) for one in self.settled_by)

    def removes(self, write: Write, *, is_settled: bool) -> bool:
        """
        Return whether a write is no sibling any more.  An emptied CRDT stays for
        its history, until the clear is settled.
        """
        is_empty = merges(write.value) and write.expires == EMPTIED
        return covered(write, self.seen) and (is_settled or not is_empty)


def is_compacted(write: Write, seals: Iterable[Write], floor: VersionVector) -> bool:
    """
    Return whether a replica may lack a write because it is, or was replaced by, a seal
    that ``floor`` covers.
    """
    return any(
        (seal is write or after(seal, write))
        and covered(seal, floor)
        and all(floor.get(actor, 0) >= n for actor, n in seal.past.items())
        for seal in seals
        if seal.ts < 0
    )


def after(later: Write, earlier: Write) -> bool:
    """Return whether the write ``earlier`` is in the causal past of ``later``."""
    # Writes of one batch come after each other, but not after themselves.
    return later is not earlier and covered(earlier, later.past)


def earlier_than(write: Write | Version) -> VersionVector:
    """
    Return the past of a write without itself and the later writes of its batch.
    """
    return {**write.past, write.actor: write.counter - 1}


def is_same_value(one: Write, other: Write) -> bool:
    """
    Return whether two writes have the same value and timestamp: they are one write, or
    differ only by a change of the TTL.
    """
    return one.value is not None and (one.value, one.ts) == (other.value, other.ts)


def covered(write: Write, vector: VersionVector) -> bool:
    """Return whether a write is among those that a version vector stands for."""
    return vector.get(write.actor, 0) >= write.counter


def shown_of(live: Sequence[Write]) -> Write | None:
    """Return the sibling that a read shows; None if it is a tombstone."""
    winner = max(live, key=lambda w: (_ts_among(w, live), w.rank), default=None)
    if winner is None or winner.value is None:
        return None
    same = [write for write in live if is_same_value(write, winner)]
    return max(same, key=_ttl_rank)


def _ts_among(write: Write, live: Sequence[Write]) -> int:
    """
    Return the timestamp with which a write competes against its siblings.  An eviction
    ranks just below the latest evicted write that no other sibling has replaced.
    """
    times = [-1 if write.evicted else write.ts]
    for entry in write.evicted:
        actor, counter, ts = entry
        others = [w for w in live if w.ts >= 0 and entry not in w.evicted]
        if all(w.past.get(actor, 0) < counter for w in others):
            # A freed value (an expired one, without its bytes) keeps its timestamp.
            times.append(ts if write.value else max(ts - 1, 0))
    return max(times)


def _ttl_rank(write: Write) -> tuple[object, ...]:
    return not write.expires, write.expires, write.rank


def _not_replaced(writes: Sequence[Write]) -> list[Write]:
    # Search from the end: the last write replaces most of the others.
    return [w for w in writes if not any(after(x, w) for x in reversed(writes))]


def _left_by_flushes(
    known: Sequence[Write], settled: VersionVector, *, is_protected: bool = False
) -> list[Write]:
    """
    Return the siblings among the writes of a key, which include derived tombstones.

    :param settled: covers the settled clears that count.
    :param is_protected: whether concurrent writes win against flushes.
    """
    flushes = {w: w.flush for w in known if w.flush}
    left = _not_replaced([w for w in known if not w.flush])
    for flush in flushes.values():
        is_settled = flush.is_settled(settled)
        left = [w for w in left if not flush.removes(w, is_settled=is_settled)]
    # A seal ends no derived tombstone, since each replica drops seals in its own time.
    later = [w for w in (*left, *flushes) if w.ts >= 0]
    return left + [
        tombstone
        for tombstone, flush in flushes.items()
        if not (flush.is_settled(settled) or any(after(w, tombstone) for w in later))
        if not (left and is_protected)
    ]


def joined(*vectors: VersionVector) -> dict[Actor, int]:
    """Return the join of version vectors: their pointwise maximum."""
    # Sort, so that each actor's greatest counter comes last and stays in the dict.
    return dict(sorted([entry for vector in vectors for entry in vector.items()]))


class Oracle:
    """The record of every write, from which it derives what reads must show."""

    def __init__(self) -> None:
        self.writes: dict[Dot, Write] = {}
        self.by_key: dict[str, list[Write]] = {}
        """The writes of each key that was ever written, with its derived tombstones."""
        self.flushes: dict[Dot, Flush] = {}
        self.unfinished: dict[Dot, Dot] = {}
        """Maps each earlier write of an atomic batch to the batch's last write."""
        self.renewals: set[Dot] = set()
        """Writes that change only the expiry of a value, as a client asked."""
        self.second_tries: set[Dot] = set()
        """Writes that a node has sent again, and dated back."""
        self.evictions: set[Dot] = set()
        """Writes by which nodes have evicted keys."""
        self.unstored: set[Dot] = set()
        """The seals (tombstones of compaction) that are stored only as part of a bulk
        seal."""
        self.crdt_keys: set[str] = set()
        """The keys that hold CRDTs.  Their values follow from their commands, not from
        timestamps: see ``checks/crdts.py``."""
        self.is_protected: Callable[[str], bool] = lambda key: False
        """Returns whether a flush deletes only the writes of a key that it has seen: a
        majority has confirmed the others, or a link owns them."""
        self.latest_us: Callable[[], int] = lambda: 0
        """Returns the latest time that the wall clock of any node has ever shown."""
        self.expired_us: Callable[[], int] = lambda: 0
        """Returns the latest time that the TTLs of any node have ever gone by."""

    def mint(self, write: Write, foreign: Container[str] = ()) -> None:
        """
        Record a new write in the oracle, and check its dot and its causal past.

        :param foreign: the keys of other groups, whose pasts are not checked.
        :raises AssertionError: if its dot was used before, or its past is not
            closed or names a write that was never made.
        """
        assert write.dot not in self.writes, f"{write.dot} was minted twice"
        for dot in write.past.items():
            if dot[0] == write.actor and dot[1] >= write.counter:
                # This dot names the last write of the same batch.
                if dot != write.dot:
                    self.unfinished[write.dot] = dot
                else:
                    previous = (write.actor, write.counter - 1)
                    assert previous in self.unfinished, f"{write} comes after itself"
                continue
            assert dot in self.writes, (
                f"{write} comes after {dot}, which was never written"
            )
        self.demand_closed(write.past, foreign)
        self.writes[write.dot] = write
        if merges(write.value):
            self.crdt_keys.add(write.key)
        if write.key not in self.by_key:
            flushes = [one for one in self.flushes.values() if one.has_key(write.key)]
            self.by_key[write.key] = [one.tombstone(write.key) for one in flushes]
        self.by_key[write.key].append(write)

    def add_flush(self, flush: Flush) -> list[Write]:
        """Record what a minted clear deletes; return its derived tombstones."""
        self.flushes[flush.clear.dot] = flush
        tombstones = [flush.tombstone(key) for key in self.by_key if flush.has_key(key)]
        for tombstone in tombstones:
            self.by_key[tombstone.key].append(tombstone)
        return tombstones

    def write_of(self, sibling: Outline | Write) -> Write:
        """Return the record of a sibling; its dot alone names no derived tombstone."""
        write = self.writes[sibling.dot]
        if sibling.dot in self.flushes and sibling.key != write.key:
            [write] = [w for w in self.by_key[sibling.key] if w.dot == sibling.dot]
        return write

    def demand_closed(
        self, vector: VersionVector, foreign: Container[str] = ()
    ) -> None:
        """
        Check that a vector covers the past of each write that it covers.

        Otherwise "comes after" is not transitive, and replicas keep different siblings.

        :param foreign: keys of other groups.  Their versions have left with a split, so
            a node may cover such a version and never hear of its past.
        :raises AssertionError: if the vector is not closed in this sense.
        """
        for write in self.writes.values():
            if covered(write, vector) and write.key not in foreign:
                for actor, counter in write.past.items():
                    assert vector.get(actor, 0) >= counter, (
                        f"{dict(vector)} covers {write} but not its past"
                    )

    def live(
        self, key: str, vector: VersionVector, *, seals: bool = True
    ) -> list[Write]:
        """
        Return the siblings of a key if exactly the writes in ``vector`` are known.

        :param seals: if False, act as if there were no seals and no evictions, and no
            clear was settled.
        """
        known = [
            w
            for w in self.by_key.get(key, ())
            if covered(w, vector)
            if seals or (w.ts >= 0 and w.dot not in self.evictions)
        ]
        if self.flushes:
            settled = vector if seals else {}
            return _left_by_flushes(known, settled, is_protected=self.is_protected(key))
        return _not_replaced(known)

    def named(self, key: str, vector: VersionVector) -> list[Write]:
        """Return the siblings that a payload names: unstored seals are ignored."""
        writes = [w for w in self.by_key.get(key, ()) if w.dot not in self.unstored]
        return _left_by_flushes([w for w in writes if covered(w, vector)], vector)

    def winner(
        self, key: str, vector: VersionVector, *, seals: bool = True
    ) -> Write | None:
        """Return the sibling that a read shows; None if the key has no value."""
        live = self.live(key, vector, seals=seals)
        # Let a freed value (an expired one, without its bytes) compete as the original
        # that it names.
        freeing = [write for write in live if write.value and write.evicted]
        originals = [self.writes[write.evicted[0][:2]] for write in freeing]
        if freeing:
            others = [w for w in live if w.ts >= 0 and w not in freeing]
            live = _not_replaced(list(dict.fromkeys(others + originals)))
        shown = shown_of(live)
        # A freed value that returns after it was given up as lost is written again
        # under a new dot.  That copy shows nothing either.
        is_copy = shown and shown.value and shown.value.startswith(FREED)
        return None if shown in originals or is_copy else shown

    def beats(self, one: Write, other: Write) -> bool:
        """Return whether ``one`` may win against its sibling ``other``."""
        if is_same_value(one, other):
            return _ttl_rank(one) > _ttl_rank(other)
        same = [write for write in self.by_key[one.key] if is_same_value(write, one)]
        if other.evicted:
            beside = [w for w in self.by_key[one.key] if not after(w, other)]
            other = replace(other, ts=_ts_among(other, beside))
        return any(write.rank > other.rank for write in (one, *same))

    def may_hide(self, write: Write) -> bool:
        """
        Return whether a read that finds this write may answer "no such key": it is a
        delete, or a value that has expired by some node's clock.
        """
        return write.value is None or 0 < write.expires <= self.expired_us()

    def upto(self, dots: Iterable[Dot]) -> dict[Actor, int]:
        """Return the smallest vector that covers these writes and their pasts."""
        writes = [self.writes[dot] for dot in dots]
        return joined({}, *(w.past for w in writes), *(dict([w.dot]) for w in writes))

    def demand_shown(self, key: str, knows: VersionVector, shown: Dot | None) -> None:
        """
        Check the session guarantees of an answer without ``KVS-Stale``.

        These are read your writes, monotonic reads, and writes follow reads.  Every
        write that the client knows is still live, or was replaced by a later write.
        The answer must show the write or its replacement, or a write that beats them.

        :param knows: every write that the client has made or seen, with their pasts.
        :param shown: the write that was shown; None for "no such key".
        :raises AssertionError: if no node that covers ``knows`` may answer so.
        """
        writes = self.by_key.get(key, ())
        known_writes = [w for w in writes if covered(w, knows)]
        valueless = [w for w in writes if self.may_hide(w)]
        options = valueless if shown is None else [self.writes[shown]]
        for write in known_writes:
            successors = [write, *(w for w in writes if after(w, write))]
            assert any(
                w is it or after(it, w) or (not after(w, it) and self.beats(it, w))
                for w in successors
                for it in options
            ), f"{key}: {shown} shown to a client that knows {write}, which beats it"
        if shown is not None:
            (it,) = options
            assert it.key == key and it.value is not None, f"{key}: {it} shown"
            for write in known_writes:
                assert not after(write, it), (
                    f"{key}: {it} shown to a client that knows the later {write}"
                )
