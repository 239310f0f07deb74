"""The client's calls for writes and versions, as generators of I/O actions."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from twisted_kvs.client.arguments import Text, text, whole_number, whole_seconds
from twisted_kvs.client.results import (
    Fate,
    Omitted,
    Results,
    Value,
    Version,
    Versions,
    Write,
    Written,
    decode_value,
    encode_fields,
    encode_key,
    kind_of,
)
from twisted_kvs.core.errors import KVSError

from .reading import read
from .session import Actions, Call, Session, never, quote

LINKS_S = 30.0
"""The additional timeout of a request about links, which may concern a thousand shops.
Head office does that work in small steps, between the requests of other clients."""


def put(session: Session, write: Write, acks: int) -> Actions[Written]:
    """Write one key."""
    written = yield from write_one(session, write, acks)
    assert written is not None
    return written


def delete(session: Session, write: Write, acks: int) -> Actions[bool]:
    """Delete one key."""
    return (yield from write_one(session, write, acks)) is not None


def write_one(session: Session, write: Write, acks: int) -> Actions[Written | None]:
    """Write or delete one key; return None if there was nothing to delete."""
    try:
        [written] = yield from write_batch(session, [write], acks)
    except KVSError as error:
        if error.at is None:
            raise
        # Remove the prefix "writes[0]: ": the caller has not passed a list.
        raise type(error)(str(error).partition(": ")[2]) from None
    return written


def write_batch(
    session: Session, writes: Sequence[Write], acks: int
) -> Actions[Results]:
    """
    Write several keys, all or nothing.

    :returns: the result of each write; None where there was nothing to write.
    """
    if not writes:
        return ()
    first = session.name("key", writes[0]["key"])
    writes = [_convert_types(session, write) for write in writes]
    acks = whole_number("acks", acks)
    # The Idempotency-Key is random, not a counter, because a process may be forked at
    # any time.
    headers = (f"Idempotency-Key: {os.urandom(12).hex()}", f"KVS-Acks: {acks:d}")
    texts = b",".join([encode_fields(write) for write in writes])
    call = Call(
        "POST",
        "/v1/batch",
        members=b'"writes":[%b]' % texts,
        headers=headers,
        prefix=first,
        key=first,
    )
    answer = yield from session.request(call)
    fields = answer.fields
    ack_count = int(answer.headers.get("kvs-acks", "1").partition("/")[0])
    return tuple(
        Written(
            created=result["status"] == 201,
            etag=result.get("etag", ""),
            dot=result["dot"],
            timestamp=fields["timestamp"],
            node_id=fields["node_id"],
            acks=ack_count,
        )
        if "dot" in result
        else None
        for result in fields["writes"]
    )


def versions(session: Session, key: Text, dot: str | None) -> Actions[Versions]:
    """Read the siblings of a key, and the whole value that it shows."""
    found = yield from list_versions(session, key, dot)
    is_single = len(found.versions) == 1 and isinstance(
        found.versions[0].value, Omitted
    )
    if not (is_single or isinstance(found.merged, Omitted)):
        return found
    whole = yield from read(session, key)
    if whole is None or whole.etag != found.etag:
        return found  # That value belongs to other versions.
    if isinstance(found.merged, Omitted):
        return found._replace(merged=whole.value)
    return found._replace(versions=(found.versions[0]._replace(value=whole.value),))


def list_versions(session: Session, key: Text, dot: str | None) -> Actions[Versions]:
    """Read the siblings of a key in one request; large values are ``Omitted``."""
    key = session.name("key", key)
    path = versions_path(key, dot, session.db)
    call = Call("GET", path, prefix=key, key=key, suffices=never)
    fields = (yield from session.request(call)).fields
    write = fields.get("write")
    return Versions(
        versions=tuple(
            Version(
                dot=entry["dot"],
                timestamp=entry["timestamp"],
                node_id=entry["node_id"],
                shown=entry["shown"],
                deleted=entry.get("deleted", False),
                value=decode_value(entry),
                kind=kind_of(entry),
            )
            for entry in fields["versions"]
        ),
        decided_by=fields["decided_by"],
        etag=fields.get("etag") or "",
        write=write and Fate(write["fate"], tuple(write.get("held_by", ()))),
        merged=decode_value(fields.get("merged", {})),
    )


def versions_path(key: Text, dot: str | None, db: int | None) -> str:
    """Return the path and query for the versions of a key."""
    query = [] if dot is None else [f"dot={quote(text('dot', dot))}"]
    query += [] if db is None else [f"db={db}"]
    return f"/v1/versions/{quote(key)}?{'&'.join(query)}".removesuffix("?")


def ask(
    session: Session, method: str, path: str, fields: Mapping[str, Value] | None
) -> Actions[dict[str, Value]]:
    """Send a request that is not about keys, and that may be repeated."""
    body = None if fields is None else encode_fields(fields)
    extra_s = LINKS_S if path.startswith("/kvs/links") else 0.0
    call = Call(method, path, body, plain=True, extra_s=extra_s, suffices=never)
    return (yield from session.request(call)).fields


def _convert_types(session: Session, write: Write) -> Write:
    """Return a write with the types that nodes expect."""
    others = {name: one for name, one in write.items() if name != "key"}
    fields = encode_key(session.name("key", write["key"]), session.db) | others
    if "if_match" in write:
        fields["if_match"] = text("if_etag", write["if_match"])
    if "ttl" in write:
        fields["ttl"] = whole_seconds("ttl_s", write["ttl"])
    return fields
