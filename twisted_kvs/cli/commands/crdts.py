"""``kvs incr``, ``members`` and ``field`` for CRDTs; ``kvs run`` for Redis commands."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

import click

from twisted_kvs.cli.client_options import (
    BadInput,
    NoValue,
    db_option,
    flag,
    with_client,
)
from twisted_kvs.cli.exact_json import to_json
from twisted_kvs.cli.terminal import echo
from twisted_kvs.cli.values import ValueCommand
from twisted_kvs.client import Client, Value
from twisted_kvs.client.results import to_base64

_NUMBER = re.compile(r"[-+]?([0-9]{1,30}\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]{1,4})?")
_HYPHENS = {"ignore_unknown_options": True}
"""Settings of click that accept an argument such as -1, which looks like an option."""
ttl_option = click.option(
    "--ttl",
    type=click.IntRange(1),
    metavar="S",
    help="The value expires after S seconds, unless it expires already.",
)


@click.command(context_settings=_HYPHENS)
@click.argument("key")
@click.argument("n", default="1")
@click.option("--field", metavar="FIELD", help="Add to this field of a hash.")
@ttl_option
@db_option
@with_client
def incr(
    client: Client,
    key: str,
    n: str,
    *,
    field: str | None,
    ttl: int | None,
    as_json: bool,
) -> None:
    """
    Add N, or 1, to the counter KEY, and print the sum.

    The increments of both sides of a partition add up when it heals.
    """
    if not _NUMBER.fullmatch(n):
        raise BadInput(f"got {n[:40]!r} as N, expected a number such as 5, -1 or 0.5")
    by = int(n) if n.lstrip("+-").isdigit() and len(n) < 40 else float(n)
    if field is None:
        total = client.incr(key, by, ttl_s=ttl)
    else:
        total = client.incr_field(key, os.fsencode(field), by, ttl_s=ttl)
    echo(to_json(total))


@click.command()
@click.argument("key")
@click.option("--add", multiple=True, metavar="MEMBER", help="Add this member.")
@click.option("--remove", multiple=True, metavar="MEMBER", help="Remove this member.")
@db_option
@with_client
def members(
    client: Client, key: str, add: Sequence[str], remove: Sequence[str], as_json: bool
) -> None:
    """Print the members of the set KEY, or add and remove some."""
    if not (add or remove):
        names = sorted(client.members(key), key=os.fsencode)
        if not names:
            raise NoValue(f"no value for {key!r}")
        _show(names, as_json=as_json)
        return
    changes = {"removed": ("SREM", remove), "added": ("SADD", add)}
    given = {verb: change for verb, change in changes.items() if change[1]}
    commands = [
        [os.fsencode(word) for word in (name, key, *words)]
        for name, words in given.values()
    ]
    done = dict(zip(given, client.run(*commands), strict=True))
    echo(to_json(done) if as_json else ", ".join(f"{w} {n}" for w, n in done.items()))


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("field")
@click.argument("value", required=False)
@flag("--delete", "Delete the field.")
@db_option
@with_client
def field(
    client: Client,
    key: str,
    field: str,
    value: str | None,
    *,
    delete: bool,
    as_json: bool,
) -> None:
    """Print FIELD of the hash KEY, or write VALUE there.  "get" prints all fields."""
    name, result = os.fsencode(field), None
    if value is not None:
        if delete:
            raise click.UsageError("VALUE and --delete exclude each other")
        created = client.set_fields(key, {name: os.fsencode(value)})
        result = "created" if created else "replaced"
    elif not delete:
        result = client.get_field(key, name)
    elif client.delete_fields(key, name):
        result = "deleted"
    if result is None:
        raise NoValue(f"no field {field!r} in {key!r}")
    _show(result, as_json=as_json)


@click.command(context_settings=_HYPHENS)
@click.argument("command", nargs=-1, required=True)
@db_option
@with_client
def run(client: Client, command: Sequence[str], as_json: bool) -> None:
    """
    Run a COMMAND of Redis that uses keys, and print its result.

    For example: kvs run zrange scores 0 -1 withscores
    """
    [result] = client.run([os.fsencode(word) for word in command])
    if result is None and not as_json:
        raise NoValue("no value")
    _show(result, as_json=as_json)


def _show(result: Value, *, as_json: bool) -> None:
    """Print the result of a command; without JSON, one line for each item of a list."""
    if as_json:
        echo(to_json(_for_json(result)))
    elif isinstance(result, list):
        for item in result:
            _show(item, as_json=False)
    elif result is None:
        echo("")
    else:
        echo(result if isinstance(result, str | bytes) else to_json(result))


def _for_json(result: Value) -> Value:
    if isinstance(result, list):
        return [_for_json(one) for one in result]
    return {"base64": to_base64(result)} if isinstance(result, bytes) else result
