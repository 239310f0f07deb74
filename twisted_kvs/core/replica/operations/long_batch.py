"""
Turns the writes of a long step into one atomic batch, without blocking the node.

A long step is a command, script or transaction that runs in slices; see
``step_snapshot.py``.  The writes of a batch need consecutive counters of one actor, the
identity under which a process writes.  Other clients write between the slices, so the
batch gets a spare actor of the process.

A small batch is applied at once.  A large batch is stored like a large transfer from a
peer: as an invisible stage, which one small commit then makes visible.
``requests/write/long_batches.py`` calls ``begin``, ``mint`` for each write, ``store``
for each part of a large batch, and finally ``apply``.

Rules: R7, a pull is one atomic delta; R21, batches; R33, changes of CRDTs;
R52, long steps.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import partial

from twisted_kvs.core.causality import VersionVector, covers, including, join, leq
from twisted_kvs.core.gc.clears import with_seen
from twisted_kvs.core.keys.rows import is_clear
from twisted_kvs.core.payload import Payload
from twisted_kvs.core.replica.crdt_editor import CrdtEditor
from twisted_kvs.core.replica.outcomes import Minted, Stage
from twisted_kvs.core.replica.records.writers import Writer
from twisted_kvs.core.replica.replica import Replica, new_version
from twisted_kvs.core.replica.slow_clocks import above_replaced
from twisted_kvs.core.versions import Version, shown_among

from .step_snapshot import StepSnapshot


class LongBatch:
    """The versions of one long step; they come after what its snapshot shows."""

    def __init__(
        self,
        replica: Replica,
        snapshot: StepSnapshot,
        writer: Writer,
        editor: CrdtEditor,
        payload: Payload,
    ) -> None:
        """Freeze the snapshot: it no longer advances to the present."""
        snapshot.freeze()
        self._replica, self.snapshot, self._editor = replica, snapshot, editor
        self._writer, self._lamport = writer, payload.lamport
        self._minter = replace(writer)
        """A copy of the writer, whose own counter advances only when versions are
        stored."""
        self._stage: Stage | None = None
        self.versions: list[Version] = []
        """The new versions that are not stored yet."""
        self.size = 0
        """The bytes of their values."""
        vv = snapshot.frontier.vv
        self._past = (
            vv if snapshot.had_all else join(snapshot.frontier.floor, writer.upto)
        )
        self._follow(payload.vector)
        self._seen = join(snapshot.frontier.clock, vv, payload.vector)

    def _follow(self, vector: VersionVector) -> None:
        # Do not come after missing writes: one may be a delete or an increment, which
        # must not be replaced unseen.
        if leq(vector, self.snapshot.frontier.vv):
            self._past = join(self._past, vector)

    def follow(self, key: str) -> None:
        """
        Add a key's versions to the past; needed only if the snapshot lacks writes.
        """
        for version in self.snapshot.siblings(key):
            self._follow(version.upto)

    def begin(
        self, count: int, *, ts: int, staged: bool, first_us: int | None = None
    ) -> None:
        """
        Fix the number of the writes, and their timestamp.

        :param first_us: for a second try: the time to which it is dated back.
        """
        self.ts, self.last = ts, (self._writer.actor, self._writer.counter + count)
        self._version_ts = ts if first_us is None else min(first_us, ts)
        if count > 1:
            # The writes of a batch come after each other, too.
            self._past = including(self._past, self.last)
        if staged:
            self._stage = self._replica.staging.begin_own(
                self.last, self.snapshot.frontier.cuts
            )
            # Use up the counters now: the store may keep the versions of a dropped
            # stage for a while.
            self._writer.skip(count)

    def mint(
        self,
        write: tuple[str, bytes | None, int],
        renewed: Mapping[str, int],
        edited: Collection[str],
    ) -> None:
        """
        Create the version of the next write, and add it to ``versions``; see
        ``Replica.put_together``.
        """
        key, past = write[0], self._past
        siblings, load = self.snapshot.siblings(key), self.snapshot.load
        version = new_version(
            self._minter,
            with_seen(write, self._seen) if is_clear(key) else write,
            siblings,
            editor=None if key in edited else self._editor,
            remains=partial(self._replica.antichains.values.remains, load=load),
            ts=self.ts,
            version_ts=renewed.get(key, self._version_ts),
            past=past,
        )
        wall_us = self.ts - self._editor.clock_ahead_us
        version = above_replaced(version, siblings, ts=self.ts, wall_us=wall_us)
        if not all(covers(past, old.dot) for old in siblings):
            concurrent = [old for old in siblings if not covers(past, old.dot)]
            version = shown_among(version, concurrent, load)
        self.versions.append(version)
        self._version, self.size = version, self.size + len(version.value or b"")

    def store(self) -> int:
        """
        Move ``versions`` to the invisible stage; return the commit that stores them.
        """
        assert self._stage is not None
        versions, self.versions, self.size = self.versions, [], 0
        return self._replica.staging.add(
            self._stage, versions, except_for=self.snapshot
        )

    def apply(self) -> Minted:
        """Make all writes visible; staged writes must be durable first."""
        replica, (stage, self._stage) = self._replica, (self._stage, None)
        lamport = max(replica.applied.lamport, self._lamport) + 1
        replica.hear_lamport(lamport)
        self.snapshot.void()  # Else the snapshot would keep the replaced values.
        if stage is None:
            replica.add_batch(self.versions)
        else:
            replica.validate(stage)
        self._writer.continue_after(self.last[1], self._minter.upto)
        return Minted(
            version=self._version,
            created=False,
            payload=Payload(self._minter.upto, lamport),
            commit=replica.last_commit,
        )

    def drop(self) -> None:
        """Free the stage, unless it was applied."""
        if self._stage is not None:
            self._replica.staging.drop(self._stage)
