"""
``kvs export``: backups, and copies into a Redis.

A backup is a file with the lines of ``GET /v1/export``.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing
from itertools import chain
from typing import Any

import click

from twisted_kvs.cli.client_options import Incomplete, flag, with_client
from twisted_kvs.cli.progress import Progress
from twisted_kvs.cli.terminal import echo, is_terminal, protect_output
from twisted_kvs.client import Client, backup
from twisted_kvs.client.copying import expiries
from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.transfer.backups.files import (
    increment_header,
    read_backup,
)
from twisted_kvs.transfer.backups.output import has_key, has_saved_keys, replace_file
from twisted_kvs.transfer.redis_connection import looks_like_url, parse_url
from twisted_kvs.transfer.redis_format import as_commands

from .moving import RedisTransfer, parse_tls, replace_option, tls_options

INCOMPLETE = ".incomplete"
"""Ends the name of a backup that lacks something, and is better than none."""


@click.command()
@click.argument("prefix", metavar="[PREFIX|URL]", default="")
@click.option(
    "--output",
    "-o",
    metavar="FILE",
    default="-",
    help="Save it in FILE, with mode 600.  An existing FILE is replaced only by a "
    "complete backup; an incomplete one becomes FILE.incomplete.",
)
@flag("--allow-empty", "Let a backup without keys replace a FILE that has some.")
@click.option(
    "--since",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False),
    help="Save only what has changed after this earlier backup of the same PREFIX.",
)
@flag(
    "--winners",
    "Save only what reads show, without concurrent versions.",
)
@click.option(
    "--format",
    "form",
    type=click.Choice(["lines", "resp"]),
    default="lines",
    help="The output format; resp writes commands for redis-cli --pipe, not a backup.",
)
@flag(
    "--follow",
    "Copy all keys into the empty Redis at URL, then each change, until Ctrl-C.",
)
@replace_option
@flag("--verify", "Only compare the cluster and the Redis.")
@tls_options
@with_client
def export(
    client: Client,
    prefix: str,
    *,
    output: str,
    allow_empty: bool,
    since: str | None,
    winners: bool,
    form: str,
    follow: bool,
    replace: bool,
    verify: bool,
    as_json: bool,
    **redis: Any,
) -> None:
    """
    Print or save a backup of the keys that begin with PREFIX.

    To save it: kvs export --output monday.  Without PREFIX, it has all keys, in all
    databases, and all functions.  It shows one moment, and clients can go on meanwhile.

    To keep a Redis up to date: kvs export --follow redis://HOST.
    """
    if replace and not follow:
        raise click.UsageError("--replace needs --follow")
    if follow or verify:
        has_others = output != "-" or since or winners or allow_empty or form != "lines"
        if has_others or (follow and verify) or "://" not in prefix:
            mode = "--follow" if follow else "--verify"
            raise click.UsageError(f"{mode} takes only a URL, such as redis://HOST")
        url = parse_url(prefix)
        tls = parse_tls(redis, is_used=url.tls)
        transfer = RedisTransfer(client, url, tls, as_json, is_export=True)
        if follow:
            transfer.follow(may_replace=replace)
        else:
            transfer.verify()
        return
    if any(redis.values()):
        raise click.UsageError("the options for rediss:// need --follow or --verify")
    if looks_like_url(prefix) and not (since and read_backup(since).prefix == prefix):
        _check_prefix(client, prefix)
    if form == "resp" and since is not None:
        raise click.UsageError("--since and --format resp exclude each other")
    if not os.path.basename(output):
        raise click.UsageError(f"--output: got {output!r}, expected the name of a file")
    if output == "-" and sys.stdout is None:
        raise click.UsageError("standard output is closed; name a file with --output")
    checkpoint, header = None, []
    if since is not None:
        if os.path.realpath(since) == os.path.realpath(output):
            raise click.UsageError(
                f"the changes would replace {since}, which they need"
            )
        previous = read_backup(since)
        if previous.prefix != prefix:
            # Require the same prefix.  The node would accept a narrower prefix, but the
            # next incremental backup would not.
            raise BadRequest(
                f"{since} has the keys that begin with {previous.prefix!r}, expected a "
                f"backup of those that begin with {prefix!r}"
            )
        checkpoint = previous.checkpoint
        header = [increment_header(checkpoint)]
    # Show no progress while the backup itself is printed to a terminal.
    is_printed = output == "-"
    is_shown = is_terminal(sys.stderr) and not (is_printed and is_terminal(sys.stdout))
    with closing(Progress("exporting", is_shown=is_shown)) as progress:
        saving = _Saving(output, progress, may_be_empty=allow_empty)
        everything = form == "lines" and not winners
        pieces = saving.examined(
            backup.export(
                client,
                prefix,
                since=checkpoint,
                everything=everything,
                warn=saving.warn,
            )
        )
        saving.save(chain(header, as_commands(pieces) if form == "resp" else pieces))


class _Saving:
    """Prints or saves one backup, and ends with status 5 unless it is complete."""

    def __init__(self, output: str, progress: Progress, *, may_be_empty: bool) -> None:
        self._output, self._progress = output, progress
        self._may_be_empty = may_be_empty
        self._has_begun = self._is_full = self._has_keys = self._has_flaws = False

    def warn(self, flaw: str) -> None:
        self._has_flaws = True
        self._progress.warn(flaw)

    def examined(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Pass the lines of the backup through, and note what they have."""
        for piece in self._progress.counted(pieces):
            self._has_begun = True
            self._is_full = self._is_full or piece.startswith(backup.RESET)
            self._has_keys = self._has_keys or has_key(piece)
            yield piece

    def save(self, pieces: Iterable[bytes]) -> None:
        output = self._output
        try:
            if output == "-":
                protect_output("the backup")
                for piece in pieces:
                    echo(piece, nl=False)
            else:
                replace_file(output, pieces, self._suffix)
        except (KVSError, OSError) as error:
            if isinstance(error, BrokenPipeError) or not self._has_begun:
                raise
            left = "the output is no backup" if output == "-" else "nothing is saved"
            raise Incomplete(f"{error}; {left}") from None
        if self._has_flaws:
            where = f"; it is saved as {os.path.realpath(output)}{INCOMPLETE}"
            raise Incomplete(
                f"the backup is incomplete{'' if output == '-' else where}"
            )

    def _suffix(self) -> str:
        suffix = INCOMPLETE if self._has_flaws else ""
        path = os.path.realpath(self._output) + suffix if suffix else self._output
        is_empty = self._is_full and not self._has_keys
        if is_empty and not self._may_be_empty and has_saved_keys(path):
            raise Incomplete(
                f"the cluster has no keys to save, but {path} has some, and stays as "
                "it is; to replace it all the same, add --allow-empty"
            )
        return suffix


def _check_prefix(client: Client, url: str) -> None:
    """
    Refuse a PREFIX that looks like a URL, unless some key really begins with it.

    The user has probably meant a Redis, and forgotten ``--follow`` or ``--verify``.
    """
    # Cut off any password: the node may log the request.
    keys = expiries(client, url.partition("/")[0] + "/" if "@" in url else url)
    if not any(name.startswith(os.fsencode(url)) for _, name, _ in keys):
        raise click.UsageError(
            "a Redis needs --follow or --verify; as a prefix, this URL matches no key"
        )
    click.echo("kvs: this is taken as a prefix; a Redis needs --follow", err=True)
