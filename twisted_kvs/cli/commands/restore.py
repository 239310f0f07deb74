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
from itertools import chain, islice, tee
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
from twisted_kvs.transfer.loads.backup_checks import BackupCheck
from twisted_kvs.transfer.loads.capped_restore import KEYS_GONE, CappedRestore
from twisted_kvs.transfer.loads.existing_keys import ExistingKeys, Input
from twisted_kvs.transfer.loads.foreign_exports import read_export
from twisted_kvs.transfer.loads.imported_values import imported_values
from twisted_kvs.transfer.loads.migration import NAMED_MAX, Migration, Outcome
from twisted_kvs.transfer.loads.resumed_loads import load_with_retries
from twisted_kvs.transfer.loads.target_status import TargetStatus
from twisted_kvs.transfer.redis.changes import RunningSource
from twisted_kvs.transfer.redis.rdb_files import serve_rdb_file
from twisted_kvs.transfer.redis.source import read_redis
from twisted_kvs.transfer.redis_connection import (
    RedisTls,
    RedisUrl,
    looks_like_url,
    parse_url,
)

from .moving import RedisTransfer, parse_tls, replace_option, tls_options


@click.command("import")
@click.argument("files", metavar="FILE...|URL", nargs=-1, required=True)
@flag("--keep", "Accept a cluster that has keys, and write only the missing ones.")
@flag(
    "--overwrite", "Accept a cluster that has keys, and replace those of the same name."
)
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
    overwrite: bool,
    verbose: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """
    Restore backups, or import another store.

    If the cluster has keys under the prefix of the backup, the import needs --keep or
    --overwrite.  It needs neither to go on after it has broken off, or with the next
    incremental backup, unless clients have written meanwhile.

    Name backups from the oldest FILE to the newest.  The import begins with the last
    one that has all keys.  If one is incomplete or missing, nothing is written.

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
    _check_modes(modes + ["keep"] * keep + ["overwrite"] * overwrite, replace=replace)
    is_one_file = not (is_url or first == "-" or files[1:])
    preview = preview_of(_checked_path(first)) if is_one_file else b""
    if modes and not (is_url or (is_rdb(preview) and modes != ["follow"])):
        file = "" if modes == ["follow"] else ", or an RDB file"
        raise click.UsageError(f"--{modes[0]} needs a URL such as redis://HOST{file}")
    # Show no progress over lines that the user is typing.
    is_typed = "-" in files and is_terminal(sys.stdin)
    progress = Progress("importing", is_shown=is_terminal(sys.stderr) and not is_typed)
    check = BackupCheck(ExistingKeys(client), [], keep=keep, overwrite=overwrite)
    job = _Import(client, progress, check, verbose=verbose, as_json=as_json)
    click.get_current_context().call_on_close(job.warn_of_pause)
    if is_url or is_rdb(preview):
        with (
            nullcontext(parse_url(first))
            if is_url
            else serve_rdb_file(first, check.flaws) as url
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
                job.migrate_redis(url, tls)
            if check.flaws:
                raise Incomplete("; ".join(check.flaws))
    elif first == "-":
        pieces = arriving(cast(BufferedReader, standard_input()))
        preview = _read_preview(pieces)
        pieces = chain([preview], pieces)
        if is_export(in_utf_8(preview)):
            job.migrate_export(read_export("standard input", pieces, progress.warn))
        else:
            job.report(_restore_input(job, preview, pieces))
    elif is_export(preview):
        job.migrate_export(read_export(first, content_of(first), progress.warn))
    else:
        job.report(_restore_files(job, files))


@define(eq=False, repr=False, slots=False)
class _Import:
    """The bulk loads of one import, and its result."""

    _client: Client
    _progress: Progress
    check: BackupCheck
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
        self._only_new, self._noted = self.check.keep, None
        if self._only_new:
            self._noted = click.get_current_context().with_resource(imported_values())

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
        if status.may_have_cap or self._only_new:
            self._restore = CappedRestore(
                self._client,
                status,
                self.load,
                self.load_log,
                only_new=self._only_new,
                warn=warn,
            )
        return self._restore

    def _target(self) -> TargetStatus:
        self._status = self._status or TargetStatus(self._client)
        return self._status

    def load_log(self, pieces: Iterable[bytes]) -> Loaded:
        """
        Write chunks of lines that may change a key several times.

        With ``--keep`` that takes a single load.  A second one, or a second try, would
        take the writes of the first for those of a client, and keep them.
        """
        return self.load(pieces, is_single=self._only_new)

    def load(self, pieces: Iterable[bytes], *, is_single: bool = False) -> Loaded:
        """Write chunks of lines; unless ``is_single``, in loads that may be resent."""
        warn = self._progress.warn
        with closing(self._progress):
            pieces = self._progress.counted(pieces, self._lines)
            if self._noted:
                pieces = self._noted.noting_beginnings(pieces)
            self._target()  # Note the evictions so far.
            if is_single:
                return self._send(pieces)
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

    def migrate_redis(self, url: RedisUrl, tls: RedisTls) -> None:
        """Import the keys of a Redis, and print a summary."""
        with closing(RunningSource(url, tls)) as source:
            # No client can reach the server of an RDB file, which has no port.
            outcomes = source.read() if url.port else read_redis(url, tls)
            written = self._migrate(outcomes, read_redis(url, tls), url.database)
            for change in source.changes() if url.port else ():
                self._migration.leave_out(change)
        self._end_migration(written, url.database)

    def migrate_export(self, outcomes: Iterable[Outcome]) -> None:
        """Import the keys of Consul or etcd, and print a summary."""
        first, again = tee(outcomes)
        self._end_migration(self._migrate(first, again, 0), None)

    def _migrate(
        self, outcomes: Iterable[Outcome], again: Iterable[Outcome], db: int | None
    ) -> int:
        """
        Write the keys of another store; return their number.

        :param again: the same keys; they are read only if the cluster has keys.
        :param db: the only database of the keys; None if they may be in any.
        """
        migration, written = self._migration, 0
        # Read the first key now, so that an error of the source shows at once.
        outcomes = iter(outcomes)
        outcomes = chain(list(islice(outcomes, 1)), outcomes)
        if self.check.is_needed:
            ExistingKeys(self._client, db).check(Input(_lines_of(again)))
        try:
            for pieces in migration.loads(outcomes):
                written += self.load(pieces).written
        except KVSError as error:
            if error.at is None and not written:
                raise
            raise type(error)(f"the import has ended early: {_reason(error)}") from None
        if migration.error:
            migration.print_summary()
            raise type(migration.error)(
                f"{migration.error}; the import has ended after {written} keys"
            )
        return written

    def _end_migration(self, written: int, database: int | None) -> None:
        self._migration.print_summary(database)
        counts = {"written": written, "left_out": self._migration.left_out}
        self._end(counts, f"{written} keys written")

    def report(self, loaded: Loaded) -> None:
        """Print the summary of a restore."""
        counts = loaded._asdict()
        self._end(counts, f"{loaded.written} keys written or deleted")

    def _end(self, counts: dict[str, int], text: str) -> None:
        self._import.finish(self._client)
        click.echo(json.dumps(counts) if self._as_json else text)
        left_out = self._migration.left_out + self._import.left_out
        flaws = [f"keys left out: {left_out}"] if left_out else []
        flaws += [*self.check.flaws, *self._lost_keys(), *self._unfinished_values()]
        if flaws or not self._migration.is_complete:
            raise Incomplete("; ".join(["the import is incomplete", *flaws]))

    def _lost_keys(self) -> Iterator[str]:
        status, restore = self._target(), self._restore
        if evictions := status.evictions():
            yield evictions
            return
        if restore:
            yield from restore.flaws
            if (missing := restore.missing - self._import.left_out) > 0:
                yield f"{missing} {KEYS_GONE}"
        if status.unseen_evictions and not (restore and restore.is_verified):
            yield status.unseen_evictions

    def _unfinished_values(self) -> Iterator[str]:
        """Name the values that ``--keep`` has kept, although they lack their end."""
        if self._noted and (keys := ExistingKeys(self._client).unfinished(self._noted)):
            yield (
                f"{', '.join(keys[:NAMED_MAX])}: the cluster has only the beginning, "
                "as after an import that broke off; delete that, and import again"
            )


def _lines_of(outcomes: Iterable[Outcome]) -> Iterator[bytes]:
    migration = Migration(lambda _: None)
    yield from chain.from_iterable(migration.loads(outcomes))
    if migration.error:
        raise migration.error


def _check_modes(modes: list[str], *, replace: bool) -> None:
    if len(modes) > 1:
        raise click.UsageError(f"--{modes[0]} and --{modes[1]} exclude each other")
    if replace and modes != ["follow"]:
        raise click.UsageError("--replace needs --follow; see --overwrite")


def _is_url(source: str) -> bool:
    """Whether a source is meant as a URL; even a mistyped URL may hold a password."""
    resembles_url = looks_like_url(source) or ":" in source.rpartition("@")[0]
    return "://" in source or (resembles_url and not os.path.exists(source))


def _checked_path(path: str) -> str:
    """Return a path; raise a usage error unless it names a file that can be read."""
    click.Path(exists=True, dir_okay=False)(path, ctx=click.get_current_context())
    return path


def _restore_files(job: _Import, files: Sequence[str]) -> Loaded:
    named = [read_backup(_checked_path(path)) for path in files]
    backups = choose_backups(named)
    job.check.files(named, backups)
    with _naming_lines(backups):
        return job.restore_files(backups)


def _restore_input(job: _Import, preview: bytes, pieces: Iterable[bytes]) -> Loaded:
    """
    Import standard input, and raise if it is empty, or a part of a backup is missing.

    A shell does not tell this process that the writer of its pipe has failed.
    """
    if not in_utf_8(preview).decode(errors="replace").strip("\ufeff \t\r\n"):
        raise BadRequest("standard input is empty; has the command before it failed?")
    with job.check.pipe(preview, pieces) as pieces, _naming_lines(preview=preview):
        if not begins_backup(preview):
            return job.load_log(pieces)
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
