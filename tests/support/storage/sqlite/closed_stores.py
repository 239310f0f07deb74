"""Copies and queries stores that no node has open."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw

from tests.support.storage.commits import (
    NAME,
)
from twisted_kvs.storage.sqlite.directory import DATABASE_FILE
from twisted_kvs.storage.sqlite.split_copy import narrow_database
from twisted_kvs.storage.sqlite.store import SqliteStorage
from twisted_kvs.storage.sqlite.thread import CallersThread


def store_in(directory: Path) -> SqliteStorage:
    """Return the store in a directory, not open yet."""
    return SqliteStorage(
        directory, name=NAME, fingerprints=("f1",), thread=CallersThread()
    )


def narrowed(
    whole: Path, places: list[Path], second: frozenset[str]
) -> list[SqliteStorage]:
    """Copy a closed store to two new directories; some keys go to the second."""
    stores = [store_in(place) for place in places]
    for store in stores:
        store.open()
        store.close()
    narrow_database(
        whole / DATABASE_FILE,
        [place / DATABASE_FILE for place in places],
        place_of=second.__contains__,
        on_progress=lambda versions: None,
    )
    return stores


def run_sql(directory: Path, statement: str) -> list[tuple[object, ...]]:
    """Run one statement on the closed store in a directory."""
    with closing(apsw.Connection(str(directory / DATABASE_FILE))) as database:
        return list(database.execute(statement))
