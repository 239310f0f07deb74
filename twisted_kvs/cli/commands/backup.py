"""
``kvs export`` and ``kvs import``: backup, restore, and import from other stores.

A backup is a file with the lines of ``GET /v1/watch?all=true``.
"""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from io import BufferedReader
from itertools import chain, islice
from typing import Any, TypeAlias, cast

import click

from twisted_kvs.cli.client_options import Incomplete, asks
from twisted_kvs.cli.terminal import echo, is_terminal, standard_input
from twisted_kvs.cli.transfer.backup_files import (
    PIECE_BYTES,
    Backup,
    BackupChain,
    begins_backup,
    choose,
    content_of,
    head_of,
    in_utf_8,
    increment_head,
    pieces_of,
    place_of,
    read_backup,
)
from twisted_kvs.cli.transfer.backup_output import replace_file
from twisted_kvs.cli.transfer.foreign_exports import read_export
from twisted_kvs.cli.transfer.foreign_files import HEAD_BYTES, describe, is_export
from twisted_kvs.cli.transfer.migration import Move, Outcome
from twisted_kvs.cli.transfer.progress import Progress
from twisted_kvs.cli.transfer.redis_connection import RedisTls, parse_url
from twisted_kvs.cli.transfer.redis_format import as_commands
from twisted_kvs.cli.transfer.redis_source import read_redis
from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.results import Loaded
from twisted_kvs.core.errors import BadRequest, Unanswered

_Load: TypeAlias = Callable[[Iterable[bytes]], Loaded]


@click.command()
@click.argument("prefix", default="")
@click.option(
    "--output",
    "-o",
    metavar="FILE",
    default="-",
    help="Save it in FILE, with mode 600.  An existing FILE is replaced only by a "
    "complete backup.",
)
@click.option(
    "--since",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Save only what has changed after this earlier backup of the same PREFIX.",
)
@click.option(
    "--winners",
    is_flag=True,
    help="Save only what reads show, without concurrent versions; 0.2.0 can import "
    "that.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["lines", "resp"]),
    default="lines",
    help="The output format; resp writes commands for redis-cli --pipe, not a backup.",
)
@asks
def export(
    client: Client,
    prefix: str,
    *,
    output: str,
    since: str | None,
    winners: bool,
    form: str,
    as_json: bool,
) -> None:
    """
    Print or save a backup of the keys that begin with PREFIX.

    To save it: kvs export --output monday.  Without PREFIX, it has all keys, in all
    databases.  Clients can go on meanwhile.
    """
    if form == "resp" and since is not None:
        raise click.UsageError("--since and --format resp exclude each other")
    if not os.path.basename(output):
        raise click.UsageError(f"--output: got {output!r}, expected the name of a file")
    if output == "-" and sys.stdout is None:
        raise click.UsageError("standard output is closed; name a file with --output")
    checkpoint, head = None, []
    if since is not None:
        if os.path.realpath(since) == os.path.realpath(output):
            raise click.UsageError(
                f"the changes would replace {since}, which they need"
            )
        before = read_backup(since)
        if before.prefix != prefix:
            # The node would accept a narrower prefix, but the next incremental backup
            # would not.
            raise BadRequest(
                f"{since} has the keys that begin with {before.prefix!r}, expected a "
                f"backup of those that begin with {prefix!r}"
            )
        checkpoint = before.checkpoint
        head = [increment_head(checkpoint)]
    everything = form == "lines" and not winners
    # On a terminal the backup itself shows the progress.
    is_printed = output == "-"
    is_shown = is_terminal(sys.stderr) and not (is_printed and is_terminal(sys.stdout))
    with closing(Progress("exporting", is_shown=is_shown)) as progress:
        pieces = progress.counted(
            backup.export(
                client,
                prefix,
                since=checkpoint,
                everything=everything,
                warn=progress.warn,
            )
        )
        pieces = chain(head, as_commands(pieces) if form == "resp" else pieces)
        if is_printed:
            for piece in pieces:
                echo(piece, nl=False)
        else:
            replace_file(output, pieces)


