"""
Keeps a replica from showing half of a large transfer as if it were up to date.

A replica that is behind pulls the writes that it lacks, a delta.  A large delta comes
in parts.  It has only the versions that are still live, so overwritten ones are absent.
Node A has made three writes, and B pulls them::

    A writes     1: k0    2: k1 = old    3: k1 = new
    the delta    part one has write 1, and part two has write 3

Suppose that B applied part one, and raised its version vector up to the next part, to
2.  A client that has written ``old`` now reads ``k1`` at B.  B's vector covers that
write, so B answers that the key is missing, and does not mark the answer as stale.  No
order of the parts avoids that in general.  One commit for the whole delta would, but
with 100,000 versions it would block all clients for seconds.

So B stores the parts invisibly, as a numbered stage, and leaves its vector alone.  The
client's read is marked as stale.  When all parts are on disk, one small commit makes
the stage visible and raises the vector to the sender's, the delta's claim.  Later
commits fold the stage: they merge its versions into the ordinary ones.

``replication/catch_up/delta_receiver.py`` calls ``begin``, ``add`` for each part, and
then ``Replica.finish_stage``.  ``LongBatch`` stores the writes of a very large
transaction in the same way.

The case is ``test_h02_a_part_claims_nothing`` in ``protocol/test_deltas.py``.
All cases: ``docs/internals/protocol/replication.md``.

Rules: R6, knowledge, applied and durable; R7, a pull is one atomic delta;
R10, floor and full join; R52, long steps.
"""

from __future__ import annotations

import random

from attrs import define

from twisted_kvs.core.causality import (
    DOT_COUNTER_MAX,
    EMPTY,
    Actor,
    Dot,
    VersionVector,
    covers,
    join,
    leq,
)
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.gc.bulk_seals import is_bulk
from twisted_kvs.core.gc.fence import Fence, LiveDots
from twisted_kvs.core.keys.rows import is_clear, is_internal
from twisted_kvs.core.messages.peer import Delta
from twisted_kvs.core.versions import Version

from .commits import CommitCollector
from .outcomes import Stage
from .pending import OpenSnapshot
from .stage_changes import StagePart
from .state import Commit

STAGE_BITS = 48
COUNTER_PROBE = DOT_COUNTER_MAX + 1
"""The counter of the dummy version by which ``try_space`` tests for free disk space; no
real write reaches it."""


