"""
Writes the file of ``kvs export --output``.

Invariant: the path names either the old file or the complete and synced new one.
"""

from __future__ import annotations

import os
import re
import secrets
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType

from twisted_kvs.core.errors import BadRequest

from .files import content_of

_MODE = 0o600
"""The permissions of a backup file: private, as it has all values unencrypted."""
_EXIT_SIGNALS = signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT
_OPEN_FILES = "/proc/self/fd"
_KEY = re.compile(rb'"type": ?"key", ?"(?!key": ?"~link:)|\*2\r\n\$6\r\nSELECT\r\n')
"""The start of a key in either format of ``kvs export``.  The records of links do not
count, because an empty node writes them by itself."""
_KEY_BYTES_MAX = 40


def has_key(text: bytes) -> bool:
    """Return whether some lines or commands of an export have a key."""
    return bool(_KEY.search(text))


def has_saved_keys(path: str) -> bool:
    """Return whether a file is an export with keys, or may be one."""
    before = b""
    try:
        for piece in content_of(path) if os.path.exists(path) else ():
            # Drop the zeros of UTF-16.
            if has_key(text := before + piece.replace(b"\0", b"")):
                return True
            before = text[-_KEY_BYTES_MAX:]
    except (BadRequest, OSError):
        return True
    return False


def replace_file(
    path: str, pieces: Iterable[bytes], suffix: Callable[[], str] = lambda: ""
) -> None:
    """
    Write a file atomically: it replaces the old file only after the last chunk.

    :param suffix: called after the last chunk.  It returns what to add to the file's
        name, so that the old file stays; it may also raise, so that nothing is saved.
    :raises BadRequest: before the first chunk is read, if no file can be made there.
    :raises OSError: if writing fails.
    """
    # Write only regular files: a rename would replace a symbolic link, or a device such
    # as /dev/null.
    if os.path.exists(path) and not os.path.isfile(path):
        raise BadRequest(f"{path} is no regular file; without --output, kvs prints")
    target = Path(os.path.realpath(path))
    try:
        directory = os.open(target.parent, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise BadRequest(f"cannot write {path}: {error.strerror}") from None
    temporary = f".kvs-export-{secrets.token_hex(8)}"
    with exiting_on_signals():
        try:
            try:
                descriptor = _create(temporary, directory)
            except OSError as error:
                raise BadRequest(f"cannot write {path}: {error.strerror}") from None
            with open(descriptor, "wb") as file:
                file.writelines(pieces)
                name = target.name + suffix()
                file.flush()
                os.fsync(descriptor)
                if not os.fstat(descriptor).st_nlink:
                    unnamed = f"{_OPEN_FILES}/{descriptor}"
                    os.link(unnamed, temporary, dst_dir_fd=directory)
            os.replace(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
            os.fsync(directory)
        except OSError as error:
            raise OSError(f"cannot write {path}: {error.strerror}") from None
        finally:
            with suppress(OSError):
                os.unlink(temporary, dir_fd=directory)
            os.close(directory)


def _create(name: str, directory: int) -> int:
    """Open the temporary file for a backup; without a name (O_TMPFILE), if possible."""
    if hasattr(os, "O_TMPFILE") and os.path.isdir(_OPEN_FILES):
        # Even SIGKILL leaves nothing of such a file.  Some file systems, such as NFS,
        # cannot make one.
        with suppress(OSError):
            return os.open(".", os.O_WRONLY | os.O_TMPFILE, _MODE, dir_fd=directory)
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _MODE, dir_fd=directory)


@contextmanager
def exiting_on_signals() -> Iterator[None]:
    """Turn signals into ``SystemExit``, so that temporary files are deleted."""

    def raise_exit(number: int, _frame: FrameType | None) -> None:
        raise SystemExit(128 + number)

    # Leave alone the signals that nohup or a shell has set to be ignored.
    caught = [n for n in _EXIT_SIGNALS if signal.getsignal(n) == signal.SIG_DFL]
    for number in caught:
        signal.signal(number, raise_exit)
    try:
        yield
    finally:
        for number in caught:
            signal.signal(number, signal.SIG_DFL)
