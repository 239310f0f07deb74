"""The client's calls for single keys and batches, as generators of I/O actions."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from twisted_kvs.client.arguments import Text, text, whole_number, whole_seconds
from twisted_kvs.client.results import (
    Fate,
    Found,
    Results,
    Value,
    Version,
    Versions,
    Write,
    Written,
    decode_found,
    decode_value,
    encode_fields,
    encode_key,
    kind_of,
    with_details,
)
from twisted_kvs.core.errors import BadRequest, KVSError, NotFound

from .sequences import ElementPages
from .session import Actions, Call, Session, quote

LINKS_S = 30.0
"""The additional timeout of a request about links, which may concern a thousand shops.
Head office does that work in small steps, between the requests of other clients."""


def read(session: Session, key: Text) -> Actions[Found | None]:
    """Read a key; a large value takes several requests."""
    key = session.name("key", key)
    found = yield from _read_state(session, key)
    if found is None or not found.length or found.value is not None:
        return found
    pages = ElementPages(session, key, found.kind, db=session.db or 0, prefix=key)
    value, times = yield from pages.all()
    stale = found.stale or pages.stale
    return with_details(found._replace(value=value, stale=stale), len(value), times)


def _read_state(session: Session, key: Text) -> Actions[Found | None]:
    if session.db is not None:
        path = f"/v1/keys?key={quote(key)}{session.in_db}"
        answer = yield from session.request(Call("GET", path, prefix=key, key=key))
        return decode_found(answer.fields["keys"][0], stale=answer.stale)
    if not key:
        raise BadRequest("got an empty key, expected at least one character")
    try:
        answer = yield from session.request(
            Call("GET", f"/kv-store/{quote(key)}", prefix=key, key=key)
        )
    except NotFound:
        return None
    fields, headers = answer.fields, answer.headers
    if "value" not in fields:
        raise BadRequest(f"{key!r} is a reserved name, not a key")
    # Add what the headers say, under the names that a listing has for it.
    fields["etag"] = headers.get("etag", "").strip('"')
    fields["expires"] = headers.get("kvs-expires")
    fields["siblings"] = int(headers.get("kvs-siblings", 1))
    if headers.get("kvs-encoding") == "base64":
        fields["base64"] = fields["value"]
    return decode_found(fields, stale=answer.stale)


def get(session: Session, key: Text, default: Value) -> Actions[Value]:
    """Read only the value of a key."""
    found = yield from read(session, key)
    return default if found is None else found.value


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
    """Read the siblings of a key."""
    key = session.name("key", key)
    call = Call("GET", versions_path(key, dot, session.db), prefix=key, key=key)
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
    call = Call(method, path, body, plain=True, extra_s=extra_s)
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
