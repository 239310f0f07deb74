"""``kvs get``, ``put``, ``delete`` and ``ls``: read, write and list keys."""

from __future__ import annotations

import json
from itertools import islice

import click

from twisted_kvs.cli.client_options import (
    BadInput,
    Incomplete,
    NoValue,
    check_not_stale,
    db_option,
    flag,
    with_client,
)
from twisted_kvs.cli.exact_json import to_json
from twisted_kvs.cli.names import escape, for_url, name_fields
from twisted_kvs.cli.terminal import echo, warn
from twisted_kvs.cli.values import ValueCommand, json_option, parse_value, raw_option
from twisted_kvs.client import Client, Found, KVSError, Value, Written, backup
from twisted_kvs.client.protocol.session import quote
from twisted_kvs.client.results import (
    decode_key,
    decode_names,
    encode_field_expires,
    encode_value,
)
from twisted_kvs.core.errors import BadRequest

from .conflicts import ConflictFilter, check_complete, expiry_lines

BATCH_WRITES = 500


def key_fields(client: Client, key: str, found: Found) -> dict[str, Value]:
    """Return a key with its value and metadata, as the JSON fields of the HTTP API."""
    fields = name_fields(client, key) | found._asdict()
    del fields["value"], fields["kind"]
    if found.expires is None:
        del fields["expires"]
    fields |= encode_field_expires(found.field_expires)
    if found.length is not None:
        fields["length"] = found.length
    return fields | encode_value(found.value, found.kind)


@click.command()
@click.argument("key")
@flag("--raw", "Print no newline after the value.")
@db_option
@with_client
def get(client: Client, key: str, raw: bool, as_json: bool) -> None:
    """Print the value of KEY.  Text and bytes are printed as they are, else JSON."""
    found = client.read(key)
    if found is None:
        raise NoValue(f"no value for {key!r}")
    value = found.value
    is_bytes = isinstance(value, bytes)
    if as_json:
        value = to_json(key_fields(client, key, found))
    elif found.kind:
        fields = key_fields(client, key, found)
        value = to_json(fields["value"])
        if not raw:
            warn(f"this is a {fields['kind']}")
            for line in expiry_lines(fields):
                warn(line)
    elif not isinstance(value, str | bytes):
        value = to_json(value)
    echo(value, nl=as_json or not (raw or is_bytes))
    check_not_stale(client)


@click.command(cls=ValueCommand)
@click.argument("key")
@click.argument("value")
@raw_option
@json_option
@click.option(
    "--if-etag",
    metavar="ETAG",
    help='Write only if the value has this ETag, from "get --json".',
)
@flag("--new", "Write only if KEY has no value.")
@click.option(
    "--ttl",
    type=click.IntRange(1),
    metavar="S",
    help="The value expires after S seconds.",
)
@click.option(
    "--acks",
    type=click.IntRange(1),
    default=1,
    metavar="N",
    help="Wait until N replicas have the write on disk, for 0.8 s at most.",
)
@db_option
@with_client
def put(
    client: Client,
    key: str,
    value: str,
    *,
    raw: bool,
    from_json: bool,
    if_etag: str | None,
    new: bool,
    ttl: int | None,
    acks: int,
    as_json: bool,
) -> None:
    """
    Write VALUE under KEY; "-" stands for standard input.

    VALUE is a text, unless an option says otherwise.  Put "--" before one that begins
    with a hyphen: kvs put celsius -- -5
    """
    if new and if_etag is not None:
        raise click.UsageError("--new and --if-etag exclude each other")
    written = client.put(
        key,
        parse_value(value, raw=raw, from_json=from_json),
        if_etag=if_etag,
        if_new=new,
        ttl_s=ttl,
        acks=acks,
    )
    message = "created" if written.created else "replaced"
    echo(json.dumps(written._asdict()) if as_json else message)
    if written.acks < acks:
        raise Incomplete(f"written, but on disk at {written.acks} of {acks} replicas")


@click.command()
@click.argument("key")
@flag("--recursive", "Delete all keys that begin with KEY.")
@db_option
@with_client
def delete(client: Client, key: str, recursive: bool, as_json: bool) -> None:
    """Delete KEY, whatever its value."""
    if recursive and not key:
        # Refuse it: an empty KEY may come from an unset shell variable.
        raise BadInput("got an empty KEY, which would delete all keys; name a folder")
    if recursive:
        count = _delete_all(client, key)
        if not count:
            raise NoValue(f"no key begins with {key!r}")
        message = f"deleted {count} keys" if count > 1 else "deleted 1 key"
        echo(json.dumps({"deleted": count}) if as_json else message)
        check_not_stale(client)
        return
    written = _delete_one(client, key)
    if written is None:
        raise NoValue(f"no value for {key!r}")
    fields = {"node_id": written.node_id, "timestamp": written.timestamp}
    echo(json.dumps({"deleted": True, **fields}) if as_json else "deleted")


def _delete_one(client: Client, key: str) -> Written | None:
    """Delete a key; return the write's metadata, or None if there was no value."""
    try:
        # Use a batch, since Client.delete does not return the write.
        with client.batch() as batch:
            batch.delete(key)
    except KVSError as error:
        raise type(error)(str(error).removeprefix("writes[0]: ")) from None
    return batch.written[0]


def _delete_all(client: Client, prefix: str) -> int:
    """Delete all keys with a prefix, in batches; return how many had a value."""
    count, keys = 0, client.keys(prefix)
    while chunk := list(islice(keys, BATCH_WRITES)):
        try:
            with client.batch() as batch:
                for key in chunk:
                    batch.delete(key)
            count += len(batch.written) - batch.written.count(None)
        except BadRequest:
            # Try a bulk load: in a sharded cluster, a batch needs keys of one slot.  If
            # the batch had another fault, the bulk load is refused, too.
            lines = [name_fields(client, key) | {"deleted": True} for key in chunk]
            text = "".join(f"{json.dumps(line)}\n" for line in lines)
            count += backup.load(client, [text.encode()]).written
    return count


@click.command()
@click.argument("prefix", default="")
@flag("--recursive", "List the keys in folders, too.")
@flag(
    "--conflicts",
    "List only keys of which a write has lost to a concurrent one, in folders, "
    "too.  With --json: also when and where.",
)
@flag("--kinds", "Mark counters, hashes, sets and lists; this reads the values.")
@db_option
@with_client
def ls(
    client: Client,
    prefix: str,
    *,
    recursive: bool,
    conflicts: bool,
    kinds: bool,
    as_json: bool,
) -> None:
    """
    List the keys that begin with PREFIX.

    Keys with a "/" after PREFIX are shown as folders, which end with "/".  With --json,
    each line is an object with up to 1000 keys.
    """
    quoted = quote(for_url(client, prefix))
    query = f"/v1/keys?values={json.dumps(kinds)}&limit=1000&prefix={quoted}"
    if client.db is not None:
        query += f"&db={client.db}"
    if not (recursive or conflicts):
        query += "&delimiter=/"
    conflict_filter = ConflictFilter(client, prefix) if conflicts else None
    cursor: str | None = ""
    while cursor is not None:
        path = f"{query}&after={quote(cursor)}"
        page = conflict_filter.get(path) if conflict_filter else client.ask("GET", path)
        cursor = page["next"]
        if as_json:
            echo(to_json(page))
            continue
        marks = {decode_key(s): f" ({s['kind']})" for s in page["keys"] if "kind" in s}
        for name in decode_names(page):
            echo(escape(client, name) + marks.get(name, ""))
    check_not_stale(client)
    if conflict_filter:
        check_complete(conflict_filter.conflicts)
