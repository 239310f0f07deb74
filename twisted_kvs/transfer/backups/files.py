"""
Reads the files of ``kvs export``, also after gzip, an editor or a shell has saved them.

A backup ends with a live checkpoint: a line which says that the export has caught up
with the node.  In a full backup, all keys follow a ``reset`` line.  An incremental
backup, made with ``--since``, has only the changes, and begins with the checkpoint of
the previous backup.  So ``choose_backups`` notices if a file is missing.
"""

from __future__ import annotations

import gzip
import json
import os
import re
import zlib
from codecs import BOM_UTF8
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from io import BufferedReader, TextIOWrapper
from itertools import islice, pairwise
from typing import NamedTuple

from twisted_kvs.client.connections.http1 import BODY_BYTES_MAX
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.groups.parts import prefix_of
from twisted_kvs.text import encoding_of

from .foreign_files import EXPECTED, PREVIEW_BYTES, describe, describe_binary

PIECE_BYTES = 2**17
CHECKPOINT_BYTES_MAX = 2**20
"""How much of an unfinished input line is kept, to recognize a checkpoint."""
_RESET = re.compile(rb'\s*\{\s*"type"\s*:\s*"reset"\s*\}\s*')
_KEY_LINES = b'{"type":"key"', b'{"type": "key"'
_FEED_LINE = re.compile(rb'\s*\{.*?"type"\s*:\s*"(reset|key|checkpoint)"')
_BULK_LINE = re.compile(rb'\s*\{.*?"key(_base64)?"\s*:')
_LOOKS_LIVE = re.compile(rb'"live"\s*:\s*true[^{]*\}')
_LIVE_CHECKPOINT = re.compile(rb'\A(\{"type": ?"checkpoint",.*"live": ?)true')
_LINK_STATE = re.compile(
    rb'^\{"type": ?("key", ?"key": ?"~link:(queue:|mirror:|shop:|version")'
    rb'|"checkpoint", ?"links")',
    re.MULTILINE,
)


class Backup(NamedTuple):
    """What ``read_backup`` has found out about a complete file of ``kvs export``."""

    path: str
    lines_before: int
    """The line number of the last ``reset``; 0 in an incremental backup."""
    lines: int
    since: str
    """For an incremental backup, the checkpoint at which it begins; else empty."""
    checkpoint: str
    """The checkpoint at which the backup ends."""
    has_links: bool

    @property
    def prefix(self) -> str:
        """The key prefix that was exported."""
        return prefix_of(self.checkpoint)


def read_backup(path: str) -> Backup:
    """
    Check that a file is a complete backup, and return its checkpoints and length.

    :raises BadRequest: if it is no complete backup; the message says what it is.
    """
    with _unpacking(path):
        return _examine(path)


def begins_backup(preview: bytes) -> bool:
    """Return whether a text begins as ``kvs export`` and ``kvs watch --json`` do."""
    first = preview.removeprefix(BOM_UTF8).lstrip().partition(b"\n")[0]
    checkpoint, _ = _checkpoint(first)
    return bool(_RESET.fullmatch(first) or checkpoint)


def is_reset(line: bytes) -> bool:
    """Return whether a line is the ``reset`` that precedes all keys."""
    return bool(_RESET.fullmatch(line.removeprefix(BOM_UTF8)))


def is_increment_header(line: bytes) -> bool:
    """Return whether a line begins an incremental backup."""
    return b'"incremental"' in line and bool(_checkpoint(line)[0])


def since_of(line: bytes) -> str:
    """Return the checkpoint at which the backup with this first line begins, if any."""
    line = line.removeprefix(BOM_UTF8)
    return _checkpoint(line)[0] if is_increment_header(line) else ""


def increment_header(checkpoint: str) -> bytes:
    """Return the first line of an incremental backup that begins at ``checkpoint``."""
    # Set live to false: if no node answers, this line alone must not pass for a
    # complete backup.
    line = {"type": "checkpoint", "checkpoint": checkpoint, "live": False}
    return json.dumps({**line, "incremental": True}).encode() + b"\n"


