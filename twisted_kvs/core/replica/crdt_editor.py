"""
Prepares the stored value of a key for CRDT changes by this process, such as INCR or
SADD, and garbage-collects the history that CRDTs keep for merging (R33, R34).
"""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import lru_cache
from typing import NamedTuple

from twisted_kvs.core.causality import (
    COUNTER_MAX,
    EMPTY,
    Actor,
    Dot,
    VersionVector,
    covers,
)
from twisted_kvs.core.crdt.cells import TAG_BYTES, make_tag
from twisted_kvs.core.crdt.contents import content_of
from twisted_kvs.core.crdt.decoded import DecodedValues
from twisted_kvs.core.crdt.draft import Draft
from twisted_kvs.core.crdt.lanes import writer_of_lane
from twisted_kvs.core.crdt.state import Lifetime, State, Sweep
from twisted_kvs.core.errors import TooLarge, ValueDamaged
from twisted_kvs.core.settings import Settings
from twisted_kvs.core.values import DAMAGED, merges
from twisted_kvs.core.versions import Antichain, doubted, winner


@lru_cache(maxsize=256)
def writer_of(actor: Actor) -> bytes:
    """
    Return the 8-byte id under which a process appears in CRDT histories; the same for
    both actors of the process.
    """
    return (int(actor[-16:], 16) | 1).to_bytes(8)


class Forgettable(NamedTuple):
    """
    What a replica knows about the cluster to decide which CRDT history it may drop.
    """

    stable: VersionVector = EMPTY
    passed_us: int = 0
    """A time that the wall clocks of all members have passed; only CRDT writers older
    than that may be forgotten (R27)."""
    kept_from_us: int = COUNTER_MAX
    """The wall-clock time from which CRDT history must be kept, so that the changes of
    a removed node can still be merged if it returns."""
    ended: Callable[[], Container[bytes]] = tuple
    """Returns the CRDT writer ids of retired processes, whose writes every member has
    (R20)."""
    writers_kept: int = Settings().writers_kept


