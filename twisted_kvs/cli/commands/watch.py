"""``kvs watch``: prints the change feed of the keys with a prefix."""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Iterator
from typing import IO

import click

from twisted_kvs.cli.client_options import asks, db_option
from twisted_kvs.cli.exact_json import to_json
from twisted_kvs.cli.names import name_fields, shown
from twisted_kvs.cli.terminal import echo
from twisted_kvs.client import Changes, Client

from .keys import state

AGAIN = (
    "kvs: all keys again: the nodes no longer know which ones were deleted in the "
    "meantime"
)


@click.command()
@click.argument("prefix", default="")
@click.option(
    "--since",
    metavar="CHECKPOINT",
    help='Print only what has changed since then; "now" for future changes only.  '
    "Checkpoints are in the output with --json.",
)
@db_option
@asks
def watch(client: Client, prefix: str, since: str | None, as_json: bool) -> None:
    """
    Print the keys with a PREFIX, then every change.

    Ctrl-C ends it.  It goes on when a node fails, and after an outage.  With --json, it
    prints lines as GET /v1/watch does, with checkpoints.
    """
    expected = since is None
    try:
        for changes in client.watch(prefix, since=since):
            if changes.reset and not expected:
                echo(AGAIN, err=True)
            expected = False
            lines = list((_as_json if as_json else _as_text)(client, changes))
            if lines:
                echo("\n".join(lines))
            elif is_abandoned(sys.stdout):
                return
    except KeyboardInterrupt:
        # The usual end.
        return
    except BrokenPipeError:
        # Another usual end.  Python would fail to write what is left of the output.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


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
        name = shown(client, key)
        if found is None:
            yield f"{name} deleted"
        elif found.length and found.value is None:
            yield f"{name} = {found.kind} of length {found.length}"
        elif found.kind:
            fields = state(client, key, found)
            yield f"{name} = {fields['kind']} {to_json(fields['value'])}"
        elif isinstance(found.value, bytes):
            yield f"{name} = {len(found.value)} bytes"
        else:
            yield f"{name} = {to_json(found.value)}"


def _as_json(client: Client, changes: Changes) -> Iterator[str]:
    if changes.reset:
        yield json.dumps({"type": "reset"})
    for key, found in changes.keys.items():
        deleted = name_fields(client, key) | {"deleted": True}
        fields = deleted if found is None else state(client, key, found)
        fields.pop("stale", None)
        yield to_json({"type": "key", **fields})
    end = {"checkpoint": changes.checkpoint, "live": changes.live}
    if changes.stale:
        end["stale"] = True
    yield json.dumps({"type": "checkpoint", **end})