class BackupChain:
    """Checks that backups which are joined in one file or pipe continue each other."""

    def __init__(self) -> None:
        self.gap = ""
        """What is missing or cut off, as a text to print after the input's name; empty
        if nothing is."""
        self.is_complete = False
        """Whether the last backup so far has a live checkpoint after its last key."""
        self._lines = 0
        self._last_checkpoint: str | None = None
        """The last checkpoint; empty after a reset, None at the start."""

    @property
    def prefix(self) -> str:
        """The key prefix that was exported; empty before the first checkpoint."""
        return prefix_of(self._last_checkpoint or "")

    def check_line(self, line: bytes) -> None:
        """Update ``gap`` and ``is_complete`` for the next line of the input."""
        self._lines += 1
        line = line.removeprefix(BOM_UTF8)
        if _RESET.fullmatch(line):
            self.gap, self.is_complete, self._last_checkpoint = "", False, ""
        checkpoint, is_live = _checkpoint(line) if b'"live"' in line else ("", False)
        if not checkpoint:
            # Wait for the next checkpoint: a watch may end in the middle of a value.
            self.is_complete &= not line.startswith(_KEY_LINES)
            return
        if b'"incremental"' in line:
            self.is_complete = False
            if self._last_checkpoint not in (None, checkpoint):
                self.gap = self.gap or (
                    f"has a backup from line {self._lines} on that does not continue "
                    "the one before it: that is cut off, or one is missing"
                )
        self._last_checkpoint = checkpoint
        self.is_complete |= is_live

    def until_gap(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks of a pipe, up to the first line that shows a gap."""
        partial_line = b""
        for piece in pieces:
            *lines, tail = piece.split(b"\n")
            for count, line in enumerate(lines, 1):
                self.check_line(partial_line + line)
                partial_line = b""
                if self.gap:
                    yield b"\n".join(lines[:count])
                    return
            partial_line = (partial_line + tail)[:CHECKPOINT_BYTES_MAX]
            yield piece
        self.check_line(partial_line)


def has_links(piece: bytes) -> bool:
    """Return whether a chunk of lines is from a backup of a shop or a head office."""
    return bool(_LINK_STATE.search(piece))


def content_of(path: str) -> Iterator[bytes]:
    """Yield a file's bytes, unpacked if gzipped; raise ``BadRequest`` if that fails."""
    with _unpacking(path), _open(path) as file:
        while piece := file.read(PIECE_BYTES):
            yield piece


@contextmanager
def _unpacking(path: str) -> Iterator[None]:
    try:
        yield
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise BadRequest(f"{path} is damaged, or its end is missing: {error}") from None


def _examine(path: str) -> Backup:
    reset_line = count = 0
    first = last = b""
    with_links = False
    chain = BackupChain()
    try:
        for count, line in enumerate(_lines(path), start=1):
            # Skip empty lines, which editors leave at the end.
            last = last if line.isspace() else line
            first = first or last
            if len(line) < 100 and _RESET.fullmatch(line):
                reset_line = count
            with_links = with_links or bool(_LINK_STATE.match(line))
            chain.check_line(line)
    except _Unreadable as error:
        fault = "" if _FEED_LINE.match(first) else _describe_file(path)
        raise BadRequest(f"{path} {fault or error}") from None
    checkpoint, is_live = _checkpoint(last)
    if not is_live:
        why = _why_incomplete(path, first, last, has_reset=reset_line > 0)
        raise BadRequest(f"{path} {why}")
    if chain.gap:
        raise BadRequest(f"{path} {chain.gap}")
    return Backup(
        path, reset_line, count, _checkpoint(first)[0], checkpoint, with_links
    )


def _why_incomplete(path: str, first: bytes, last: bytes, *, has_reset: bool) -> str:
    """Return why a file with this first and this last line is no complete backup."""
    if not first:
        return f"is empty; {EXPECTED}"
    if has_reset or _FEED_LINE.match(first):
        if _LOOKS_LIVE.search(last):
            return "is damaged: its last line is no valid checkpoint"
        if last.lstrip().startswith(b"{"):
            return "is incomplete: its end is missing; export again, or use another"
        text = last.decode().strip()[:60]
        return f"ends with {text!r}, but a backup ends with a checkpoint"
    if fault := _describe_file(path):
        return fault
    if _BULK_LINE.match(first):
        return (
            "is no file of kvs export, but may have the lines of a bulk load; to write "
            "them, give the file as standard input to: kvs import -"
        )
    return f"is no backup; {EXPECTED}"


class _Unreadable(Exception):
    """
    A backup file is no valid text, or has an overlong line.

    The message is a predicate that is printed after the file's name.
    """


def _lines(path: str) -> Iterator[bytes]:
    """Yield the lines of a file in UTF-8, each with a line feed."""
    with _open(path) as file:
        encoding = encoding_of(file.peek(4))
        # Bytes that cannot be decoded become surrogates, so the error below can name
        # their line.
        errors = "surrogateescape" if encoding == "utf-8" else "surrogatepass"
        with TextIOWrapper(file, encoding, errors) as text:
            number = 1
            try:
                while line := text.readline(BODY_BYTES_MAX):
                    if len(line) == BODY_BYTES_MAX:
                        raise _Unreadable(f"is no backup: line {number} is too long")
                    yield (
                        line.removeprefix("\ufeff").removesuffix("\n").encode() + b"\n"
                    )
                    number += 1
            except UnicodeError:
                raise _Unreadable(
                    f"is no text in {encoding.upper()} from line {number} on: it is "
                    "cut off, damaged, or was saved in another encoding"
                ) from None


def preview_of(path: str) -> bytes:
    """Return the first bytes of a file, unpacked and as UTF-8, to detect its format."""
    with _unpacking(path), _open(path) as file:
        return in_utf_8(file.read(PREVIEW_BYTES))


def _describe_file(path: str) -> str:
    with _open(path) as file:
        start = file.read(PREVIEW_BYTES)
    # The zeros at the start of a binary file pass for UTF-16 or UTF-32.
    return describe_binary(start) or describe(in_utf_8(start))


def in_utf_8(start: bytes) -> bytes:
    """Convert the first bytes of a text file from its detected encoding to UTF-8."""
    encoding = encoding_of(start)
    return start if encoding == "utf-8" else start.decode(encoding, "replace").encode()


def _open(path: str) -> BufferedReader | gzip.GzipFile:
    """Open a file, which may be compressed by gzip."""
    with open(path, "rb") as file:
        if not file.seekable():
            raise BadRequest(f"{path} is a pipe, but it is read twice; save it first")
        is_gzip = file.read(2) == b"\x1f\x8b"
    return gzip.open(path) if is_gzip else open(path, "rb")


def _checkpoint(line: bytes) -> tuple[str, bool]:
    try:
        fields = json.loads(line)
        if fields["type"] == "checkpoint":
            return str(fields["checkpoint"]), fields["live"] is True
    except (ValueError, KeyError, TypeError, RecursionError):
        pass
    return "", False


def choose_backups(backups: Sequence[Backup]) -> Sequence[Backup]:
    """
    Return the backups to restore: the last full one, and the incremental ones since.

    :raises BadRequest: if their prefixes differ, or they are out of order or have a
        gap.
    """
    for backup in backups:
        if backup.prefix != backups[0].prefix:
            raise BadRequest(
                f"{backups[0].path} and {backup.path} have keys with different "
                "prefixes; import them one after the other"
            )
    first = max([0, *(n for n, backup in enumerate(backups) if backup.lines_before)])
    chosen = backups[first:]
    end_checkpoints = {backup.checkpoint for backup in chosen}
    for backup in backups[:first]:
        if backup.since in end_checkpoints and backup.since != backup.checkpoint:
            raise BadRequest(
                f"{backup.path} is newer than {chosen[0].path}; name the backups from "
                "the oldest to the newest"
            )
    for earlier, later in pairwise(chosen):
        if later.since != earlier.checkpoint:
            raise BadRequest(
                f"{later.path} does not continue {earlier.path}; name the backups from "
                "the oldest to the newest, without a gap"
            )
    return chosen


def earlier_backups(checkpoint: str, directory: str) -> list[Backup]:
    """
    Find the backups that lead to a checkpoint, the oldest first, among the files of a
    directory; empty if one is missing.
    """
    try:
        paths = sorted(
            one.path for one in os.scandir(directory or ".") if one.is_file()
        )
    except OSError:
        return []
    found: list[Backup] = []
    while checkpoint:
        ending = (_read_if_ending(path, checkpoint) for path in paths)
        # Skip an incremental backup without changes, which ends where it begins.
        backup = next(
            (x for x in ending if x and (x.lines_before or x.since != checkpoint)), None
        )
        if backup is None:
            break
        paths.remove(backup.path)
        found.insert(0, backup)
        if backup.lines_before:
            return found
        checkpoint = backup.since
    return []


def _read_if_ending(path: str, checkpoint: str) -> Backup | None:
    """Read a file if it is a backup with this last checkpoint."""
    with suppress(BadRequest, OSError):
        if begins_backup(preview_of(path)) and _may_end_with(path, checkpoint):
            backup = read_backup(path)
            return backup if backup.checkpoint == checkpoint else None
    return None


def _may_end_with(path: str, checkpoint: str) -> bool:
    """Look only at the end of a plain file: a directory may hold many large backups."""
    with _open(path) as file:
        if isinstance(file, gzip.GzipFile) or encoding_of(file.peek(4)) != "utf-8":
            return True
        file.seek(max(0, os.path.getsize(path) - CHECKPOINT_BYTES_MAX))
        return checkpoint.encode() in file.read()


def pieces_of(backups: Sequence[Backup]) -> Iterator[bytes]:
    """
    Yield the lines to restore in chunks: what follows each backup's last reset.
    """
    with_links = any(one.has_links for one in backups)
    for backup in backups:
        lines = islice(_lines(backup.path), backup.lines_before, None)
        is_continued = with_links and backup is not backups[-1]
        yield from in_pieces(map(_not_live, lines) if is_continued else lines)


def _not_live(line: bytes) -> bytes:
    """
    Mark a checkpoint as not live.  A node pauses links during a restore, and would end
    that pause at a live checkpoint, although another backup follows.
    """
    return _LIVE_CHECKPOINT.sub(rb"\1false", line)


def in_pieces(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Join lines or commands to chunks of about ``PIECE_BYTES``."""
    piece = bytearray()
    for part in parts:
        piece += part
        if len(piece) >= PIECE_BYTES:
            yield bytes(piece)
            piece.clear()
    yield bytes(piece)


def locate_line(backups: Sequence[Backup], at: int) -> tuple[str, int]:
    """Map line ``at`` of a restore's bulk load to its backup file and line number."""
    if not backups:
        return "standard input", at
    for backup in backups:
        sent_count = backup.lines - backup.lines_before
        # Stop at the last backup: the node may fail after the very last line.
        if at <= sent_count or backup is backups[-1]:
            break
        at -= sent_count
    return backup.path, backup.lines_before + at
