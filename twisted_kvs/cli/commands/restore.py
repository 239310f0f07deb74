"""``kvs import``: restores of backups, and imports from other stores."""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from io import BufferedReader
from itertools import chain, islice
from typing import Any, cast

import click
from attrs import define

from twisted_kvs.cli.client_options import Incomplete, flag, with_client
from twisted_kvs.cli.progress import Progress
from twisted_kvs.cli.terminal import is_terminal, standard_input
from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.results import Loaded
from twisted_kvs.core.errors import BadRequest, Unanswered
from twisted_kvs.transfer.backups.files import (
    PIECE_BYTES,
    Backup,
    BackupChain,
    begins_backup,
    choose_backups,
    content_of,
    has_links,
    in_utf_8,
    locate_line,
    pieces_of,
    preview_of,
    read_backup,
)
from twisted_kvs.transfer.backups.foreign_files import (
    PREVIEW_BYTES,
    describe,
    is_export,
    is_rdb,
)
from twisted_kvs.transfer.loads.capped_restore import KEYS_GONE, CappedRestore
from twisted_kvs.transfer.loads.foreign_exports import read_export
from twisted_kvs.transfer.loads.migration import Migration, Outcome
from twisted_kvs.transfer.loads.resumed_loads import load_with_retries
from twisted_kvs.transfer.loads.target_status import TargetStatus
from twisted_kvs.transfer.redis.rdb_files import serve_rdb_file
from twisted_kvs.transfer.redis.source import read_redis
from twisted_kvs.transfer.redis_connection import looks_like_url, parse_url

from .moving import RedisTransfer, parse_tls, replace_option, tls_options


