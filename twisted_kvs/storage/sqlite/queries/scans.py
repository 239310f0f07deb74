"""
SQL that surveys a store: its versions without their values, its changes, its size
and its stages.

Rule: R45, eviction.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from contextlib import closing
from functools import lru_cache
from itertools import accumulate

import apsw
import msgspec
from msgspec.structs import replace

from twisted_kvs.core.causality import Dot, covers
from twisted_kvs.core.gc.usage import measure
from twisted_kvs.core.replica.reader import Change
from twisted_kvs.storage.api import (
    STORED_COUNTER_MAX,
    Cursor,
    Expiry,
    VersionSummary,
    limit_to_one_query,
)
from twisted_kvs.storage.sqlite.tables.columns import COUNTER_BITS, ActorNumbers
from twisted_kvs.storage.sqlite.tables.liveness import ANY_LIVENESS
from twisted_kvs.storage.sqlite.tables.memtable import StoreConnection, select_stored
from twisted_kvs.storage.sqlite.tables.pieces import LENGTH
from twisted_kvs.storage.sqlite.tables.record import Record
from twisted_kvs.storage.tally import ActiveFence, Tally

from .key_counts import ReadableRows
from .lookups import CHANGED, DOTS, EXPIRING, LIVE_FROM_KEY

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
_SLICE = (
    select_stored("dot, key, past", "dot > ?1 AND dot <= ?2") + " ORDER BY dot LIMIT ?3"
)
_OTHER_DOTS = select_stored(
    "dot", f"{ANY_LIVENESS} AND key = own.key AND dot != own.dot"
)
_WITH_OTHER_DOTS = (
    f"SELECT dot, key, past, (SELECT json_group_array(dot) FROM ({_OTHER_DOTS}))"  # noqa: S608  # constant
    f" FROM ({_SLICE}) AS own ORDER BY dot"
)
_decode_dots = msgspec.json.Decoder(list[int]).decode


def scan(
    connection: apsw.Connection, query: str, bounds: tuple[int, int]
) -> list[VersionSummary]:
    """Return the first versions that ``BY_DOT`` or ``BY_EXPIRY`` finds."""
    with closing(connection.execute(query, bounds)) as rows:
        return limit_to_one_query(VersionSummary(*row) for row in rows)


def with_usage(connection: StoreConnection, record: Record) -> Record:
    """Return a record with the size of its versions; measure it if it is missing."""
    visible = {0, *dict(record.valid)}
    usage = record.usage or measure(
        (key.decode(errors="replace"), length, expires)
        for key, length, expires, stage in connection.execute(_SIZES)
        if stage in visible
    )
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


def changed_keys(
    connection: apsw.Connection,
    actors: ActorNumbers,
    tally: Tally,
    spans: Iterable[tuple[int, int]],
    examined_max: int,
) -> tuple[list[Change], Dot | None]:
    """Implement ``SqliteStorage.changed`` for some ranges of primary keys."""
    changes: list[Change] = []
    named, left = actors.named, examined_max
    # Sort by the names of actors, because their numbers differ between nodes.
    for span in sorted(spans, key=lambda span: named(span[1])):
        rows = list(connection.execute(CHANGED, (*span, left)))
        for packed, key, stage in rows:
            dot = named(packed)
            if tally.shows(stage) and not tally.excludes(dot):
                changes.append((dot, key))
        left -= len(rows)
        if not left:
            return changes, named(rows[-1][0])
    return changes, None


def contested_keys(
    connection: apsw.Connection,
    actors: ActorNumbers,
    spans: Iterable[tuple[int, int]],
    after: Cursor,
    examined_max: int,
) -> tuple[list[str], Cursor | None]:
    """Implement ``SqliteStorage.contested`` for some ranges of primary keys."""
    keys, left = set[str](), examined_max
    # The versions of a batch share one past.
    unpack_past = lru_cache(maxsize=1)(actors.unpack_past)
    for above, upto in spans:
        rows = list(
            connection.execute(_WITH_OTHER_DOTS, (max(above, after), upto, left))
        )
        for _, key, packed, others in rows:
            for other in _decode_dots(others):
                if not covers(unpack_past(packed)[0], actors.named(other)):
                    keys.add(key)
        left -= len(rows)
        if not left:
            return sorted(keys), Cursor(rows[-1][0])
    return sorted(keys), None


def find_excluded(
    connection: apsw.Connection,
    actors: ActorNumbers,
    active: ActiveFence,
    count: int,
    limit: int,
) -> tuple[list[int], int | None]:
    """
    Return the next ``count`` rows that a ``Fence`` excludes, among ``limit`` rows.

    :returns: their primary keys, and the last one examined; None at the store's end.
    """
    cursor, excluded = active.searched, []
    for above, upto in actors.spans(active.fence.claim, {}):
        if upto <= cursor:
            continue
        [(encoded,)] = connection.execute(DOTS, (max(above, cursor), upto, limit))
        dots = msgspec.json.decode(encoded, type=list[int])
        actor = actors.name(upto >> COUNTER_BITS)
        for cursor in dots:
            if active.fence.excludes((actor, cursor & STORED_COUNTER_MAX)):
                excluded.append(cursor)
            if len(excluded) == count:
                break
        limit -= len(dots)
        if not limit or len(excluded) == count:
            return excluded, cursor
    return excluded, None


def scan_expiring(
    connection: apsw.Connection, before: Expiry, versions_max: int, bytes_max: int
) -> list[tuple[Expiry, str]]:
    """
    Return the entries of the TTL index before ``before``, with keys, latest first.
    """
    rows = list(connection.execute(EXPIRING, (*before, versions_max)))
    if bytes_max:
        sizes = list(accumulate(length for *_, length in rows))
        del rows[bisect_left(sizes, bytes_max) + 1 :]
    return [(Expiry(expires, Cursor(dot)), key) for expires, dot, key, _ in rows]
