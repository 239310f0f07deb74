"""The table ``meta``, and its row with the state and the counts of the last commit."""

from __future__ import annotations

from collections.abc import Mapping

import apsw
import msgspec

from twisted_kvs.core.cluster.view import (
    NO_MEMBERSHIP,
)
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.gc.usage import NO_USAGE, Usage
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.storage.api import LiveTotals
from twisted_kvs.storage.tally import ActiveFence, Tally


class Record(msgspec.Struct, frozen=True, kw_only=True):
    """The replica's state and the store's counts: a row that every commit rewrites."""

    state: ReplicaState
    """The replica's state without ``retired``, which grows with every start,
    ``forgotten`` and ``membership``.  These have rows of their own, which are written
    only when they change."""
    serial: int
    live_hash: int
    visible: int
    valid: list[tuple[int, int]]
    """The stages that are visible but not folded yet, the oldest first: the number of
    each, and how many of its versions are left to fold."""
    fences: list[tuple[int, int, WireVector]] = []
    """For each unfinished full join: its stage, ``ActiveFence.searched``, and the
    sender's version vector."""
    usage: Usage | None = None
    """The size of the visible versions; None if it must be measured: after a split, or
    a commit of release 0.3.0."""
    readable: LiveTotals | None = None
    """None if it must be measured: after a split, a ``count_fault``, or a commit of
    release 0.4.0."""
    knows_catalog: bool = False
    """False after a commit of a release before 0.7.0; see ``migrations.py``."""

    def tally(self, fences: Mapping[int, Fence]) -> Tally:
        """
        Return the store's checksum and counts as of the commit that wrote this record.

        :param fences: the fences that the record names, by stage.
        """
        return Tally(
            serial=self.serial,
            live_hash=self.live_hash,
            visible=self.visible,
            usage=self.usage or NO_USAGE,
            readable=self.readable or LiveTotals(),
            count_fault="" if self.readable else "the count at the start has failed",
            valid=dict(self.valid),
            active_fences={
                stage: ActiveFence(fences[stage], searched)
                for stage, searched, _ in self.fences
            },
        )


def make_record(state: ReplicaState, tally: Tally) -> Record:
    """Return the metadata row that a commit stores: replica state, checksum, counts."""
    return Record(
        state=msgspec.structs.replace(
            state, retired=b"", forgotten=b"", membership=NO_MEMBERSHIP
        ),
        serial=tally.serial,
        live_hash=tally.live_hash,
        visible=tally.visible,
        usage=tally.usage,
        readable=None if tally.count_fault else tally.readable,
        knows_catalog=True,
        valid=list(tally.valid.items()),
        fences=[
            (stage, active.searched, active.fence.claim)
            for stage, active in tally.active_fences.items()
        ],
    )


class _Serial(msgspec.Struct):
    serial: int


def serial_of(stored: bytes) -> int:
    """Return ``Record.serial`` without decoding the rest of a record."""
    return msgspec.msgpack.decode(stored, type=_Serial).serial


def read_meta(connection: apsw.Connection, name: str) -> bytes:
    """Read a row of ``meta`` as the last commit left it; empty if there is none."""
    query = "SELECT value FROM meta WHERE name = ?"
    row = connection.execute(query, (name,)).fetchone()
    return b"" if row is None else bytes(row[0])


def store_meta(connection: apsw.Connection, name: str, value: bytes) -> None:
    """Write a row of ``meta``, in the current transaction."""
    connection.execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (name, value))
