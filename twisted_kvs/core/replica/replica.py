"""
The state of one replica: what it knows, what it writes, what it takes from peers.

No I/O: methods take messages and return results.  ``AppliedState`` collects the changes
into commits.

Invariants (R3, R6), checked by ``simulation.checks.invariants`` after every step:

* Closure: a write that VV covers is live here, or dominated by a live version, or was
  reaped: the history of its key ended in a seal below the floor.
* Nothing early: VV covers every live version.
* Antichain: the live versions of a key are pairwise concurrent.
* Closed: a vector that is minted or handed out covers, with every write, its past.

After Almeida, Shoker, Baquero, "Delta state replicated data types" (arXiv 1603.01529),
with one causal context for the whole node as in DottedDB (SRDS 2017).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from twisted_kvs.core.causality import (
    COUNTER_MAX,
    EMPTY,
    Actor,
    VersionVector,
    covers,
    including,
    join,
    leq,
    meet,
)
from twisted_kvs.core.gc import compaction
from twisted_kvs.core.messages.peer import Delta
from twisted_kvs.core.messages.requests import Executed
from twisted_kvs.core.messages.results import Read
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.values import merges
from twisted_kvs.core.versions import (
    SEAL_TS,
    Antichain,
    Version,
    count_siblings,
    has_crdt,
    insert,
    shown_among,
    siblings_etag,
    visible,
)

from .applied import AppliedState
from .outcomes import Compacted, Minted, Stage, Taken
from .stage_changes import ValidateStage
from .staging import refuse_early, refuse_floor
from .state import Pasts
from .writers import Writer


class Replica(AppliedState):
    """The replication state of one process; a program may hold several."""

    def read(self, key: str, payload: Payload, *, wall_us: int = 0) -> Read:
        """
        Read the durable state of a key (R14).  Counts L up.

        The payload covers all siblings, also the losers (H3), and the floor, for keys
        that are gone (H16) and pasts that were forgotten.

        :param wall_us: the wall clock, by which values expire (R27).
        :returns: the winner unless that is a tombstone or has expired, and a payload
            greater than the one that came.
        """
        siblings = self.antichains.durable(key)
        upto = [version.upto for version in siblings]
        # The versions of the key count as known, too: so a client that reads back its
        # own write does not have to wait for what it did to other keys.
        fresh = leq(payload.vector, self.durable.vv) or leq(
            payload.vector, join(self.durable.vv, *upto)
        )
        self._lamport = max(self._lamport, payload.lamport) + 1
        vector = join(self.durable.floor, payload.vector, *upto)
        version = visible(siblings, wall_us=wall_us)
        return Read(
            version=version,
            etag=siblings_etag(siblings) if version else "",
            siblings=count_siblings(siblings),
            payload=Payload(vector, self._lamport),
            fresh=fresh,
        )

    def has_value(self, key: str) -> bool:
        """Return whether a key has a value, durable or applied, expired or not."""
        return any(
            map(visible, (self.antichains.durable(key), self.antichains.applied(key)))
        )

    def lacks(self, key: str, vector: VersionVector) -> VersionVector:
        """Return the part of a payload that a read of ``key`` has to wait for."""
        if leq(vector, self.durable.vv):
            return EMPTY
        siblings = self.antichains.durable(key)
        known = join(self.durable.vv, *(version.upto for version in siblings))
        return {a: n for a, n in vector.items() if known.get(a, 0) < n}

    def applied_lacks(self, key: str, vector: VersionVector) -> bool:
        """Return whether even the applied state does not cover a payload at ``key``."""
        if leq(vector, self._vv):
            return False
        siblings = self.antichains.applied(key)
        return not leq(vector, join(self._vv, *(version.upto for version in siblings)))

    def etag(self, key: str, *, wall_us: int) -> str:
        """Return the ETag of a key in the applied state; empty if it has no value."""
        siblings = self.antichains.applied(key)
        return siblings_etag(siblings) if visible(siblings, wall_us=wall_us) else ""

    def seen(
        self, keys: Sequence[str], payload: Payload, *, repeated: bool = False
    ) -> Payload:
        """
        Return a payload that covers a client's payload and all durable writes of keys.

        Like that of a read, for answers that show no version.  Counts L up.

        :param repeated: whether the request was executed before, here or elsewhere.
        """
        self._lamport = max(self._lamport, payload.lamport) + 1
        elsewhere = self.executed.elsewhere if repeated else EMPTY
        vector = join(payload.vector, self.has(keys), elsewhere)
        return Payload(vector, self._lamport)

    def has(self, keys: Sequence[str]) -> VersionVector:
        """Return a closed vector that covers all durable versions of some keys."""
        if not self.durable.vv:
            return EMPTY
        if len(keys) > 1:
            self.antichains.prepare(keys)
        upto = [v.upto for key in keys for v in self.antichains.durable(key)]
        return join(self.durable.floor, *upto)

    def put(
        self, key: str, value: bytes | None, payload: Payload, *, wall_us: int
    ) -> Minted:
        """Mint one write; see ``put_together``."""
        [written] = self.put_together([(key, value, 0)], payload, wall_us=wall_us)
        return written

    def put_together(
        self,
        writes: Sequence[tuple[str, bytes | None, int]],
        payload: Payload,
        *,
        wall_us: int,
        renewed: Mapping[str, int] | None = None,
        edited: Collection[str] = (),
    ) -> list[Minted]:
        """
        Mint writes (R2, R3), which replace what this node has and the client knows.

        Writes of one call come after each other, too, so that a node which shows one of
        them has all (R21).

        :param writes: different keys, each with its new value and when that expires.
            None deletes, by a tombstone (R9).
        :param wall_us: the wall clock, microseconds since the epoch.
        :param renewed: the keys whose values stay, each with its timestamp (R31).
        :param edited: the keys whose merging values were made of what is here (R33).
        """
        self._lamport = max(self._lamport, payload.lamport) + 1
        ts = min(max(wall_us, 0), COUNTER_MAX)
        past = join(self.replaced(write[0] for write in writes), payload.vector)
        derived = bool(renewed or edited)
        if derived and not leq(past, self._vv):
            # A missing write may be a delete or an increment: these must not be lost.
            upto = [v.upto for key, *_ in writes for v in self.antichains.applied(key)]
            upto.append(payload.vector)
            past = join(self._floor, *[one for one in upto if leq(one, self._vv)])
        knew, keeps_siblings = past, derived and past is not self._vv
        writer, past = self.writers.begin(past, self._vv, writes=len(writes))
        # Covers all of them: so does the past of each.
        last = writer.actor, writer.counter + len(writes)
        payload = Payload(including(past, last), self._lamport)
        minted, commit = [], self._commits.number
        for write in writes:
            key, value, expires = write
            siblings = self.antichains.applied(key)
            if (
                merges(value) or (siblings and has_crdt(siblings))
            ) and key not in edited:
                write = key, *self.editor.replacing(siblings, value, expires, ts)
            stamp = renewed.get(key, ts) if renewed else ts
            version = writer.mint(write, ts=stamp, past=past)
            if keeps_siblings and not all(covers(past, old.dot) for old in siblings):
                staying = [old for old in siblings if not covers(past, old.dot)]
                self.add_concurrent(version := shown_among(version, staying))
            else:
                self._add(version, siblings)
            created = not siblings or visible(siblings, wall_us=wall_us) is None
            minted.append(
                Minted(version=version, created=created, payload=payload, commit=commit)
            )
        self._advance(writer, knew)
        return minted

    def has_all(self, *vectors: VersionVector) -> bool:
        """Return whether the past of a write that comes after these is just VV (R3)."""
        vv = self._vv
        for vector in vectors:
            if vector and not leq(vector, vv):
                return False
        return self._clock is vv or leq(self._clock, vv)

    def replaced(self, keys: Iterable[str]) -> VersionVector:
        """
        Return a closed vector that covers all versions of some keys.

        It covers none of these keys that this node has only heard of (hole H21).
        """
        if leq(self._clock, self._vv):
            return self._vv
        # VV may cover a write and lack what that comes after (hole H7).
        upto = [v.upto for key in keys for v in self.antichains.applied(key)]
        return join(self._floor, *upto)

    def _add(self, version: Version, siblings: Antichain) -> None:
        """Add an own write, which replaces ``siblings``: all versions of its key."""
        self.antichains.change(
            version.key, (version,), self._commits.number, before=siblings
        )
        self._commits.minted(version)

    def _advance(self, writer: Writer, knew: VersionVector) -> None:
        """Let the vectors cover the last writes of an actor, made after ``knew``."""
        vv, upto = self._vv, writer.upto
        # Mostly all are the same, and then one object: nothing needs to be joined.
        self._vv = upto if knew is vv else including(vv, (writer.actor, writer.counter))
        self._clock = upto if self._clock is vv else join(upto, self._clock)

    def hear_lamport(self, lamport: int) -> None:
        """
        Raise L to the one in a message (R18, hole H19).

        It is stored with the versions that came with it, or with the next commit.
        """
        if self._lamport < lamport < COUNTER_MAX:
            self._lamport = lamport

    def hear_clock(self, vector: VersionVector) -> None:
        """Join a *closed* vector from a peer into the clock of a proxy (R12)."""
        self._clock = join(self._clock, vector)

    @property
    def reported_clock(self) -> VersionVector:
        """
        The clock that peers may rely on (R12).

        It names nothing that this node has heard after a write that is not durable yet
        (hole H20).
        """
        return self._clock if self.idle else self.durable.clock

    def apply_push(
        self, versions: list[Version], lamport: int, executed: Sequence[Executed] = ()
    ) -> Taken:
        """
        Apply pushed versions that are the next of their actor (R8).

        Later ones are left to a pull.  A proxy takes none.

        :param executed: the requests that made these versions (R22).
        """
        taken, gap, vv, last = 0, False, dict(self._vv), dict[Actor, Version]()
        if self._holds_all and len(versions) > 1:
            self.antichains.prepare([version.key for version in versions])
        for version in versions if self._holds_all else ():
            actor, counter = dot = version.dot
            if vv.get(actor, 0) == counter - 1 and not self.cuts.above(dot):
                self._merge(version, self.antichains.applied(version.key))
                vv[actor], last[actor] = counter, version
                taken += 1
            elif vv.get(actor, 0) < counter:
                gap = True
        if taken:
            # The writes of an actor come after each other: the last one names the most.
            self._clock = join(self._clock, *[v.upto for v in last.values()])
            self._vv = vv
            self.hear_lamport(lamport)
            self.executed.add_known(executed, vv)
        return Taken(commit=self.last_commit, gap=gap, taken=taken)

    def apply_delta(self, delta: Delta) -> int | None:
        """
        Apply a delta of one part as a whole, or not at all (R7).

        :returns: the commit that makes it durable; None if the delta was discarded:
            VV does not cover its base (hole H5), the sender knows other cuts (R28), or
            this is a proxy.
        :raises BadPeerMessage: if the delta contradicts itself (``refuse_early``,
            ``refuse_floor``); nothing is changed.
        """
        assert not delta.session, "a delta in parts is staged"
        refuse_early(delta.versions, delta.claim)
        refuse_floor(delta)
        if not self._holds_all or not leq(delta.base, self._vv):
            return None
        if not self.cuts.admit(delta.cuts, delta.claim, self._vv):
            return None
        before = self._vv
        self.hear_lamport(delta.lamport)
        for version in delta.versions:
            if not covers(before, version.dot):
                self._accept(version)
        self._know(join(before, delta.claim), delta.floor)
        self.executed.add_known(delta.executed, self._vv)
        return self.last_commit

    def finish_stage(self, stage: Stage) -> int | None:
        """
        Make all parts visible in one turn: VV, clock and L move with them (R7).

        All parts must be durable.

        :returns: the commit that does it; None if the stage must not become valid any
            more (``Staging.void``) and was dropped.
        """
        taken = self._holds_all and self.cuts.admit(stage.cuts, stage.claim, self._vv)
        if not taken or self.staging.void(stage, self._vv):
            self.staging.drop(stage)
            return None
        if self._commits.dirty:
            self._commits.close()
        covered = self._vv
        self.hear_lamport(stage.lamport)
        self.antichains.validate(
            stage.number, covered, commit=self._commits.number, fence=stage.fence
        )
        self._clock = join(self._clock, stage.upto)
        self._know(join(covered, stage.claim), stage.floor)
        if stage.fence is not None:
            self._graveyard.lose()
        self.executed.add_known(stage.executed, self._vv)
        return self._commits.close(
            ValidateStage(stage.number, dict(covered), fence=stage.fence)
        )

    def fold(self, versions: int) -> None:
        """Fold up to ``versions`` staged versions with the next commit."""
        self._commits.fold(versions)

    @property
    def compactable(self) -> bool:
        """Whether this is a replica at which no stage is becoming valid right now."""
        return self._holds_all and not self.antichains.validating

    @property
    def may_seal(self) -> bool:
        """
        Whether this node has everything that a seal would come after.

        Else the seal would overwrite writes that it has only heard of (hole H18).
        """
        return leq(self._clock, self._vv)

    def compact(
        self,
        keys: list[str],
        stable: VersionVector,
        *,
        seal: bool,
        passed_us: int = 0,
        kept_from_us: int = COUNTER_MAX,
    ) -> Compacted:
        """
        Forget pasts, drop seals and write seals, as far as possible (R9, R11).

        Only while ``compactable``.

        :param stable: what every member has reported (R12).
        :param seal: whether this node is the one that writes seals.
        :param passed_us: a time that the wall clocks of all members have passed (R27).
        :param kept_from_us: merging values that were emptied since then stay (R34).
        """
        assert self.compactable, "staged versions may need the pasts"
        seal = seal and self.may_seal
        changed = seals = 0
        self.antichains.prepare(keys)
        for key in keys:
            before = self.antichains.applied(key)
            siblings, floor = compaction.forget_stable(before, stable)
            if siblings is not before:
                self.editor.inspect(before)
                self._change(key, siblings, before)
                if len(siblings) < len(before):
                    self._graveyard.bury(compaction.dropped_seals(before, siblings))
                self._floor = join(self._floor, floor)
            sealed = seal and compaction.awaits_seal(
                before,
                stable,
                passed_us=passed_us,
                cuts=self.cuts.heard,
                kept_from_us=kept_from_us,
            )
            if sealed:
                writer = self.writers.first
                version = writer.mint((key, None, 0), ts=SEAL_TS, past=self._vv)
                self._add(version, before)
                self._advance(writer, version.past)
                seals += 1
            changed += sealed or siblings is not before
        return Compacted(commit=self.last_commit, changed=changed, seals=seals)

    def forget_pasts(self, pasts: Pasts) -> None:
        """
        Forget a range of pasts, if the floor covers them (R11).

        That must be durable: the store shows a commit before its floor is published.
        Versions in the cache keep their pasts, which does no harm.
        """
        assert self.compactable, "staged versions may need the pasts"
        if leq(pasts.upto, meet(self.durable.floor, self._floor)):
            self._commits.forget(pasts)

    def give_up(self, named: VersionVector) -> VersionVector:
        """
        Cover writes that no member has, as if they had been replaced (R28).

        :param named: covers them; closed, so VV then covers the past of each one, too.
        :returns: what VV lacked.
        """
        lost = {a: n for a, n in named.items() if self._vv.get(a, 0) < n}
        self.cuts.give_up(lost, self._vv)
        self._know(join(self._vv, named), EMPTY)
        return lost

    def add_concurrent(self, version: Version) -> None:
        """Add an own write that does not replace all versions of its key."""
        self._accept(version)
        self._commits.minted(version)
        self._vv = including(self._vv, version.dot)

    def raise_floor(self, upto: VersionVector) -> None:
        """Let peers that do not cover ``upto`` take a full join (R10); VV does."""
        self._know(self._vv, upto)

    def _accept(self, version: Version) -> None:
        self._merge(version, self.antichains.applied(version.key))
        self._clock = join(self._clock, version.upto)

    def _merge(self, version: Version, siblings: Antichain) -> None:
        self._commits.state_changed()
        joined = insert(siblings, version)
        if joined is not siblings:
            self._change(version.key, joined, siblings)

    def _change(self, key: str, siblings: Antichain, before: Antichain) -> None:
        self.antichains.change(key, siblings, self._commits.number, before=before)
        self._commits.touch(key)
