"""
SQL that surveys a store: its versions without their values (R45), its size and its
stages.

Rule: R45, eviction.
"""

from __future__ import annotations

from contextlib import closing

import apsw
from msgspec.structs import replace

from twisted_kvs.core.gc.usage import measure
from twisted_kvs.core.keys.rows import CATALOG
from twisted_kvs.storage.api import VersionSummary, limit_to_one_query
from twisted_kvs.storage.sqlite.tables.columns import ActorNumbers
from twisted_kvs.storage.sqlite.tables.memtable import select_stored
from twisted_kvs.storage.sqlite.tables.pieces import LENGTH
from twisted_kvs.storage.sqlite.tables.schema import Record
from twisted_kvs.storage.tally import Tally

from .key_counts import ReadableRows
from .lookups import LIVE_FROM_KEY, OF_KEY

_SUMMARY_COLUMNS = f"key, {LENGTH}, ts, expires, dot"
BY_DOT = select_stored(_SUMMARY_COLUMNS, "dot > ?1 AND dot <= ?2") + " ORDER BY dot"
# With (expires, dot) > (?, ?), SQLite would pass over all that expire together.
BY_EXPIRY = (
    select_stored(_SUMMARY_COLUMNS, "expires != 0 AND expires = ?1 AND dot > ?2")
    + " UNION ALL "
    + select_stored(_SUMMARY_COLUMNS, "expires != 0 AND expires > ?1")
    + " ORDER BY expires, dot"
)
BY_KEY = (
    select_stored(_SUMMARY_COLUMNS, f"{LIVE_FROM_KEY} AND +stage = 0") + " ORDER BY key"
)
_SIZES = select_stored(f"CAST(key AS BLOB), {LENGTH}, expires, stage", "1")


def scan(
    connection: apsw.Connection, query: str, bounds: tuple[int, int]
) -> list[VersionSummary]:
    """Return the first versions that ``BY_DOT`` or ``BY_EXPIRY`` finds."""
    with closing(connection.execute(query, bounds)) as rows:
        return limit_to_one_query(VersionSummary(*row) for row in rows)


def with_usage(connection: apsw.Connection, record: Record) -> Record:
    """Return a record with the size of its versions; measure it if it is missing."""
    visible = {0, *dict(record.valid)}
    usage = record.usage or measure(
        (key.decode(errors="replace"), length, expires)
        for key, length, expires, stage in connection.execute(_SIZES)
        if stage in visible
    )
    if not record.knows_catalog and list(connection.execute(OF_KEY, (CATALOG,))):
        record = replace(record, readable=None)
    tally, rows = Tally(), ReadableRows(connection, ActorNumbers(connection))
    tally.recount(lambda _: record.readable or rows.measure())
    readable = None if tally.count_fault else tally.readable
    return replace(record, usage=usage, readable=readable)


def stored_stages(connection: apsw.Connection) -> list[int]:
    """Return the stages that have rows."""
    # Each query jumps to the next stage in the index.  SELECT DISTINCT would read
    # all rows, and a stage may have a million.
    stages: list[int] = []
    stage = 0
    while True:
        [(stage,)] = connection.execute(
            "SELECT min(stage) FROM version INDEXED BY version_stage"
            " WHERE stage != 0 AND stage > ?",
            (stage,),
        )
        if stage is None:
            return stages
        stages.append(stage)
