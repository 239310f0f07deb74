"""
Find out why SQLite has failed: damage, a full disk, a lock, or a disk that fails.

SQLite has a code for a full disk.  But a quota, a limit of the size of files and a disk
that fails share another one.  The system tells them apart, so ask it by writing a file.
"""

from __future__ import annotations

import errno
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from twisted_kvs.core.errors import DiskFull, KVSError, StoreLocked, StoreRefused

_PRIMARY = 0xFF
_DAMAGED = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB})
_UNREADABLE = frozenset({sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_SHORT_READ})
_LOCKED = frozenset({sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED})
_MAYBE_FULL = frozenset(
    {
        # When SQLite writes a page, or enlarges the index of its log (-shm).  Not when
        # it syncs a file: after that fails, the content of the disk is unknown.
        sqlite3.SQLITE_IOERR_WRITE,
        sqlite3.SQLITE_IOERR_SHMSIZE,
        sqlite3.SQLITE_CANTOPEN,
    }
)
FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""Errors of the system that mean a full disk, a quota or a limit."""
_PROBE_BYTES = 64 * 1024
"""More than the rest of a page, which may still fit."""


def explain(error: sqlite3.Error, path: Path) -> KVSError | None:
    """
    Return the reason for an error of SQLite as one line; None if it is a bug.

    :param path: of the database.
    """
    code = getattr(error, "sqlite_errorcode", 0)
    primary = code & _PRIMARY
    if is_damage(error):
        return StoreRefused(f"{path}: damaged: {error}")
    if primary in _LOCKED:
        return StoreLocked(f"{path}: locked by another program")
    if primary == sqlite3.SQLITE_FULL:
        return DiskFull(f"{path}: {error}")
    if primary not in {sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN}:
        return None
    if not path.exists():
        return StoreRefused(f"{path}: was removed while in use")
    found = _write_beside(path) if code in _MAYBE_FULL else None
    if found is not None and found.errno in FULL:
        return DiskFull(f"{path}: {found.strerror}")
    if primary == sqlite3.SQLITE_CANTOPEN:
        return None
    return StoreRefused(f"{path}: the disk fails: {found.strerror if found else error}")


@contextmanager
def report_full_disk(connection: sqlite3.Connection) -> Iterator[None]:
    """Raise ``DiskFull`` if the disk is full, or the database locked."""
    try:
        yield
    except sqlite3.OperationalError as error:
        # Only a connection with a file gets here.
        (_, _, path), *_ = connection.execute("PRAGMA database_list").fetchall()
        found = explain(error, Path(path))
        if isinstance(found, DiskFull):
            raise found from error
        raise


def is_damage(error: sqlite3.Error) -> bool:
    """Whether an error means damaged data, not a lack of space, locks or memory."""
    code = getattr(error, "sqlite_errorcode", 0)
    return code & _PRIMARY in _DAMAGED or code in _UNREADABLE


def database_files(path: Path) -> list[Path]:
    """
    Return the existing files of a database, and of an unfinished one in its place.

    Not a copy that an operator has made, such as ``kvs.sqlite.gz``.
    """
    files = [
        path.with_name(path.name + stage + part)
        for stage in ("", ".new")
        for part in ("", "-wal", "-shm", "-journal")
    ]
    return [file for file in files if file.exists()]


def _write_beside(path: Path) -> OSError | None:
    """Write where SQLite could not: a limit may only forbid to enlarge its files."""
    try:
        size = max(file.stat().st_size for file in database_files(path))
        with tempfile.TemporaryFile(dir=path.parent) as file:
            file.seek(size)
            file.write(bytes(_PROBE_BYTES))
    except OSError as error:
        return error
    return None