class CrdtEditor:
    """
    Turns the siblings of a key into a ``Draft``, a CRDT value that this process can
    change.  Supplies the timestamps of the changes, and drops history that is no longer
    needed.
    """

    def __init__(self, actor: Callable[[], Actor]) -> None:
        """
        Make the editor through which one process changes CRDT values.

        :param actor: returns an actor (writer identity) under which the process writes
            now.
        """
        self._actor = actor
        self.decoded = DecodedValues()
        self._stamp = 2**32
        """The clock for the timestamps of CRDT changes, which never goes back.  Starts
        at 2**32: with lower ones, an item's full merge metadata (a cell) could pack as
        short as its compact form (a tag), and the two are told apart by length."""
        self._known = Forgettable()
        self._doubted: dict[Dot, None] = {}

    @property
    def stable(self) -> VersionVector:
        """
        The version vector of the writes that every member is known to have, so that
        CRDTs may drop the history that they keep to merge these writes.
        """
        return self._known.stable

    def learn(self, known: Forgettable) -> None:
        """
        Update what this node knows about the other members, such as the writes that all
        of them have.  That decides which merge history CRDTs may drop.
        """
        self._known = known

    def inspect(self, siblings: Antichain) -> None:
        """
        Record, for the log and the metrics, the CRDT siblings whose changes the merge
        may have ignored (R34).
        """
        self._doubted.update(dict.fromkeys(doubted(siblings)))

    def take_doubted(self) -> list[Dot]:
        """
        Return and clear the ids (dots) of the CRDT versions whose increments or members
        a merge may have lost, so that the node can log a warning and count them.

        That happens to a version that arrives after its key has dropped the history
        needed to merge it, as from a node that was removed for long.
        """
        found, self._doubted = list(self._doubted), {}
        return found

    def begin(
        self,
        siblings: Antichain,
        wall_us: int,
        *,
        replaces: bool = False,
        state: State | None = None,
    ) -> Draft:
        """
        Return the value that a key's siblings show as a mutable CRDT (``Draft``), to
        which a command applies its changes.

        :param replaces: whether the caller will only replace the whole value.
        :param state: the value, if the caller has it decoded; the draft changes it.
        :raises ValueDamaged: if this node cannot read the value.
        """
        won = winner(siblings)
        if won is None or won.is_seal:
            return self.resume(State.of(None), wall_us)
        if won.value == DAMAGED:
            raise ValueDamaged("a value is damaged on the disk of this node")
        decode = State.to_clear if replaces else State.of
        state = state or decode(won.value, won.ts, won.expires)
        history, kept = state.history, self._known.writers_kept
        if not (won.expires or merges(won.value)):
            # A plain value without an expiry most likely never had a TTL, so a
            # concurrent TTL holds.
            history.lifetime = Lifetime()
        if len(siblings) > 1:
            self.inspect(siblings)
        elif history.sweep or history.removed or len(history.seen) > kept:
            self._sweep(state)
            self._plan_sweep(state, won.dot, won.ts)
            self._sweep(state)
        return self.resume(state, wall_us)

    def resume(self, state: State, wall_us: int) -> Draft:
        """
        Wrap a decoded CRDT in a new mutable ``Draft``, so that a further command can
        change it.  The CRDT must have been prepared for changes (``begin``) in this
        turn of the event loop, or be empty.
        """
        history, writer = state.history, writer_of(self._actor())
        # The stamp must be above every stamp that any node may fold; apart from that it
        # follows this node's clock.  Following the value's highest stamp would let one
        # fast clock decide all later conflicts of the value.
        floor, kept = history.horizon, self._known.writers_kept
        if len(history.seen) > kept:
            floor = max(floor, sorted(history.seen.values())[-kept - 1])
        self._stamp = max(wall_us, self._stamp + 1, floor + 1)
        return Draft(state, self._tick, writer, wall_us)

    def new_tag(self) -> bytes:
        """
        Return an id that is unique in the cluster, as for a CRDT change or the record
        of a list pop: a new timestamp, then this process's writer id.
        """
        return make_tag(self._tick(), writer_of(self._actor()))

    def _tick(self) -> int:
        self._stamp += 1
        return self._stamp - 1

    def replacing(
        self, siblings: Antichain, value: bytes | None, expires: int, wall_us: int
    ) -> tuple[bytes | None, int]:
        """
        Convert an overwrite or delete of a whole key (SET, DEL) into a CRDT value that
        records which contents it removes, so that concurrent changes such as SADD still
        merge with it.

        :returns: that value and its expiry; the given ones if the conversion fails.
        """
        try:
            draft = self.begin(siblings, wall_us, replaces=True)
            draft.replace(None if value is None else content_of(value), expires)
            return draft.close(), draft.state.expires
        except (TooLarge, ValueDamaged):
            return value, expires

    def _plan_sweep(self, state: State, dot: Dot, ts: int) -> None:
        """
        Plan a CRDT's garbage collection: note in its history which records of removals
        and of old, ended writers can be dropped once every member has the version
        ``dot``.
        """
        history, known = state.history, self._known
        if history.sweep:
            return
        writers, kept = [], known.writers_kept
        if len(history.seen) > kept:
            ended, until = known.ended(), min(known.passed_us, known.kept_from_us)
            oldest = sorted(history.seen, key=history.seen.__getitem__)[:-kept]
            writers = [w for w in oldest if w in ended and history.seen[w] < until]
        if writers or history.removed:
            history.leaving, history.removed = history.removed, {}
            history.sweep = Sweep(dot, ts, writers)

    def _sweep(self, state: State) -> None:
        history, known = state.history, self._known
        sweep = history.sweep
        if not sweep or sweep.ts >= known.kept_from_us:
            return
        if not covers(known.stable, sweep.dot):
            return
        history.leaving, history.sweep = {}, None
        if writers := history.seen.keys() & sweep.writers:
            stamps = [history.seen.pop(writer) for writer in writers]
            history.horizon = max(history.horizon, *stamps)
            for lane in [n for n in history.lanes if writer_of_lane(n) in writers]:
                del history.lanes[lane]
            for name, mark in list(state.marks.items()):
                if len(mark) > TAG_BYTES and any(map(mark.__contains__, writers)):
                    cell = state.cell(name)
                    cell.fold(writers)
                    state.store(name, cell)
