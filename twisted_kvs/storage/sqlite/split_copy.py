"""
Copy a store with only some of its keys, to split it into groups.

``groups/processes/splitting.py`` calls this at a start with more groups than before.

Each copy has the whole state record, with all version vectors and the view.  So to the
copy's replica, the writes of other keys look like writes that were overwritten, and it
does not ask its peers for them.

Of its own keys, a copy has the versions, and the compacted deletes that the change feed
needs.  It keeps the visible stages, each with its ``Fence`` (``storage/api.py``).  It
also has the catalog of functions, and all bulk seals (tombstones for many keys), which
then list only its own keys.

Invariants: checksum and counts of the copy match its rows.  Damage is never
hidden: a row keeps its hash, and a database whose keys or checksum are wrong is not
copied.  The copy of a database has the format of the original.

Rules: R17, self-check; R29, protocol version.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import apsw
import msgspec

from twisted_kvs.core.errors import StoreRefused, ValueDamaged
from twisted_kvs.core.gc.bulk_seals import split_value
from twisted_kvs.core.gc.fence import Fence
from twisted_kvs.core.keys.rows import BULK_SEALS, CATALOG, is_clear
from twisted_kvs.core.replica.state import ReplicaState
from twisted_kvs.core.versions import key_hash
from twisted_kvs.storage.faults import explain
from twisted_kvs.storage.tally import ActiveFence, Tally

from .tables.columns import HASH_MASK
from .tables.liveness import KEY_HASH
from .tables.memtable import select_stored
from .tables.migrations import bring_up_to_date
from .tables.pieces import copy_pieces
from .tables.record import Record, make_record, read_meta
from .tables.replaced import ReplacedRows
from .tables.schema import START_BUSY_MS, connect, decode_record
from .tables.vectors import encode

SLICE_ROWS = 2000
"""Rows copied per SQL statement when a store is split; progress is reported after
each."""
CACHE_KIB = 64 * 1024
"""SQLite's page cache for all target databases of a split together.  It is large
because keys reach their index in random order."""

_COLUMNS = f"dot, CAST(key AS BLOB), {KEY_HASH}, stage, hash"
_STAGE = 3
_SLICE = select_stored(_COLUMNS, "dot > ?1") + " ORDER BY dot LIMIT ?2"
_VALUE = select_stored("value", "dot = ?1")
_AMONG = "IN (SELECT value FROM json_each(?1))"
_ROWS = f"SELECT * FROM whole.version WHERE dot {_AMONG}"  # noqa: S608  # constant
_LISTS = f"SELECT * FROM whole.listed WHERE stage {_AMONG}"  # noqa: S608  # constant


class _Checksum:
    """Accumulates the checksum and counts of a subset of a store's versions."""

    def __init__(self) -> None:
        self._versions: Counter[int] = Counter()
        self._hash = 0

    def add(self, stage: int, version_hash: int) -> None:
        self._versions[stage] += 1
        self._hash ^= version_hash & HASH_MASK

    def tally(self, whole: Tally) -> Tally:
        """Return checksum and counts for a store with these versions of ``whole``."""
        fenced = whole.active_fences
        return Tally(
            serial=whole.serial,
            live_hash=self._hash,
            visible=self._versions.total(),
            # A stage ends with its last version, unless its fence is active.
            valid={
                stage: self._versions[stage]
                for stage in whole.valid
                if self._versions[stage] or stage in fenced
            },
            # The cleanup after a full join starts again: its cursor is valid only in
            # the original store.
            active_fences={stage: ActiveFence(x.fence) for stage, x in fenced.items()},
        )


