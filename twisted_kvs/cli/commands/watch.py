"""``kvs watch``: prints the change feed of the keys with a prefix."""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Callable, Iterator
from typing import IO

import click
import msgspec

from twisted_kvs.cli.client_options import Incomplete, db_option, flag, with_client
from twisted_kvs.cli.exact_json import to_json
from twisted_kvs.cli.names import escape, name_fields
from twisted_kvs.cli.terminal import echo, warn
from twisted_kvs.client import Changes, Client, Omitted, backup
from twisted_kvs.client.copying import watch_lengths
from twisted_kvs.client.results import decode_key

from .keys import key_fields

RESET_WARNING = (
    "all keys again: the nodes no longer know which ones were deleted in the meantime"
)
_raw_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


@click.command()
@click.argument("prefix", default="")
@click.option(
    "--since",
    metavar="CHECKPOINT",
    help='Print only what has changed since then; "now" for future changes only.  '
    "Checkpoints are in the output with --json.",
)
@flag(
    "--all",
    "Print the lines of a backup, for kvs import: with all databases, large "
    "values, consumer groups and concurrent versions.",
    parameter="everything",
)
@db_option
@with_client
def watch(
    client: Client, prefix: str, *, since: str | None, everything: bool, as_json: bool
) -> None:
    """
    Print the keys with a PREFIX, then every change.

    Ctrl-C ends it.  It goes on when a node fails, and after an outage.  With --json, it
    prints lines as GET /v1/watch does, with checkpoints.
    """
    expects_reset, flaws = since is None, list[str]()

    def warn_of_flaw(text: str) -> None:
        flaws[:] = [text]
        warn(text)

    if as_json or everything:
        batches = _as_json(client, prefix, since, warn_of_flaw, everything=everything)
    else:
        feed = watch_lengths(client, prefix, since)
        batches = ((one.reset, list(_as_text(client, one))) for one in feed)
    try:
        for is_reset, lines in batches:
            if is_reset and not expects_reset:
                warn(RESET_WARNING)
                # JSON has a line for the reset, on which its reader can act.
                flaws += [] if as_json or everything else [RESET_WARNING]
            expects_reset = False
            if lines:
                echo("\n".join(lines))
            elif is_abandoned(sys.stdout):
                break
    except KeyboardInterrupt:
        pass  # Ctrl-C is the usual end.
    except BrokenPipeError:
        # The reader has gone.  Discard the remaining output, which Python cannot write.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    if flaws:
        raise Incomplete(f"the output is incomplete: {flaws[-1]}")


def is_abandoned(output: IO[str]) -> bool:
    """Whether ``output`` is a pipe whose reader has gone: ``kvs watch | head``."""
    try:
        ready = select.poll()
        ready.register(output, 0)
    except (AttributeError, OSError, ValueError):
        # This system has no poll, or the output is not a file.
        return False
    return bool(ready.poll(0))


def _as_text(client: Client, changes: Changes) -> Iterator[str]:
    for key, found in changes.keys.items():
        name = escape(client, key)
        if found is None:
            yield f"{name} deleted"
        elif isinstance(found.value, Omitted):
            yield f"{name} = {found.kind} of length {found.length}"
        elif found.kind:
            fields = key_fields(client, key, found)
            yield f"{name} = {fields['kind']} {to_json(fields['value'])}"
        elif isinstance(found.value, bytes):
            yield f"{name} = {len(found.value)} bytes"
        else:
            yield f"{name} = {to_json(found.value)}"


def _as_json(
    client: Client,
    prefix: str,
    since: str | None,
    warn: Callable[[str], object],
    *,
    everything: bool,
) -> Iterator[tuple[bool, list[str]]]:
    """Yield batches of lines, each with whether it begins with a reset."""
    for piece in backup.follow(
        client, prefix, since=since, everything=everything, warn=warn
    ):
        lines = piece.split(b"\n")[:-1]
        texts = [x.decode() if everything else _reformat(client, x) for x in lines]
        yield piece.startswith(backup.RESET), texts


def _reformat(client: Client, line: bytes) -> str:
    """Return a line in the form of ``kvs get --json``; the value stays as it is."""
    fields = {name: bytes(raw).decode() for name, raw in _raw_fields(line).items()}
    if names := fields.keys() & {"key", "key_base64"}:
        key = decode_key({one: msgspec.json.decode(fields.pop(one)) for one in names})
        key_texts = {name: to_json(x) for name, x in name_fields(client, key).items()}
        fields = {"type": fields["type"]} | key_texts | fields
        if "deleted" not in fields:
            fields.setdefault("siblings", "1")
    return "{" + ", ".join(f'"{name}": {text}' for name, text in fields.items()) + "}"
