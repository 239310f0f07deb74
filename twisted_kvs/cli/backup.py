"""The commands for backups: files with the lines of ``GET /v1/watch?all=true``."""

from __future__ import annotations

import json
import select
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from io import BufferedReader
from typing import cast

import click

from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.core.errors import BadRequest

from .asking import asks
from .backup_files import PIECE_BYTES, Backup, choose, pieces_of, place_of, read_backup
from .foreign_files import HEAD_BYTES, describe
from .terminal import echo


@click.command()
@click.argument("prefix", default="")
@click.option(
    "--since",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Only what has changed after this earlier backup of the same PREFIX.",
)
@click.option(
    "--winners",
    is_flag=True,
    help="Only what reads show, without concurrent versions; 0.2.0 can import that.",
)
@asks
def export(
    client: Client, prefix: str, since: str | None, winners: bool, as_json: bool
) -> None:
    """
    Print a backup of the keys that begin with PREFIX.

    To save it: kvs export > monday.  Without PREFIX, it has all keys, in all
    databases.  Clients can go on meanwhile.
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
    for piece in backup.export(
        client, prefix, since=checkpoint, everything=not winners, warn=_warn
    ):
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
    head = bytearray()
    if "-" not in files:
        backups = choose([read_backup(path) for path in files])
        if not backups[0].lines_before:
            _warn(f"{backups[0].path} has only changes")
        pieces = pieces_of(backups)
    elif len(files) > 1:
        raise click.UsageError("standard input cannot be combined with files")
    else:
        pieces = _noting(arriving(cast(BufferedReader, sys.stdin.buffer)), head)
    try:
        loaded = backup.load(client, pieces, only_new=keep, warn=_warn)
    except KVSError as error:
        if error.at is None:
            raise
        if error.at == 1 and (fault := describe(bytes(head))):
            raise BadRequest(f"standard input {fault}") from None
        path, number = place_of(backups, error.at)
        # The node counts the lines that were sent to it.
        reason = str(error).removeprefix(f"line {error.at}: ")
        raise type(error)(
            f"{path}, line {number} is not imported, nor what follows it: {reason}"
        ) from None
    shown = f"{loaded.written} keys written or deleted"
    click.echo(json.dumps(loaded._asdict()) if as_json else shown)


def _warn(message: str) -> None:
    echo(f"kvs: {message}", err=True)


def _noting(pieces: Iterator[bytes], head: bytearray) -> Iterator[bytes]:
    """Yield pieces, and keep their beginning in ``head``."""
    for piece in pieces:
        head += piece[: HEAD_BYTES - len(head)]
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
