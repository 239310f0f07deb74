"""
Find out why SQLite has failed: damage, a full disk, a lock, or a disk that fails.

SQLite has a code for a full disk.  But a quota, a limit of the size of files and a disk
that fails share one other code.  The operating system tells them apart, so this module
writes a test file and looks at its errno.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import apsw

from twisted_kvs.core.errors import DiskFull, KVSError, StoreLocked, StoreRefused

_PRIMARY_CODE_MASK = 0xFF
_DAMAGED = apsw.CorruptError, apsw.NotADBError
_UNREADABLE = frozenset({apsw.SQLITE_IOERR_READ, apsw.SQLITE_IOERR_SHORT_READ})
_LOCKED = frozenset({apsw.SQLITE_BUSY, apsw.SQLITE_LOCKED})
_QUERY_ERRORS = frozenset({apsw.SQLITE_ERROR, apsw.SQLITE_TOOBIG, apsw.SQLITE_MISMATCH})
_MAYBE_FULL = frozenset(
    {
        # When SQLite writes a page, or enlarges the index of its WAL (-shm).  Not when
        # it syncs a file: after that fails, the content of the disk is unknown.
        apsw.SQLITE_IOERR_WRITE,
        apsw.SQLITE_IOERR_SHMSIZE,
        apsw.SQLITE_CANTOPEN,
    }
)
FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""The errno values that mean a full disk, an exceeded quota or a file size limit."""
_REWRITE_BYTES = 2**20
_PROBE_BYTES = 64 * 1024
"""Size of the test write that detects a full disk.  A smaller write might still fit
into the last block of a file."""


def explain(error: Exception, path: Path) -> KVSError | None:
    """
    Translate an SQLite error into ``DiskFull``, ``StoreLocked`` or ``StoreRefused``.

    :param path: the database file.
    :returns: an error whose one line says what is wrong; None if the cause is a bug.
    """
    code = code_of(error)
    primary_code = code & _PRIMARY_CODE_MASK
    if is_damage(error):
        return StoreRefused(f"{path}: damaged: {error}")
    if primary_code in _LOCKED:
        return StoreLocked(f"{path}: locked by another program")
    if primary_code == apsw.SQLITE_FULL:
        return DiskFull(f"{path}: {error}")
    if primary_code not in {apsw.SQLITE_IOERR, apsw.SQLITE_CANTOPEN}:
        return None
    if not path.exists():
        return StoreRefused(f"{path}: was removed while in use")
    write_error = _try_write(path) if code in _MAYBE_FULL else None
    if write_error is not None and write_error.errno in FULL:
        return DiskFull(f"{path}: {write_error.strerror}")
    if primary_code == apsw.SQLITE_CANTOPEN:
        return None
    reason = write_error.strerror if write_error else error
    return StoreRefused(f"{path}: the disk fails: {reason}")


@contextmanager
def report_full_disk(connection: apsw.Connection) -> Iterator[None]:
    """Turn SQLite's errors for a full disk or a locked database into ``DiskFull``."""
    try:
        yield
    except apsw.Error as error:
        explained = explain(error, Path(connection.filename))
        if isinstance(explained, DiskFull):
            raise explained from error
        raise


def code_of(error: Exception) -> int:
    """Return SQLite's extended result code; 0 if the error has none."""
    return getattr(error, "extendedresult", 0)


def is_damage(error: Exception) -> bool:
    """Whether an error means damaged data, not a lack of space, locks or memory."""
    return isinstance(error, _DAMAGED) or code_of(error) in _UNREADABLE


def is_of_the_machine(error: Exception) -> bool:
    """
    Whether an error comes from disk, memory or locks, and not from a bug.

    Such an error may have ended the transaction.
    """
    is_of_query = (
        code_of(error) & _PRIMARY_CODE_MASK in _QUERY_ERRORS or code_of(error) <= 0
    )
    return is_damage(error) or isinstance(error, MemoryError) or not is_of_query


def copies_on_write(path: Path) -> bool:
    """
    Whether the file system needs new blocks to overwrite a file, as btrfs does.

    Such a file system reports no number of inodes.  The test uses that and not the file
    system's name, which the overlay of a container hides.
    """
    return not os.statvfs(path).f_files


def sync_file(descriptor: int) -> None:
    """Return when the disk has the content of a file."""
    if sys.platform == "darwin":
        fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)  # fsync leaves the disk's cache.
    else:
        os.fdatasync(descriptor)


def make_durable(path: Path) -> None:
    """
    Make sure that the disk has all readable bytes of a file of the last process.

    After ``kill -9`` the end of a file may be readable, but not synced.  A sync is not
    enough, though.  If a write to the disk has failed, Linux keeps its pages in the
    cache and marks them as clean, so no sync writes them.  The node would append behind
    this hole, and a power cut would cut off all that follows.  So write each byte
    again.

    :raises StoreRefused: if the disk fails.  A missing file is no error.
    """
    try:
        with suppress(FileNotFoundError), path.open("r+b", buffering=0) as file:
            _rewrite(file.fileno())
            sync_file(file.fileno())
    except OSError as error:
        raise StoreRefused(f"{path}: the disk fails: {error.strerror}") from error


def _rewrite(descriptor: int) -> None:
    at = 0
    try:
        while data := os.pread(descriptor, _REWRITE_BYTES, at):
            write_at(descriptor, data, at)
            at += len(data)
    except OSError as error:
        # With copy on write this needs space, and a full disk must not stop the start.
        if error.errno not in FULL:
            raise


def write_at(descriptor: int, data: bytes, at: int) -> None:
    """Write all of ``data`` at an offset of a file."""
    while (written := os.pwrite(descriptor, data, at)) < len(data):
        data, at = data[written:], at + written


def read_file(path: Path) -> bytes:
    """
    Return the content of a store's file; empty if it is missing.

    :raises StoreRefused: if it cannot be read.
    """
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise StoreRefused(f"{path}: cannot be read: {error.strerror}") from error


def keep_copy(path: Path) -> Path:
    """
    Copy a damaged file under a new name, durably, and return that.

    :raises OSError: if that fails; no copy is left.
    """
    kept = path.with_name(f"{path.name}.damaged-{secrets.token_hex(4)}")
    try:
        with Path(shutil.copy(path, kept)).open("rb") as file:
            sync_file(file.fileno())
        sync_directory(path.parent)
    except OSError:
        with suppress(OSError):
            kept.unlink()
        raise
    return kept


def sync_directory(path: Path) -> None:
    """Fsync a directory, so that a power cut cannot undo a creation or renaming."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def database_files(path: Path) -> list[Path]:
    """
    Return the existing files of a database: the main file, WAL, index and journal.

    The files of an unfinished database (``.new``) are included.

    A copy that an operator has made, such as ``kvs.sqlite.gz``, is not.
    """
    files = [
        path.with_name(path.name + stage + part)
        for stage in ("", ".new")
        for part in ("", "-wal", "-shm", "-journal")
    ]
    return [file for file in files if file.exists()]


def _try_write(path: Path) -> OSError | None:
    """
    Write a test file next to the database; return the error, or None if it works.

    The write begins at the size of the largest database file, because a file size limit
    may forbid only larger files.
    """
    try:
        size = max(file.stat().st_size for file in database_files(path))
        with tempfile.TemporaryFile(dir=path.parent) as file:
            file.seek(size)
            file.write(bytes(_PROBE_BYTES))
    except OSError as error:
        return error
    return None