@click.command("import")
@click.argument("files", metavar="FILE...|URL", nargs=-1, required=True)
@flag("--keep", "Do not overwrite keys that have a value.")
@flag("--verbose", "Name every key that is left out.")
@flag(
    "--check", "Only say whether the application of the Redis fits; needs no cluster."
)
@flag(
    "--follow", "Copy the Redis into an empty cluster, then each change, until Ctrl-C."
)
@replace_option
@flag("--verify", "Only compare the Redis and the cluster.")
@tls_options
@with_client
def import_(
    client: Client,
    files: Sequence[str],
    *,
    keep: bool,
    verbose: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """
    Restore backups, or import another store.

    Name backups from the oldest FILE to the newest.  The import begins with the last
    one that has all keys.  If one is incomplete or missing, nothing is written.  Other
    keys of the cluster stay as they are.

    "-" stands for standard input, whose lines are written as they arrive:

    kvs watch --json | kvs import --node HOST:PORT -

    FILE may also be an RDB file of Redis, or the JSON of "consul kv export" or "etcdctl
    get -w json".  A URL names a running Redis, Valkey or KeyDB, or any node of a Redis
    Cluster: redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS.
    valkey:// and valkeys:// mean the same.
    """
    modes = [name for name in ("check", "follow", "verify") if options.pop(name)]
    replace, first = options.pop("replace"), files[0]
    is_url = any(map(_is_url, files))
    if len(files) > 1 and (is_url or "-" in files):
        raise click.UsageError("standard input or a URL cannot be combined with files")
    if len(modes) + keep > 1:
        raise click.UsageError(
            "--check, --follow, --verify and --keep exclude each other"
        )
    if replace and modes != ["follow"]:
        raise click.UsageError("--replace needs --follow")
    is_one_file = not (is_url or first == "-" or files[1:])
    preview = preview_of(_checked_path(first)) if is_one_file else b""
    if modes and not (is_url or (is_rdb(preview) and modes != ["follow"])):
        file = "" if modes == ["follow"] else ", or an RDB file"
        raise click.UsageError(f"--{modes[0]} needs a URL such as redis://HOST{file}")
    # Show no progress over lines that the user is typing.
    is_typed = "-" in files and is_terminal(sys.stdin)
    progress = Progress("importing", is_shown=is_terminal(sys.stderr) and not is_typed)
    job = _Import(client, progress, only_new=keep, verbose=verbose, as_json=as_json)
    click.get_current_context().call_on_close(job.warn_of_pause)
    if is_url or is_rdb(preview):
        with (
            nullcontext(parse_url(first))
            if is_url
            else serve_rdb_file(first, progress.warn) as url
        ):
            tls = parse_tls(options, is_used=url.tls)
            transfer = RedisTransfer(client, url, tls, as_json, verbose)
            if modes == ["check"]:
                transfer.check()
            elif modes == ["verify"]:
                transfer.verify()
            elif modes:
                transfer.follow(may_replace=replace)
            else:
                job.migrate(read_redis(url, tls), url.database)
    elif first == "-":
        pieces = arriving(cast(BufferedReader, standard_input()))
        preview = _read_preview(pieces)
        pieces = chain([preview], pieces)
        if is_export(in_utf_8(preview)):
            job.migrate(read_export("standard input", pieces, progress.warn))
        else:
            job.report(_restore_input(job, preview, pieces))
    elif is_export(preview):
        job.migrate(read_export(first, content_of(first), progress.warn))
    else:
        job.report(_restore_files(job, files, progress))


@define(eq=False, repr=False, slots=False)
class _Import:
    """The bulk loads of one import, and its result."""

    _client: Client
    _progress: Progress
    _only_new: bool
    _verbose: bool
    _as_json: bool

    def __attrs_post_init__(self) -> None:
        self._migration = Migration(self._progress.warn, verbose=self._verbose)
        self._status: TargetStatus | None = None
        self._restore: CappedRestore | None = None
        self._lines = 0
        """How many lines the input has; 0 if that is unknown."""
        self._import = backup.Import()
        self._has_links = False
        """Whether the input is known to have the state of links."""

    def restore_files(self, backups: Sequence[Backup]) -> Loaded:
        """Restore the backups that ``choose_backups`` has returned."""
        self._lines = sum(one.lines - one.lines_before for one in backups)
        self._has_links = any(one.has_links for one in backups)
        read, first = partial(pieces_of, backups), backups[0]
        if capped := self._capped_restore():
            return capped.backups(read, first.prefix, is_full=first.lines_before > 0)
        return self.load(read())

    def restore_pipe(self, pieces: Iterable[bytes]) -> Loaded:
        """Write chunks of lines that begin with a backup or a change feed."""
        capped, pieces = self._capped_restore(), map(self._look_for_links, pieces)
        return capped.pipe(pieces) if capped else self.load(pieces)

    def _look_for_links(self, piece: bytes) -> bytes:
        self._has_links = self._has_links or has_links(piece)
        return piece

    def _capped_restore(self) -> CappedRestore | None:
        status, warn = self._target(), self._progress.warn
        if status.may_have_cap:
            self._restore = CappedRestore(
                self._client, status, self.load, only_new=self._only_new, warn=warn
            )
        return self._restore

    def _target(self) -> TargetStatus:
        self._status = self._status or TargetStatus(self._client, self._progress.warn)
        return self._status

    def load(self, pieces: Iterable[bytes]) -> Loaded:
        """Write chunks of lines."""
        warn = self._progress.warn
        with closing(self._progress):
            pieces = self._progress.counted(pieces, self._lines)
            self._target()  # Note the evictions so far.
            return load_with_retries(
                self._send, pieces, only_new=self._only_new, warn=warn
            )

    def _send(self, pieces: Iterable[bytes]) -> Loaded:
        client, only_new, warn = self._client, self._only_new, self._progress.warn
        if self._has_links and not (only_new or self._import.has_begun):
            self._import.pause_links(client)
        return backup.load(
            client, pieces, only_new=only_new, warn=warn, part_of=self._import
        )

    def warn_of_pause(self) -> None:
        """Say so if the import has ended early, and leaves links paused."""
        if self._import.is_pausing:
            self._progress.warn(backup.PAUSED)

    def migrate(self, outcomes: Iterable[Outcome], database: int | None = None) -> None:
        """Import the keys of another store, such as Redis, and print a summary."""
        migration, written = self._migration, 0
        # Read the first key now, so that an error of the source shows at once.
        outcomes = iter(outcomes)
        outcomes = chain(list(islice(outcomes, 1)), outcomes)
        try:
            for pieces in migration.loads(outcomes):
                written += self.load(pieces).written
        except KVSError as error:
            if error.at is None and not written:
                raise
            raise type(error)(f"the import has ended early: {_reason(error)}") from None
        migration.print_summary(database)
        if migration.error:
            raise type(migration.error)(
                f"{migration.error}; the import has ended after {written} keys"
            )
        counts = {"written": written, "left_out": migration.left_out}
        self._end(counts, f"{written} keys written")

    def report(self, loaded: Loaded) -> None:
        """Print the summary of a restore."""
        counts = loaded._asdict()
        self._end(counts, f"{loaded.written} keys written or deleted")

    def _end(self, counts: dict[str, int], text: str) -> None:
        self._import.finish(self._client)
        click.echo(json.dumps(counts) if self._as_json else text)
        left_out, status = self._migration.left_out, self._status
        flaws = [f"keys left out: {left_out}"] if left_out else []
        if evictions := status and status.evictions():
            flaws.append(evictions)
        elif self._restore and self._restore.missing > self._import.left_out:
            flaws.append(f"{self._restore.missing - self._import.left_out} {KEYS_GONE}")
        if flaws or not self._migration.is_complete:
            raise Incomplete("; ".join(["the import is incomplete", *flaws]))


def _is_url(source: str) -> bool:
    """Whether a source is meant as a URL; even a mistyped URL may hold a password."""
    resembles_url = looks_like_url(source) or ":" in source.rpartition("@")[0]
    return "://" in source or (resembles_url and not os.path.exists(source))


def _checked_path(path: str) -> str:
    """Return a path; raise a usage error unless it names a file that can be read."""
    click.Path(exists=True, dir_okay=False)(path, ctx=click.get_current_context())
    return path


def _restore_files(job: _Import, files: Sequence[str], progress: Progress) -> Loaded:
    backups = choose_backups([read_backup(_checked_path(path)) for path in files])
    if not backups[0].lines_before:
        progress.warn(f"{backups[0].path} has only changes")
    elif backups[0].since and backups[0].path == files[0]:
        progress.warn(
            f"{files[0]} has all keys, not only changes; keys of earlier backups "
            "that it lacks are not deleted"
        )
    with _naming_lines(backups):
        return job.restore_files(backups)


def _restore_input(job: _Import, preview: bytes, pieces: Iterable[bytes]) -> Loaded:
    """
    Import standard input, and raise if it is empty, or a part of a backup is missing.

    A shell does not tell this process that the writer of its pipe has failed.
    """
    if not in_utf_8(preview).decode(errors="replace").strip("\ufeff \t\r\n"):
        raise BadRequest("standard input is empty; has the command before it failed?")
    with _naming_lines(preview=preview):
        if not begins_backup(preview):
            return job.load(pieces)
        backups = BackupChain()
        loaded = job.restore_pipe(backups.until_gap(pieces))
    if backups.gap or not backups.is_complete:
        raise BadRequest(
            f"standard input {backups.gap or 'has ended before the backup did'}; "
            f"{loaded.written} keys were written or deleted"
        )
    return loaded


@contextmanager
def _naming_lines(
    backups: Sequence[Backup] = (), *, preview: bytes = b""
) -> Iterator[None]:
    """Let the error of a bulk load name the file of the backup and the line in it."""
    try:
        yield
    except KVSError as error:
        if error.at is None and isinstance(error, Unanswered):
            source = ", ".join(one.path for one in backups) or "standard input"
            raise Unanswered(f"{source}: {error}; import all of it again") from None
        if error.at is None:
            raise
        if error.at == 1 and (fault := describe(preview[:PREVIEW_BYTES])):
            raise BadRequest(f"standard input {fault}") from None
        path, number = locate_line(backups, error.at)
        raise type(error)(
            f"{path}, line {number}: the import is incomplete from this line on: "
            f"{_reason(error)}"
        ) from None


def _reason(error: KVSError) -> str:
    # Drop the node's line number, which counts only the lines that were sent.
    return str(error).removeprefix(f"line {error.at}: ")


def _read_preview(pieces: Iterator[bytes]) -> bytes:
    """Return enough of the beginning of the input to recognize its format."""
    preview = b""
    for piece in pieces:
        preview += piece
        if b"}" in piece or len(preview) >= PREVIEW_BYTES:
            break
    return preview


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
