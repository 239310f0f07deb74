"""
Read-only snapshots of the SQLite store, from which peers get missing writes.

A delta that is sent in parts is read from one snapshot, so that all parts show the same
commit.

Rules: R7, a pull is one atomic delta; R10, floor and full join.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Protocol

import apsw
import msgspec

from twisted_kvs.core.causality import EMPTY, VersionVector
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.gc.fence import LiveDots
from twisted_kvs.core.replica.state import CommitResult, ReplicaState
from twisted_kvs.core.settings import LARGE_BYTES
from twisted_kvs.core.values import DAMAGED
from twisted_kvs.core.versions import Version, key_hash
from twisted_kvs.storage.api import (
    EXAMINED_PER_LISTED,
    START,
    STORED_COUNTER_MAX,
    Cursor,
    SnapshotLost,
    part_bytes,
)
from twisted_kvs.storage.tally import Tally

from .damage import DatabaseReader, reads
from .tables.columns import ActorNumbers
from .tables.liveness import KEY_HASH
from .tables.memtable import StoreConnection, select_stored
from .tables.pieces import LENGTH
from .tables.record import Record

# A large value is read only when it is known to fit into the part.
_SMALL = f"CASE WHEN {LENGTH} <= {LARGE_BYTES} THEN value END"
_COLUMNS = f"key, dot, {_SMALL}, ts, past, expires, hash, {KEY_HASH}"
_VALUE = select_stored("value", "dot = ?1")


class SnapshotOwner(DatabaseReader, Protocol):
    """The methods of a store that its snapshots use."""

    def release_snapshot(
        self, snapshot: SqliteSnapshot, connection: StoreConnection
    ) -> None:
        """Unregister a closed snapshot and take back its connection."""


class SqliteSnapshot:
    """The SQLite store at one commit, held by an open read transaction."""

    def __init__(
        self,
        storage: SnapshotOwner,
        actors: ActorNumbers,
        connection: StoreConnection,
        *,
        record: Record,
        tally: Tally,
    ) -> None:
        """
        Take over a connection with an open read transaction.

        :param record: the metadata of the commit that the transaction shows.
        :param tally: the store's checksum and counts after that commit.
        """
        self._storage = storage
        self._actors = actors
        self._connection: StoreConnection | None = connection
        self._record = record
        self._tally = tally
        stages = ", ".join(str(stage) for stage, _ in record.valid)
        shown = f"stage IN (0, {stages})" if stages else "stage = 0"
        where, order = f"dot > ?1 AND dot <= ?2 AND {shown}", "ORDER BY dot LIMIT ?3"
        self._select = f"{select_stored(_COLUMNS, where)} {order}"
        dots = f"{select_stored('dot', where)} {order}"
        self._select_dots = f"SELECT json_group_array(dot) FROM ({dots})"  # noqa: S608  # numbers

    @property
    def state(self) -> ReplicaState:
        """
        The replica's state record at the snapshot's commit.

        Its fields ``retired`` and ``membership`` may be missing.
        """
        # The state's field "retired" is empty here: see Record.state.
        return self._record.state

    @property
    def result(self) -> CommitResult:
        """The store's checksum, and how many staged versions are still to be folded."""
        return self._tally.result

    @property
    def tally(self) -> Tally:
        """Says which stages and versions the snapshot's commit shows."""
        return self._tally

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    @property
    def connection(self) -> StoreConnection:
        """The connection with the read transaction; use it within one turn."""
        return self._open_connection

    @reads
    def missing(
        self,
        base: VersionVector,
        after: Cursor,
        *,
        versions_max: int,
        bytes_max: int,
    ) -> tuple[list[Version], Cursor | None]:
        """
        Return one part of the versions that a peer with version vector ``base`` lacks.

        They are ordered by actor, then by counter.  The snapshot's version vector
        covers all of them.  Some may be dominated, if a stage is not folded yet.

        :param after: ``START``, or the cursor that the last call returned.
        :param versions_max: the most versions in the part, > 0.
        :param bytes_max: the most bytes in the part, counted by ``part_bytes``; a
            larger version gets a part of its own.
        :returns: the versions, and the cursor for the next part, which is None after
            the last part.  A part may be empty, if a ``Fence`` excludes many versions.
        :raises SnapshotLost: if the store closed the snapshot to shrink its WAL.
        :raises ValueDamaged: if a value does not match its hash.
        """
        assert versions_max > 0
        unpack = self._actors.unpack
        part: list[Version] = []
        last = START
        bytes_left, skips_left = bytes_max, versions_max * EXAMINED_PER_LISTED
        # One row more than wanted, to know whether there is another part.
        rows = self._rows(base, after, versions_max + 1)
        for key, dot, value, ts, past, expires, hash_, stored_key_hash in rows:
            if self._tally.active_fences and self._is_excluded(dot):
                skips_left -= 1
                if not skips_left:
                    return part, Cursor(dot)
                continue
            if value is None:
                if part and bytes_left <= LARGE_BYTES:
                    return part, last
                [(value,)] = self._open_connection.execute(_VALUE, (dot,))
            columns = dot, value, ts, past, expires, hash_
            version = unpack(key, columns, self._connection)
            if version.value == DAMAGED or key_hash(key) != stored_key_hash:
                # Skipping the version is no option: a delta claims to have all writes
                # up to its version vector.
                raise ValueDamaged("a write that the peer lacks is damaged on the disk")
            bytes_left -= part_bytes(version)
            if part and (bytes_left < 0 or len(part) == versions_max):
                return part, last
            part.append(version)
            last = Cursor(dot)
        return part, None

    @reads
    def live(
        self, after: Cursor, *, dots_max: int, listed: VersionVector = EMPTY
    ) -> tuple[LiveDots, Cursor | None]:
        """
        Return one part of the dots of all visible versions, for a full join.

        As in ``missing``, some versions may be dominated.

        :param after: ``START``, or the cursor that the last call returned.
        :param dots_max: the most dots in the part, > 0.
        :param listed: leave out the dots that this vector covers.
        :returns: ascending counters by actor, and the cursor for the next part, which
            is None after the last part.
        :raises SnapshotLost: if the store closed the snapshot to shrink its WAL.
        """
        assert dots_max > 0
        part: LiveDots = {}
        last, dots_left = after, dots_max
        for above, upto in self._spans(listed, after):
            # Read all dots as one JSON row: one row for each takes three times as long.
            [(encoded,)] = self._open_connection.execute(
                self._select_dots, (above, upto, dots_left + 1)
            )
            dots = msgspec.json.decode(encoded, type=list[int])
            actor = self._actors.named(upto)[0]
            counters = [
                dot & STORED_COUNTER_MAX
                for dot in dots[:dots_left]
                if not (self._tally.active_fences and self._is_excluded(dot))
            ]
            if counters:
                part[actor] = counters
            if dots[:dots_left]:
                last = Cursor(dots[:dots_left][-1])
            if len(dots) > dots_left:
                return part, last
            dots_left -= len(dots)
        return part, None

    def cannot_read(self, error: apsw.Error) -> None:
        """Report to the store that the database is damaged."""
        self._storage.cannot_read(error)

    def _is_excluded(self, dot: int) -> bool:
        return self._tally.excludes(self._actors.named(dot))

    @property
    def _open_connection(self) -> StoreConnection:
        if self._connection is None:
            raise SnapshotLost("the snapshot was closed; pull again")
        return self._connection

    def _spans(self, base: VersionVector, after: Cursor) -> list[tuple[int, int]]:
        _ = self._open_connection
        spans = self._actors.spans(self._record.state.vv, base)
        return [(max(first, after), last) for first, last in spans if last > after]

    def _rows(
        self, base: VersionVector, after: Cursor, limit: int
    ) -> Iterator[tuple[str, int, bytes | None, int, bytes | None, int, int, int]]:
        if self._tally.active_fences:
            # No limit: a full join hides an unknown number of rows, which are skipped.
            limit = -1
        for above, upto in self._spans(base, after):
            rows = self._open_connection.execute(self._select, (above, upto, limit))
            with closing(rows):
                for row in rows:
                    limit -= 1
                    yield row
            if not limit:
                return

    def close(self) -> None:
        """Release the snapshot; safe to call twice."""
        connection, self._connection = self._connection, None
        if connection is not None:
            self._storage.release_snapshot(self, connection)