def narrow_database(
    whole: Path,
    copies: Sequence[Path],
    *,
    place_of: Callable[[str], int],
    on_progress: Callable[[int], None],
) -> None:
    """
    Split one SQLite database into several new ones by key, reading it once.

    No store may have any of them open.

    The copies are on disk when this returns.  After a failure or a crash they are
    useless, and nothing shows that: give them their final names afterwards.

    :param whole: the source database.  It must have all commits of the store's log, and
        have passed ``check_database``.  It is upgraded as when a store opens it.
    :param copies: the empty targets, made by ``create_database``.
    :param place_of: returns the index of the copy that gets a stored key.
    :param on_progress: gets the number of versions copied since its last call.
    :raises DiskFull: if the disk is full.
    :raises StoreRefused: if ``whole`` is damaged, or the disk fails.
    """
    try:
        with ExitStack() as opened:
            source = connect(whole, busy_ms=START_BUSY_MS)
            opened.callback(source.close)
            bring_up_to_date(source)
            source.recover(())  # An earlier release may have left a write buffer.
            source.flush(ReplacedRows(source, count=lambda _: None))
            source.execute("COMMIT")
            parts = []
            for path in copies:
                connection = apsw.Connection(str(path))
                opened.callback(connection.close)
                parts.append(_Copy(connection, whole, CACHE_KIB // len(copies)))
            if stored := read_meta(source, "record"):
                record = decode_record(stored, source)
                for copied in _fill(source, record, parts, place_of):
                    on_progress(copied)
            for part in parts:
                part.commit()
    except (UnicodeDecodeError, ValueDamaged) as error:
        raise StoreRefused(f"{whole}: damaged: {error}") from error
    except apsw.Error as error:
        unknown = StoreRefused(f"{whole}: cannot be copied: {error}")
        raise explain(error, whole) or unknown from error


class _Copy:
    """One target database of a split, filled in a single transaction."""

    def __init__(
        self, connection: apsw.Connection, whole: Path, cache_kib: int
    ) -> None:
        self._execute = execute = connection.execute
        self._connection, self._count = connection, _Checksum()
        self._dots: list[int] = []
        # Else SQLite maps an index of the WAL, which may be SIGBUS on a full disk.
        execute("PRAGMA main.locking_mode = EXCLUSIVE").fetchall()
        # A journal would only take space: a failed copy is thrown away.
        connection.pragma("journal_mode", "OFF")
        execute("PRAGMA synchronous = FULL")
        execute("PRAGMA fullfsync = 1")
        execute("PRAGMA temp_store = MEMORY")
        execute(f"PRAGMA cache_size = -{cache_kib}")
        execute("ATTACH ? AS whole", (str(whole),))
        execute("BEGIN")
        [(format_,)] = execute("PRAGMA whole.user_version")
        execute(f"PRAGMA main.user_version = {format_}")
        execute("INSERT INTO main.meta SELECT * FROM whole.meta WHERE name != 'store'")
        execute("INSERT INTO main.actor SELECT * FROM whole.actor")

    def add_grave(self, dot: int, key: str) -> None:
        self._execute("INSERT INTO main.gone VALUES (?, ?)", (dot, key))

    def add_row(self, dot: int, stage: int, version_hash: int) -> None:
        """Select a row of the source database for the next ``copy_rows``."""
        self._dots.append(dot)
        self._count.add(stage, version_hash)

    def add_bulk_seal(self, dot: int, stage: int, value: bytes) -> None:
        self.add_row(dot, stage, 0)
        self.copy_rows()
        self._execute("UPDATE main.version SET value = ? WHERE dot = ?", (value, dot))

    def copy_rows(self) -> None:
        self._execute(f"INSERT INTO main.version {_ROWS}", (json.dumps(self._dots),))
        self._dots.clear()

    def store_record(self, state: ReplicaState, whole: Tally) -> None:
        fenced = json.dumps(list(whole.active_fences))
        self._execute(f"INSERT INTO main.listed {_LISTS}", (fenced,))
        counted = make_record(state, self._count.tally(whole))
        unmeasured = msgspec.structs.replace(counted, usage=None, readable=None)
        record = encode(unmeasured)
        self._execute("UPDATE main.meta SET value = ? WHERE name = 'record'", (record,))

    def commit(self) -> None:
        copy_pieces(self._connection)
        self._execute("COMMIT")
        # Otherwise the store would switch to WAL when it opens the copy, with a
        # rollback journal that a power cut can leave behind.
        self._connection.pragma("journal_mode", "WAL", schema="main")


def _fill(
    source: apsw.Connection,
    record: Record,
    copies: Sequence[_Copy],
    place_of: Callable[[str], int],
) -> Iterator[int]:
    """
    Copy each visible row to the target for its key; yield the count of each batch.
    """
    # A record has only the version vector of a full join's ``Fence``.  Its list of
    # live dots is in the table "listed", and is not needed here.
    tally = record.tally({stage: Fence(claim) for stage, _, claim in record.fences})
    for dot, key in source.execute("SELECT dot, key FROM gone"):
        for copy in copies if is_clear(key) else [copies[place_of(key)]]:
            copy.add_grave(dot, key)
    count, last = _Checksum(), 0
    while rows := list(source.execute(_SLICE, (last, SLICE_ROWS))):
        last = rows[-1][0]
        visible = [row for row in rows if tally.shows(row[_STAGE])]
        for dot, encoded, checksum, stage, hash_ in visible:
            key = encoded.decode(errors="replace")
            if key_hash(key) != checksum:
                raise apsw.CorruptError("a key does not match its checksum")
            count.add(stage, hash_)
            if key[0] == BULK_SEALS and (value := source.execute(_VALUE, (dot,)).get):
                values = split_value(value, place_of, len(copies))
                for copy, copy_value in zip(copies, values, strict=True):
                    copy.add_bulk_seal(dot, stage, copy_value)
            elif key == CATALOG or is_clear(key):
                for copy in copies:
                    copy.add_row(dot, stage, hash_)
            else:
                copies[place_of(key)].add_row(dot, stage, hash_)
        for copy in copies:
            copy.copy_rows()
        yield len(visible)
    recounted = count.tally(tally)
    if (recounted.result, recounted.visible) != (tally.result, tally.visible):
        raise apsw.CorruptError("the versions do not match the checksum of the store")
    for copy in copies:
        copy.store_record(record.state, tally)
