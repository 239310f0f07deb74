"""
The commands for backups: files with the lines of ``GET /v1/watch``.

A backup ends with a checkpoint that says ``live``.  One that was made with ``--since``
has only what has changed, and begins with the checkpoint of the backup before it.  So
``import`` notices if a file is missing.
"""

from __future__ import annotations

import gzip
import json
import re
import select
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from io import BufferedReader
from itertools import pairwise
from typing import NamedTuple, cast

import click

from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.http1 import BODY_BYTES_MAX
from twisted_kvs.core.errors import BadRequest
from twisted_kvs.core.payload import checkpoint_prefix

from .asking import asks
from .terminal import echo

PIECE_BYTES = 2**17
_RESET = re.compile(rb'(?:\xef\xbb\xbf)?\s*\{\s*"type"\s*:\s*"reset"\s*\}\s*')


class Backup(NamedTuple):
    """A complete file."""

    path: str
    start: int
    """Where its last reset ends, in bytes; 0 if it has none."""
    lines_before: int
    lines: int
    """All of them."""
    follows: str
    """The checkpoint in its first line; empty if it begins otherwise."""
    checkpoint: str
    """The one in its last line."""

    @property
    def prefix(self) -> str:
        """All of its keys begin with this."""
        return checkpoint_prefix(self.checkpoint)


@click.command()
@click.argument("prefix", default="")
@click.option(
    "--since",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Only what has changed after this earlier backup of the same PREFIX.",
)
@asks
def export(client: Client, prefix: str, since: str | None, as_json: bool) -> None:
    """
    Print a backup of the keys that begin with PREFIX.

    To save it: kvs export > monday.  Without PREFIX, it has all keys.  Clients can go
    on meanwhile.
    """
    checkpoint = None
    if since is not None:
        before = read_backup(since)
        if before.prefix != prefix:
            # A narrower one would do for the node, but not for the next increment.
            raise BadRequest(
                f"{since} has the keys that begin with {before.prefix!r}, expected a "
                f"backup of those that begin with {prefix!r}"
            )
        checkpoint = before.checkpoint
        # Not live: if no node answers, this line alone must be no complete backup.
        line = {"type": "checkpoint", "checkpoint": checkpoint, "live": False}
        click.echo(json.dumps(line).encode())
    for piece in backup.export(client, prefix, since=checkpoint):
        echo(piece, nl=False)


@click.command("import")
@click.argument(
    "files",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
)
@click.option("--keep", is_flag=True, help="Leave keys alone that have a value.")
@asks
def import_(client: Client, files: Sequence[str], keep: bool, as_json: bool) -> None:
    """
    Write what is in backups, from the oldest FILE to the newest.

    Begins with the last FILE that has all keys.  If one is incomplete or missing,
    nothing is written.  Other keys of the cluster stay as they are.

    "-" stands for standard input, whose lines are written as they arrive:
    kvs watch --json | kvs import --node HOST:PORT -
    """
    backups: Sequence[Backup] = ()
    if "-" not in files:
        backups = choose([read_backup(path) for path in files])
        if not backups[0].lines_before:
            echo(f"kvs: {backups[0].path} has only changes", err=True)
        pieces = _pieces(backups)
    elif len(files) > 1:
        raise click.UsageError("standard input cannot be combined with files")
    else:
        pieces = arriving(cast(BufferedReader, sys.stdin.buffer))
    try:
        loaded = backup.load(client, pieces, only_new=keep)
    except KVSError as error:
        if error.at is None:
            raise
        path, number = _place(backups, error.at)
        # The node counts the lines that were sent to it.
        reason = str(error).removeprefix(f"line {error.at}: ")
        raise type(error)(
            f"{path}, line {number} is not imported, nor what follows it: {reason}"
        ) from None
    shown = f"{loaded.written} keys written or deleted"
    click.echo(json.dumps(loaded._asdict()) if as_json else shown)


def read_backup(path: str) -> Backup:
    """
    Examine a file.

    :raises BadRequest: if it is no complete backup.
    """
    try:
        return _examine(path)
    except (EOFError, gzip.BadGzipFile, zlib.error) as error:
        raise BadRequest(f"{path} is damaged, or its end is missing: {error}") from None


