"""
Checks after every time step that a replica stores what its version vector claims.

VV is the replica's version vector.  A live version is stored and not superseded.  To
mint a version is to create it.  The past of a write is the vector of all writes that it
comes after.  An actor is the identity under which a process writes, and a cut is an
actor's last counter before its lost writes.  Below the floor, a node has forgotten
causal history.  A seal is a tombstone that wins against no concurrent value, and a bulk
seal is one for many keys.

* Closed: a vector that covers a write covers its past.
* Closure: a write that VV covers is live here, or dominated by a live version, or
  above a cut.  Or compaction has removed its key, with a seal below the floor.
* A version below the floor is gone as soon as VV covers a bulk seal that replaces it.
* A version is gone as soon as VV covers a clear that removes it.  Only such a clear
  adds a tombstone to a key, and only until it is settled.
* Nothing early: VV covers every live version.
* Antichain: the live versions of a key are pairwise concurrent.
* Equal VVs and cuts mean equal live versions, seals aside, at any two nodes and times.
* No version is above a cut.
* The past of a version is as it was written, or it was forgotten and the floor covers
  it.

Each invariant is checked for the applied state, which includes commits under way, and
for the durable state, which clients and peers see.  After a split it holds for the keys
of the replica's group.

Rules: R3, write; R6, knowledge, applied and durable; R21, batches; R28, lost writes;
R52, long steps; R65, clears.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, VersionVector, leq
from twisted_kvs.core.gc.bulk_seals import BulkSeal, is_bulk
from twisted_kvs.core.gc.clears import ClearTombstone
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.records.cuts import below
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.versions import Antichain, Load, Outline, Outlines, Version
from twisted_kvs.simulation.model.oracle import (
    Oracle,
    Write,
    after,
    covered,
    is_compacted,
    joined,
)

ReadKey = Callable[[str], Antichain]
_Lookup = Callable[[str], Outlines]
NO_KEYS = frozenset[str]()


def minted(version: Version) -> Write:
    """Convert a stored version into the ``Write`` that the oracle records."""
    return Write(
        actor=version.actor,
        counter=version.counter,
        key=version.key,
        value=version.value,
        ts=version.ts,
        past=dict(version.past),
        expires=version.expires,
        evicted=version.evicted,
    )


class Invariants:
    """Checks the version vectors and siblings of each replica against the oracle."""

    def __init__(self, oracle: Oracle) -> None:
        """:param oracle: must be told of every write in the time step that makes it."""
        self.oracle = oracle
        self._last_state: dict[
            Replica, tuple[VersionVector, VersionVector, VersionVector, Frontier]
        ] = {}
        """Each replica's state at its last check, to skip an unchanged one."""
        self._seen_inputs: set[tuple[object, ...]] = set()
        """The inputs with which ``_check_state`` has run."""
        self._live_by_inputs: dict[tuple[object, ...], frozenset[Dot]] = {}
        """A cache of ``_check_key``, by all its inputs."""
        self._live_by_vv: dict[tuple[object, ...], frozenset[Dot]] = {}
        """The live versions first seen with each VV, cuts and foreign keys."""
        self._closed_vectors: set[tuple[frozenset[Dot], frozenset[str]]] = set()

    def check(self, replica: Replica, foreign: frozenset[str] = NO_KEYS) -> bool:
        """
        Check a replica if it has changed; return whether it has.

        :param foreign: the keys of other groups.
        :raises AssertionError: if an invariant does not hold.
        """
        # Identity tells whether something has changed: vectors and frontiers are
        # replaced, never modified, and live versions change only together with VV or
        # with a commit.
        last = self._last_state.get(replica)
        if last is not None:
            vv, clock, floor, durable = last
            if (
                durable is replica.durable
                and vv is replica.applied_vv
                and clock is replica.applied_clock
                and floor is replica.applied_floor
            ):
                return False
        self._last_state[replica] = (
            replica.applied_vv,
            replica.applied_clock,
            replica.applied_floor,
            replica.durable,
        )
        # Load from the store: a cache could hide that a value was erased too early.
        pending, load = replica.antichains, replica._reader.load
        self._check_state(replica.applied, pending.applied, load, foreign)
        self._check_state(replica.durable, pending.durable, load, foreign)
        self.demand_closed(joined(replica.applied.clock, replica.applied.vv), foreign)
        self.demand_closed(replica.durable.clock, foreign)
        for actor, counter in replica.durable.vv.items():
            assert replica.applied.vv.get(actor, 0) >= counter or not replica.idle
        return True

    def check_rows(self, rows: Iterable[Version]) -> None:
        """
        Check the pasts and evictions in a store's rows; a cache could hide their loss.
        """
        for row in rows:
            # Allow unknown dots: a long step stores its versions invisibly before they
            # count as writes.
            write = self.oracle.writes.get(row.dot)
            assert row.evicted == (write.evicted if write else ()), f"stored: {row}"
            if write and row.past:
                assert dict(row.past) == dict(write.past), f"stored past: {row}"

    def demand_closed(
        self, vector: VersionVector, foreign: frozenset[str] = NO_KEYS
    ) -> None:
        frozen = frozenset(vector.items()), foreign
        if frozen not in self._closed_vectors:
            # Check each vector only once: it cannot cover a write minted later.
            self.oracle.demand_closed(vector, foreign)
            self._closed_vectors.add(frozen)

    def _check_state(
        self, state: Frontier, read: _Lookup, load: Load, foreign: frozenset[str]
    ) -> None:
        assert leq(state.floor, state.vv), f"the floor is above VV: {state}"
        vv, floor = frozenset(state.vv.items()), frozenset(state.floor.items())
        cuts = frozenset(state.cuts.items())
        for dot in vv:
            assert dot not in self.oracle.unfinished, f"half a batch: {dot} (R21)"
        self.demand_closed(state.floor, foreign)
        keys = [key for key in self.oracle.by_key if key not in foreign]
        stored = tuple(map(read, keys))
        # Skip a known state: most durable states were checked as applied states.
        if (whole := (vv, floor, cuts, foreign, stored)) in self._seen_inputs:
            return
        self._seen_inputs.add(whole)
        live, get = set[Dot](), dict(vv).get
        for key, siblings in zip(keys, stored, strict=True):
            writes = self.oracle.by_key[key]
            if self.oracle.flushes:
                siblings = self._check_flushed(key, siblings, state)
            # All that the check of a key depends on.  Most keys are in a state that was
            # checked before, here or at another replica.
            is_covered = [get(write.actor, 0) >= write.counter for write in writes]
            inputs = (key, siblings, floor, cuts, foreign, *is_covered)
            shown = self._live_by_inputs.get(inputs)
            if shown is None:
                for version in siblings:
                    self._check_value(load(version), foreign)
                shown = self._live_by_inputs[inputs] = self._check_key(
                    key, siblings, state
                )
            live |= shown
        known = self._live_by_vv.setdefault((vv, cuts, foreign), frozenset(live))
        assert known == live, f"equal VV {state.vv}, but different live versions"

    def _check_flushed(self, key: str, versions: Outlines, state: Frontier) -> Outlines:
        """Check what clears leave of a key; return its stored siblings."""
        known = below(state.vv, state.cuts)
        stored = tuple(v for v in versions if not isinstance(v, ClearTombstone))
        derived = {v.dot for v in versions if isinstance(v, ClearTombstone)}
        writes = self.oracle.by_key[key]
        flushes = [w.flush for w in writes if w.flush and covered(w, known)]
        unsettled = [one for one in flushes if not one.is_settled(known)]
        derived -= {one.clear.dot for one in unsettled}
        for flush in flushes:
            # A process's next clear replaces its settled one, and again keeps the
            # emptied CRDTs that a replica has not erased yet.
            is_settled = all(one.clear.key != flush.clear.key for one in unsettled)
            for one in map(self.oracle.write_of, stored):
                assert not flush.removes(one, is_settled=is_settled), (
                    f"the clear {flush.clear.dot} has left {one}"
                )
        assert not derived, f"{key} has the tombstones of {derived} at VV {state.vv}"
        return stored

    def _check_key(
        self, key: str, versions: Outlines, state: Frontier
    ) -> frozenset[Dot]:
        """Check the siblings of a key; return their dots, without those of seals."""
        vv, writes = dict(state.vv.items()), self.oracle.by_key[key]
        siblings = [self._as_minted(version, state.floor) for version in versions]
        for write in siblings:
            assert write.key == key
            assert covered(write, vv), f"{write} is live, but VV {vv} does not cover it"
            assert not any(after(x, write) for x in siblings), (
                f"not concurrent: {siblings}"
            )
        dots = {write.dot for write in siblings}
        assert len(dots) == len(siblings), f"duplicate versions: {siblings}"
        bulk = [w for w in writes if w.dot in self.oracle.unstored and covered(w, vv)]
        flushed = [w for w in writes if w.flush and covered(w, vv)]
        for write in writes:
            if write.flush:
                continue
            if write.counter > state.cuts.get(write.actor, write.counter):
                assert write.dot not in dots, f"{write} is above a cut: {state.cuts}"
            elif write in bulk:
                survivors = [one for one in siblings if after(write, one)]
                assert not survivors, f"the bulk seal {write} has left {survivors}"
            elif covered(write, vv) and write.dot not in dots:
                later = siblings + bulk if covered(write, state.floor) else siblings
                is_replaced = any(after(x, write) for x in (*later, *flushed))
                assert is_replaced or is_compacted(write, writes, state.floor), (
                    f"VV {vv} covers {write}, which is missing"
                )
        # Replicas erase the emptied CRDTs that a clear has seen at different times.
        left = [one for one in siblings if not any(after(x, one) for x in flushed)]
        return frozenset(write.dot for write in left if write.ts >= 0)

    def _check_value(self, version: Version, foreign: frozenset[str]) -> None:
        value = self.oracle.writes[version.dot].value
        is_same = version.value == value
        if is_bulk(version):
            # Compare without the foreign keys: a split takes them out of a bulk seal.
            _, floor, keys = BulkSeal.of(replace(version, value=value))
            own_keys = ["" if key in foreign else key for key in keys]
            is_same = BulkSeal.of(version)[1:] == (floor, own_keys)
        assert is_same, f"{version} differs from what was minted: {value!r}"

    def _as_minted(self, version: Outline, floor: VersionVector) -> Write:
        write = self.oracle.writes[version.dot]
        is_same = version.ts == write.ts and version.evicted == write.evicted
        forgotten = not version.past and leq({**write.past, **dict([write.dot])}, floor)
        assert is_same and (forgotten or dict(version.past) == dict(write.past)), (
            f"{version} differs from what was minted: {write}"
        )
        return write
