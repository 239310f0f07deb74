"""
Keeps commits small in a cluster whose nodes have restarted thousands of times.

Each process that writes is a new actor, with an entry of its own in version vectors.
No entry may ever be dropped, or that actor's writes would count as new.  After 2,000
restarts, each commit would store 2,000 entries in the past of its version (the writes
that it comes after), and again in the replica's state record.

Actors that write no more are retired, and their set, a generation, is stored once in
the table ``meta``.  A stored vector then has one marker in place of that generation.

A marker is not enough for the two vectors of majority keys.  They leave out the writes
of other keys, so they cover no generation.  So ``meta`` has a checkpoint of these two,
and the record lists only the entries that have risen since.  With 2,000 retired actors,
record and past then take less than 1,000 bytes together.

Invariant: a marker is written only after the commit that has stored its generation.  So
no rollback leaves a marker that cannot be read.

``columns.py`` calls ``pack`` and ``unpack`` for pasts.  ``schema.py`` calls
``pack_state`` and ``unpack_state`` for the record.  The example is
``test_small_commit`` in ``storage/sqlite/test_vectors.py``.  Details:
``docs/internals/protocol/compaction.md``.

Rules: R20, retired actors; R53, majority keys.
"""

from __future__ import annotations

import apsw
import msgspec
from msgspec.structs import replace

from twisted_kvs.core.causality import EMPTY, VersionVector, as_dict, join, lacking, leq
from twisted_kvs.core.errors import BadPeerMessage
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.gc.retired_actors import NO_RETIRED, Retired, has_marker
from twisted_kvs.core.replica.state import ReplicaState

RISEN_MAX = 16
"""The most entries that a record lists of a vector of majority keys: 800 bytes."""
_META = "SELECT value FROM meta WHERE name = ?"
_EMPTY_PAIR = [EMPTY, EMPTY]

encode = msgspec.msgpack.Encoder(enc_hook=as_dict).encode
_decode_pair = msgspec.msgpack.Decoder(tuple[WireVector, WireVector]).decode


class StoredVectors:
    """Converts vectors to their stored form and back; each thread has its own."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._unpack_retired = self._pack_retired = NO_RETIRED
        self._checkpoint = self._last = self._risen = _EMPTY_PAIR
        self._must_reload = True

    def invalidate(self) -> None:
        """Reload at the next ``prepare``: a transaction may change a cached row."""
        self._must_reload = True

    def prepare(self) -> None:
        """
        Read the committed generations and checkpoint, if they may have changed.

        Call it before each transaction that packs vectors.
        """
        if self._must_reload:
            self._pack_retired = self._read(self._pack_retired)
            self._checkpoint = self._last = _read_checkpoint(self._connection)
            self._risen = _EMPTY_PAIR
            self._must_reload = False

    def pack(self, vector: VersionVector) -> VersionVector:
        """Return a vector as it is stored."""
        return self._pack_retired.shortest(vector)

    def unpack(self, stored: VersionVector) -> VersionVector:
        """:raises apsw.CorruptError: if the database lacks the marker's generation."""
        if not has_marker(stored):
            return stored
        if has_marker(vector := self._unpack_retired.unpack(stored)):
            self._unpack_retired = self._read(self._unpack_retired)
            if has_marker(vector := self._unpack_retired.unpack(stored)):
                raise apsw.CorruptError("a generation of retired actors is missing")
        return vector

    def pack_state(self, state: ReplicaState) -> ReplicaState:
        """Return a state as the record has it; this may begin the transaction."""
        if (vectors := _majority_vectors(state)) != self._last:
            risen: list[VersionVector] = [*map(lacking, vectors, self._checkpoint)]
            has_fallen = not all(map(leq, self._checkpoint, vectors))
            if has_fallen or max(map(len, risen)) > RISEN_MAX:
                self._store_checkpoint(vectors)
                risen = _EMPTY_PAIR
            self._risen = risen
        self._last = vectors  # The same objects are compared at once.
        if vectors != self._risen:
            state = _with_majority(state, *self._risen)
        return replace(state, vv=self.pack(state.vv))

    def unpack_state(
        self, state: ReplicaState, snapshot: apsw.Connection
    ) -> ReplicaState:
        """:param snapshot: the connection that has read the record."""
        whole = map(join, _read_checkpoint(snapshot), _majority_vectors(state))
        return replace(_with_majority(state, *whole), vv=self.unpack(state.vv))

    def _store_checkpoint(self, vectors: list[VersionVector]) -> None:
        self._must_reload = True
        if not self._connection.in_transaction:
            self._connection.execute("BEGIN IMMEDIATE")
        self._connection.execute(
            "INSERT OR REPLACE INTO meta VALUES ('majority', ?)", (encode(vectors),)
        )

    def _read(self, known: Retired) -> Retired:
        stored = self._connection.execute(_META, ("retired",)).get
        try:
            return Retired.decode(stored, known=known)
        except BadPeerMessage as error:
            raise apsw.CorruptError(str(error)) from error


def _read_checkpoint(connection: apsw.Connection) -> list[VersionVector]:
    stored = connection.execute(_META, ("majority",)).get
    return [*_decode_pair(stored)] if stored else _EMPTY_PAIR


def _majority_vectors(state: ReplicaState) -> list[VersionVector]:
    noted = state.majority_writes
    return [noted[1] if noted else EMPTY, state.watermark.vv]


def _with_majority(
    state: ReplicaState, writes: VersionVector, watermark: VersionVector
) -> ReplicaState:
    return replace(
        state,
        majority_writes=state.majority_writes and (state.majority_writes[0], writes),
        watermark=replace(state.watermark, vv=watermark),
    )