def _examine(path: str) -> Backup:
    start = before = count = at = 0
    first = last = b""
    with _open(path) as file:
        while line := file.readline(BODY_BYTES_MAX):
            if len(line) == BODY_BYTES_MAX:
                raise BadRequest(f"{path} is no backup: line {count + 1} is too long")
            count, at = count + 1, at + len(line)
            # Editors leave empty lines at the end.
            last = last if line.isspace() else line
            first = first or last
            if len(line) < 100 and _RESET.fullmatch(line):
                start, before = at, count
    checkpoint, live = _checkpoint(last)
    if not live:
        raise BadRequest(f"{path} {_fault(first)}")
    return Backup(path, start, before, count, _checkpoint(first)[0], checkpoint)


def _open(path: str) -> BufferedReader | gzip.GzipFile:
    """Open a file, which may be compressed by gzip."""
    with open(path, "rb") as file:
        if not file.seekable():
            raise BadRequest(f"{path} is a pipe, but it is read twice; save it first")
        packed = file.read(2) == b"\x1f\x8b"
    return gzip.open(path) if packed else open(path, "rb")


def _fault(first: bytes) -> str:
    """Return why a file with this first line is no complete backup."""
    if b"\0" in first[:4]:
        return "is UTF-16; convert it to UTF-8: iconv -f UTF-16 -t UTF-8"
    try:
        first.decode()
    except UnicodeDecodeError:
        return "is no text in UTF-8; if it is compressed, unpack it"
    return "is no complete backup: its end is missing; make it again, or use another"


def _checkpoint(line: bytes) -> tuple[str, bool]:
    try:
        fields = json.loads(line)
        if fields["type"] == "checkpoint":
            return str(fields["checkpoint"]), fields["live"] is True
    except (ValueError, KeyError, TypeError):
        pass
    return "", False


def choose(backups: Sequence[Backup]) -> Sequence[Backup]:
    """
    Return the backups that are needed: the last one with all keys, and later ones.

    :raises BadRequest: if one of them does not continue the one before it, or changes
        that belong to them would be left out.
    """
    for one in backups:
        if one.prefix != backups[0].prefix:
            raise BadRequest(
                f"{backups[0].path} and {one.path} have keys with different prefixes; "
                "import them one after the other"
            )
    first = max([0, *(n for n, one in enumerate(backups) if one.start)])
    chosen = backups[first:]
    ends = {one.checkpoint for one in chosen}
    for one in backups[:first]:
        if one.follows in ends and one.follows != one.checkpoint:
            raise BadRequest(
                f"{one.path} is newer than {chosen[0].path}; name the backups from the "
                "oldest to the newest"
            )
    for earlier, later in pairwise(chosen):
        if later.follows != earlier.checkpoint:
            raise BadRequest(
                f"{later.path} does not continue {earlier.path}; name the backups from "
                "the oldest to the newest, without a gap"
            )
    return chosen


def _pieces(backups: Sequence[Backup]) -> Iterator[bytes]:
    piece = b""
    for one in backups:
        if piece and not piece.endswith(b"\n"):
            yield b"\n"
        with _open(one.path) as file:
            file.seek(one.start)
            while read := file.read(PIECE_BYTES):
                piece = read
                yield piece


def arriving(file: BufferedReader) -> Iterator[bytes]:
    """Yield what arrives, and nothing each second, until the end or Ctrl-C."""
    ready = select.poll()
    ready.register(file, select.POLLIN)
    with suppress(KeyboardInterrupt):
        while True:
            piece = file.read1(PIECE_BYTES) if ready.poll(1000) else None
            if piece == b"":
                return
            yield piece or b""


def _place(backups: Sequence[Backup], at: int) -> tuple[str, int]:
    """Return the file and the line in it of a line that was sent."""
    if not backups:
        return "standard input", at
    for one in backups:
        sent = one.lines - one.lines_before
        # After the last line of all: the node has failed at the very end.
        if at <= sent or one is backups[-1]:
            break
        at -= sent
    return one.path, one.lines_before + at