@define(eq=False, repr=False, slots=False)
class Staging:
    """
    The stages of one replica that are not visible yet.

    Invariants: no stage number is used twice, not even after a restart while an old
    stage is still being folded.  Stages that take disk space and will never become
    visible are tracked, so that they can be dropped.
    """

    _commits: CommitCollector
    _snapshots: list[OpenSnapshot]
    _rng: random.Random
    """Draws the number of the first stage."""

    def __attrs_post_init__(self) -> None:
        self._last_number = self._rng.getrandbits(STAGE_BITS)
        self._receiving: set[int] = set()
        self._finished: set[int] = set()
        """The stages in ``_receiving`` that a pending commit makes visible."""
        self._stored: set[int] = set()
        """The stages that have parts on disk and are not visible; to find abandoned
        stages."""
        self.parts_stored = 0
        """Counts the stored parts of all stages, as a sign of progress."""
        self._void_upto = 0
        """Stages up to this number were dropped with all other data, and are void."""

    def begin(self, delta: Delta) -> Stage:
        """
        Begin a stage; it stays invisible until ``Replica.finish_stage``.

        :raises BadPeerMessage: if the delta could hide deletes (``check_floor``).
        """
        assert delta.session, "a whole delta is applied at once"
        check_floor(delta)
        self._last_number += 1
        self._receiving.add(self._last_number)
        return Stage(
            self._last_number,
            delta.base,
            delta.claim,
            delta.lamport,
            EMPTY,
            floor=delta.floor,
            fence=Fence(delta.claim) if delta.full else None,
            executed=delta.executed,
            events=delta.events,
            cuts=delta.cuts,
            folded=delta.folded,
        )

    def begin_own(self, last: Dot, cuts: VersionVector) -> Stage:
        """
        Begin a stage for the writes of a long step, a command or transaction that runs
        in slices.

        :param last: the dot (id) of the last of these writes.
        """
        self._last_number += 1
        self._receiving.add(self._last_number)
        return Stage(self._last_number, EMPTY, dict([last]), 0, EMPTY, cuts=cuts)

    def resume(self, stage: Stage, delta: Delta) -> None:
        """
        Continue an interrupted stage from a later snapshot of the sender, which leaves
        out ``stage.staged``.

        A full join keeps its list of live dots, and continues that list, on one
        condition: a node that had finished this full join could take the new snapshot
        as an ordinary delta.  Otherwise the list begins anew.

        :raises BadPeerMessage: if the delta could hide deletes, or the sender's vector
            or floor has gone back.  The caller must then ``drop`` the stage.
        """
        check_floor(delta)
        if not (leq(stage.claim, delta.claim) and leq(stage.floor, delta.floor)):
            # The floor must not go back: only it records that staged versions lack
            # their pasts.
            raise BadPeerMessage("the sender of a delta has an older store; pull again")
        stage.base = join(stage.base, delta.base)
        stage.claim, stage.floor = delta.claim, delta.floor
        stage.lamport, stage.executed = delta.lamport, delta.executed
        stage.cuts, stage.events = delta.cuts, delta.events
        stage.last, fence = None, stage.fence
        if not (
            fence
            and delta.full
            and stage.folded
            and leq(delta.floor, join(fence.claim, stage.base))
        ):
            stage.fence = Fence(delta.claim) if delta.full else None
            stage.relists, stage.folded = True, delta.folded

    def add(
        self,
        stage: Stage,
        versions: list[Version],
        live: LiveDots | None = None,
        *,
        except_for: OpenSnapshot | None = None,
    ) -> int:
        """
        Store one part of a stage, and return the commit that makes it durable.

        :param live: in a full join, more dots that are live at the sender.
        :param except_for: the snapshot of the long step that has made the versions.
        :raises BadPeerMessage: if the claim does not cover a version, or ``live`` is
            unexpected or out of order.  The caller must then ``drop`` the stage.
        """
        check_claim(versions, stage.claim)
        if live:
            _add_live_dots(stage, live)
            # All versions are staged now: the sender lists live dots last.
            stage.staged = dict(stage.claim)
        if self._commits.has_stage_part:
            self._commits.close()
        part = StagePart(stage.number, tuple(versions), live or {}, stage.relists)
        self._commits.stage(part)
        for snapshot in self._snapshots:
            if snapshot is not except_for:
                keys = [version.key for version in versions]
                snapshot.staging(stage.number, keys, is_first=not stage.versions)
        stage.relists = False
        for version in versions:
            stage.upto = join(stage.upto, version.upto)
            if version.is_seal and not is_internal(version.key):
                stage.seals_keys = True
            if stage.last not in (None, version.actor):
                stage.staged[stage.last] = stage.claim[stage.last]
            stage.staged[version.actor], stage.last = version.counter, version.actor
        stage.versions += len(versions)
        stage.bulk_seals += filter(is_bulk, versions)
        stage.clear_keys += [one.key for one in versions if is_clear(one.key)]
        self.parts_stored += 1
        return self._commits.number

    def is_void(self, stage: Stage, vv: VersionVector) -> bool:
        """
        Return whether a stage must be discarded: this node has dropped all its data
        meanwhile, or lacks writes that it had when it pulled (the delta's base).  The
        delta leaves these writes out, so the node would never ask for them again.
        """
        return stage.number <= self._void_upto or not leq(stage.base, vv)

    def drop(self, stage: Stage) -> None:
        """Abandon a stage, and free its disk space."""
        self._drop(stage.number)
        self._receiving.discard(stage.number)
        for snapshot in self._snapshots:
            snapshot.end_stage(stage.number, is_valid=False)

    def finish(self, stage: Stage) -> None:
        """Record that a pending commit makes a stage visible."""
        self._finished.add(stage.number)

    def rolled_back(self) -> None:
        """Drop the stages that the failed commits would have made visible."""
        for number in sorted(self._finished):
            self._drop(number)
        self._receiving -= self._finished
        self._finished.clear()

    def drop_leftovers(self) -> None:
        """Drop the abandoned stages that remained because the disk was full."""
        for number in sorted(self._stored - self._receiving):
            self._drop(number)

    def _drop(self, number: int) -> None:
        if self._commits.has_stage_change:
            self._commits.close()
        self._commits.drop_stage(number)

    def try_space(self, actor: Actor, value_bytes: int) -> int:
        """
        Test whether the disk has room: store an invisible version, then drop it.

        A node whose disk was full does this before it accepts writes again.

        :returns: the commit after which there is certainly room for such a value.
        """
        value = bytes(max(value_bytes, 1))
        version = Version(actor, COUNTER_PROBE, "space", value, 0, {})
        self._last_number += 1
        # A pending drop is committed first, since it may make the room.
        if self._commits.has_stage_change:
            self._commits.close()
        self._commits.stage(StagePart(self._last_number, (version,)))
        self._drop(self._last_number)
        return self._commits.close()

    def forget_all(self) -> None:
        """Record that all stages are dropped with all other data, and so are void."""
        self._void_upto = self._last_number

    def committed(self, commit: Commit) -> None:
        if commit.stage is not None:
            self._stored.add(commit.stage.stage)
        if commit.validate is not None:
            self._stored.discard(commit.validate.stage)
            self._receiving.discard(commit.validate.stage)
            self._finished.discard(commit.validate.stage)
        if commit.drop_stage is not None:
            self._stored.discard(commit.drop_stage)
        if commit.forget_all:
            self._stored.clear()


def check_claim(versions: list[Version], claim: VersionVector) -> None:
    """
    Raise ``BadPeerMessage`` unless a delta's claim covers all its versions: a replica
    must store no version that its vector does not cover.
    """
    for version in versions:
        if not covers(claim, version.dot):
            raise BadPeerMessage(
                f"delta has a version of {version.origin} that its claim does not cover"
            )


def check_floor(delta: Delta) -> None:
    """
    Raise ``BadPeerMessage`` if a delta could make this node miss deletes.

    The sender's floor is the vector below which it has dropped its tombstones.  If the
    delta's base, the vector of the puller, does not cover that floor, the delta must be
    a full join: one that also lists the dots (ids) of all live versions, so that the
    receiver can remove the others.  Its claim must then cover the floor.
    """
    if not leq(delta.floor, delta.claim if delta.full else delta.base):
        raise BadPeerMessage(
            "delta has a floor above its base and is not a valid full join"
        )


def _add_live_dots(stage: Stage, live: LiveDots) -> None:
    if stage.fence is None:
        raise BadPeerMessage("delta lists live versions but is not a full join")
    try:
        stage.fence.add_live(live)
    except ValueError as error:
        raise BadPeerMessage(str(error)) from None