@click.command("import")
@click.argument("files", metavar="FILE...|URL", nargs=-1, required=True)
@click.option("--keep", is_flag=True, help="Do not overwrite keys that have a value.")
@click.option("--verbose", is_flag=True, help="Name every key that is left out.")
@click.option(
    "--redis-ca",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Certificates to trust for rediss:// instead of the system's.",
)
@click.option(
    "--redis-any-name",
    is_flag=True,
    help="Accept a certificate from --redis-ca that does not name the host.",
)
@click.option(
    "--redis-cert",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="A client certificate for rediss://.",
)
@click.option(
    "--redis-key",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="The private key of the client certificate, if it is in another file.",
)
@asks
def import_(
    client: Client,
    files: Sequence[str],
    *,
    keep: bool,
    verbose: bool,
    as_json: bool,
    **redis: Any,
) -> None:
    """
    Restore backups, or import another store.

    Name backups from the oldest FILE to the newest.  The import begins with the last
    one that has all keys.  If one is incomplete or missing, nothing is written.  Other
    keys of the cluster stay as they are.

    "-" stands for standard input, whose lines are written as they arrive:

    kvs watch --json | kvs import --node HOST:PORT -

    FILE may also be the JSON of "consul kv export" or "etcdctl get -w json".  A URL
    names a running Redis, Valkey or KeyDB, or any node of a Redis Cluster:
    redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS.
    """
    # Show no progress over lines that the user is typing.
    is_typed = "-" in files and is_terminal(sys.stdin)
    progress = Progress("importing", is_shown=is_terminal(sys.stderr) and not is_typed)

    def load(pieces: Iterable[bytes], total: int = 0) -> Loaded:
        with closing(progress):
            counted = progress.counted(pieces, total)
            return backup.load(client, counted, only_new=keep, warn=progress.warn)

    move = partial(_move, load, Move(progress.warn, names_all=verbose), as_json=as_json)
    first, is_url = files[0], any("://" in source for source in files)
    if len(files) > 1 and (is_url or "-" in files):
        raise click.UsageError("standard input or a URL cannot be combined with files")
    if is_url:
        url = parse_url(first)
        tls = _tls_options(redis, is_used=url.tls)
        move(read_redis(url, tls), database=url.database)
    elif first == "-":
        pieces = arriving(cast(BufferedReader, standard_input()))
        head = _first_lines(pieces)
        pieces = chain([head], pieces)
        if is_export(in_utf_8(head)):
            move(read_export("standard input", pieces, progress.warn))
        else:
            _print(_restore_input(load, head, pieces), as_json=as_json)
    elif len(files) == 1 and is_export(head_of(_file(first))):
        move(read_export(first, content_of(first), progress.warn))
    else:
        backups = choose([read_backup(_file(path)) for path in files])
        if not backups[0].lines_before:
            progress.warn(f"{backups[0].path} has only changes")
        total = sum(one.lines - one.lines_before for one in backups)
        loaded = _restore(partial(load, total=total), pieces_of(backups), backups)
        _print(loaded, as_json=as_json)


def _tls_options(options: dict[str, Any], *, is_used: bool) -> RedisTls:
    tls = RedisTls(**{name.removeprefix("redis_"): x for name, x in options.items()})
    if tls.any_name and not tls.ca:
        # Anyone can get a certificate for some name from a public CA.
        raise click.UsageError("--redis-any-name needs --redis-ca")
    if tls.key and not tls.cert:
        raise click.UsageError("--redis-key needs --redis-cert")
    if (tls.cert or tls.any_name) and not is_used:
        raise click.UsageError("the options for TLS need a URL with rediss://")
    return tls


