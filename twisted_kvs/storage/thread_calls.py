"""
The blocking work that the SQLite store runs outside the reactor's thread: commits,
checkpoints and other maintenance, and reads of large values.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from twisted_kvs.core.replica.state import Commit

from .directory import StoreDirectory
from .file_space import Due, checkpoint_log
from .pieces import Prefetched, read_values_of
from .schema import (
    SNAPSHOT_CACHE_KIB,
    Record,
    connect,
)
from .writing import CommitWriter


def write_commit(
    writer: CommitWriter, commit: Commit, directory: StoreDirectory
) -> tuple[Record, Due]:
    """Make a commit durable; return its record, and the maintenance that is due."""
    record = writer.apply(commit)
    # If a file was removed, SQLite goes on writing to it without an error, and
    # everything is lost when the process ends.
    directory.check_in_place()
    return record, writer.due


def maintain_slice(writer: CommitWriter, due: Due) -> Due:
    """Do one step of database maintenance, and return the kind that is due next."""
    writer.maintain(due)
    return writer.due


def checkpoint_slice(writer: CommitWriter) -> tuple[int, Due]:
    """Checkpoint the log; return its size, and the maintenance that is due."""
    return writer.space.checkpoint(), writer.due


def checkpoint_beside(path: Path) -> None:
    """Checkpoint the log on a connection of its own, while commits go on."""
    connection = connect(path)
    try:
        checkpoint_log(connection)
    finally:
        connection.close()


def read_beside(path: Path, key: str) -> Prefetched:
    """Read the large values of a key on a connection of its own."""
    try:
        with closing(connect(path, cache_kib=SNAPSHOT_CACHE_KIB)) as connection:
            return read_values_of(connection, key)
    except sqlite3.Error:
        return {}  # The ordinary read of the key reports it.
