"""The command that follows a prefix."""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Iterator
from typing import IO

import click

from twisted_kvs.client import Changes, Client

from .asking import asks
from .exact_json import to_json
from .keys import state
from .terminal import echo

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
            lines = list(_as_json(changes) if as_json else _as_text(changes))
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
    """Whether this is a pipe that is not read any more: ``kvs watch | head``."""
    try:
        ready = select.poll()
        ready.register(output, 0)
    except (AttributeError, OSError, ValueError):
        # This system has no poll, or the output is not a file.
        return False
    return bool(ready.poll(0))


def _as_text(changes: Changes) -> Iterator[str]:
    for key, found in changes.keys.items():
        if found is None:
            yield f"{key} deleted"
        elif found.kind:
            fields = state(key, found)
            yield f"{key} = {fields['kind']} {to_json(fields['value'])}"
        elif isinstance(found.value, bytes):
            yield f"{key} = {len(found.value)} bytes"
        else:
            yield f"{key} = {to_json(found.value)}"


def _as_json(changes: Changes) -> Iterator[str]:
    if changes.reset:
        yield json.dumps({"type": "reset"})
    for key, found in changes.keys.items():
        shown = {"key": key, "deleted": True} if found is None else state(key, found)
        shown.pop("stale", None)
        yield to_json({"type": "key", **shown})
    end = {"checkpoint": changes.checkpoint, "live": changes.live}
    if changes.stale:
        end["stale"] = True
    yield json.dumps({"type": "checkpoint", **end})