def _file(path: str) -> str:
    """Return a path; raise a usage error unless it names a file that can be read."""
    click.Path(exists=True, dir_okay=False)(path, ctx=click.get_current_context())
    return path


def _restore_input(load: _Load, head: bytes, pieces: Iterable[bytes]) -> Loaded:
    """
    Import standard input, and raise if it is empty, or a part of a backup is missing.

    A shell does not tell this process that the writer of its pipe has failed.
    """
    if not in_utf_8(head).decode(errors="replace").strip("\ufeff \t\r\n"):
        raise BadRequest("standard input is empty; has the command before it failed?")
    if not begins_backup(head):
        return _restore(load, pieces, head=head)
    backups = BackupChain()
    loaded = _restore(load, backups.until_gap(pieces), head=head)
    if backups.gap or not backups.is_complete:
        raise BadRequest(
            f"standard input {backups.gap or 'has ended before the backup did'}; "
            f"{loaded.written} keys were written or deleted"
        )
    return loaded


def _restore(
    load: _Load,
    pieces: Iterable[bytes],
    backups: Sequence[Backup] = (),
    *,
    head: bytes = b"",
) -> Loaded:
    """Bulk-load the lines of backups; an error names the file and the line in it."""
    try:
        return load(pieces)
    except KVSError as error:
        if error.at is None and isinstance(error, Unanswered):
            source = ", ".join(one.path for one in backups) or "standard input"
            raise Unanswered(f"{source}: {error}; import all of it again") from None
        if error.at is None:
            raise
        if error.at == 1 and (fault := describe(head[:HEAD_BYTES])):
            raise BadRequest(f"standard input {fault}") from None
        path, number = place_of(backups, error.at)
        raise type(error)(
            f"{path}, line {number}: the import is incomplete from this line on: "
            f"{_reason(error)}"
        ) from None


def _move(
    load: _Load,
    move: Move,
    outcomes: Iterable[Outcome],
    *,
    as_json: bool,
    database: int | None = None,
) -> None:
    """Import the keys of another store, such as Redis, and print a summary."""
    written = 0
    # Read the first key now, so that errors of the source come before the cluster's.
    outcomes = iter(outcomes)
    outcomes = chain(list(islice(outcomes, 1)), outcomes)
    try:
        for pieces in move.loads(outcomes):
            written += load(pieces).written
    except KVSError as error:
        if error.at is None and not written:
            raise
        raise type(error)(f"the import has ended early: {_reason(error)}") from None
    move.sum_up(database)
    if move.error:
        raise type(move.error)(
            f"{move.error}; the import has ended after {written} keys"
        )
    counts = {"written": written, "left_out": move.left_out}
    click.echo(json.dumps(counts) if as_json else f"{written} keys written")
    if not move.complete:
        keys = f"; keys left out: {move.left_out}" if move.left_out else ""
        raise Incomplete(f"the import is incomplete{keys}")


def _reason(error: KVSError) -> str:
    # The node counts the lines that were sent to it.
    return str(error).removeprefix(f"line {error.at}: ")


def _print(loaded: Loaded, *, as_json: bool) -> None:
    shown = f"{loaded.written} keys written or deleted"
    click.echo(json.dumps(loaded._asdict()) if as_json else shown)


def _first_lines(pieces: Iterator[bytes]) -> bytes:
    """Return enough of the beginning of the input to recognize its format."""
    head = b""
    for piece in pieces:
        head += piece
        if b"}" in piece or len(head) >= HEAD_BYTES:
            break
    return head


def arriving(file: BufferedReader) -> Iterator[bytes]:
    """
    Yield the chunks of a pipe as they arrive, until its end or Ctrl-C.

    An empty chunk is yielded for each second without input.
    """
    ready = select.poll()
    ready.register(file, select.POLLIN)
    with suppress(KeyboardInterrupt):
        while True:
            piece = file.read1(PIECE_BYTES) if ready.poll(1000) else None
            if piece == b"":
                return
            yield piece or b""
