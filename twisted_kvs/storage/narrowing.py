"""
Copy a store with only some of its keys.

The copy has the whole state record: all vectors, the view, retired actors and cuts.  It
has the versions and graves of its keys, the valid stages and their fences.  To its
replica the writes of other keys look like writes that were overwritten.

Invariants: checksum and counts of the copy match its rows (R17).  Damage is never
hidden: a row keeps its hash, and a database whose keys or checksum are wrong is not
copied.  The copy of a database has the format of the original (R29).
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import TypeAlias

import msgspec

from twisted_kvs.core.errors import StoreRefused
from twisted_kvs.core.fence import Fence
from twisted_kvs.core.versions import key_hash

from .faults import explain
from .fresh import select_stored
from .memory import MemoryStorage
from .memory_rows import Content
from .rows import HASH_MASK
from .schema import (
    START_BUSY_MS,
    bring_up_to_date,
    connect,
    decode_record,
    make_record,
    read_meta,
)
from .tally import ActiveFence, Tally

Keeps: TypeAlias = Callable[[str], bool]
"""Whether the copy gets a stored key."""

SLICE_ROWS = 2000
"""The rows of one statement; the caller hears of the progress after each."""
CACHE_KIB = 64 * 1024
"""Keys reach their index in random order.  This holds that of about two million."""

_COLUMNS = "dot, CAST(key AS BLOB), key_hash, stage, hash"
_SLICE = select_stored(_COLUMNS, "dot > ?1") + " ORDER BY dot LIMIT ?2"
_GRAVES = "SELECT dot, key FROM gone"
_AMONG = "IN (SELECT value FROM json_each(?1))"
_COPY = " UNION ALL ".join(
    f"SELECT * FROM whole.{table} WHERE dot {_AMONG}"  # noqa: S608  # constants
    for table in ("version", "fresh")
)


class _Count:
    """Counts some of the visible rows of a store."""

    def __init__(self) -> None:
        self._rows: Counter[int] = Counter()
        self._hash = 0

    def add(self, stage: int, version_hash: int) -> None:
        self._rows[stage] += 1
        self._hash ^= version_hash & HASH_MASK

    def tally(self, whole: Tally) -> Tally:
        """Return the tally of a store that has these rows of the whole one."""
        fenced = whole.active_fences
        return Tally(
            serial=whole.serial,
            live_hash=self._hash,
            visible=self._rows.total(),
            # A stage ends with its last row, unless its fence is active.
            valid={
                stage: self._rows[stage]
                for stage in whole.valid
                if self._rows[stage] or stage in fenced
            },
            # The search for doomed rows starts again: its position is that of a store.
            active_fences={stage: ActiveFence(x.fence) for stage, x in fenced.items()},
        )


def narrow_memory(
    whole: MemoryStorage, keeps: Keeps, *, manual: bool = False
) -> MemoryStorage:
    """
    Return a copy of what a store has durably; call its ``open`` next.

    :param manual: as for ``MemoryStorage``.
    """
    state, tally, rows, graves = whole.content
    rows = [row for row in rows if tally.shows(row.stage) and keeps(row.version.key)]
    count = _Count()
    for row in rows:
        count.add(row.stage, row.hash)
    graves = {dot: key for dot, key in graves.items() if keeps(key)}
    content = Content(state, count.tally(tally), rows, graves)
    return MemoryStorage(manual=manual, content=content)


def narrow_database(
    whole: Path, empty: Path, keeps: Keeps, *, on_progress: Callable[[int], None]
) -> None:
    """
    Fill a new database from another one.  No store may have either of them open.

    The copy is on disk when this returns.  After a failure or a crash it is useless,
    and nothing shows that: give it its final name afterwards.

    :param whole: has passed ``look_over``.  It is upgraded as when a store opens it.
    :param empty: made by ``create_database``.
    :param on_progress: gets the number of rows examined since its last call; it may
        raise to end the work.
    :raises DiskFull: if the disk is full.
    :raises StoreRefused: if ``whole`` is damaged, or the disk fails.
    """
    try:
        with closing(connect(whole, busy_ms=START_BUSY_MS)) as source:
            bring_up_to_date(source)
            with closing(sqlite3.connect(empty, isolation_level=None)) as copy:
                # A journal would only take space: a failed copy is thrown away.
                copy.execute("PRAGMA journal_mode = OFF")
                copy.execute("PRAGMA synchronous = FULL")
                copy.execute("PRAGMA fullfsync = 1")
                copy.execute("PRAGMA temp_store = MEMORY")
                copy.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
                copy.execute("ATTACH ? AS whole", (str(whole),))
                copy.execute("BEGIN")
                for examined in _fill(copy, source, keeps):
                    on_progress(examined)
                copy.execute("COMMIT")
    except sqlite3.Error as error:
        unknown = StoreRefused(f"{whole}: cannot be copied: {error}")
        raise explain(error, whole) or unknown from error


def _fill(
    copy: sqlite3.Connection, source: sqlite3.Connection, keeps: Keeps
) -> Iterator[int]:
    """Copy everything; yield how many rows each slice has examined."""
    (format_,) = source.execute("PRAGMA user_version").fetchone()
    copy.execute(f"PRAGMA main.user_version = {format_}")
    if not (stored := read_meta(source, "record")):
        return
    record = decode_record(stored)
    # A record has only the claim of a fence; the table "listed" has the rest.
    tally = record.tally({stage: Fence(claim) for stage, _, claim in record.fences})
    copy.execute("INSERT INTO main.meta SELECT * FROM whole.meta WHERE name != 'store'")
    copy.execute("INSERT INTO main.actor SELECT * FROM whole.actor")
    copy.execute(
        f"INSERT INTO main.listed SELECT * FROM whole.listed WHERE stage {_AMONG}",  # noqa: S608  # constant
        (_as_json(list(tally.active_fences)),),
    )
    copy.executemany(
        "INSERT INTO main.gone VALUES (?, ?)",
        (grave for grave in source.execute(_GRAVES) if keeps(grave[1])),
    )
    found, kept, last = _Count(), _Count(), 0
    while rows := source.execute(_SLICE, (last, SLICE_ROWS)).fetchall():
        dots = []
        for last, encoded, checksum, stage, hash_ in rows:
            if not tally.shows(stage):
                continue
            found.add(stage, hash_)
            if keeps(key := encoded.decode(errors="replace")):
                if key_hash(key) != checksum:
                    raise _damage("a key does not match its checksum")
                kept.add(stage, hash_)
                dots.append(last)
        copy.execute(f"INSERT INTO main.version {_COPY}", (_as_json(dots),))
        yield len(rows)
    there = found.tally(tally)
    if (there.result, there.visible) != (tally.result, tally.visible):
        raise _damage("the versions do not match the checksum of the store")
    narrowed = msgspec.msgpack.encode(make_record(record.state, kept.tally(tally)))
    copy.execute("UPDATE main.meta SET value = ? WHERE name = 'record'", (narrowed,))


def _as_json(numbers: list[int]) -> str:
    return msgspec.json.encode(numbers).decode()


def _damage(what: str) -> sqlite3.DatabaseError:
    damage = sqlite3.DatabaseError(what)
    damage.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    return damage
