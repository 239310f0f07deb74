"""
Reads the whole value of a key, without I/O.

A node shows only the length of a large value, so the client reads it in pages::

    get("cart")    first page: 1,000 of 2,500 elements
                   another client deletes the list
                   second page: no elements, and the end

The 1,000 elements were never the value.  So a read asks for the key's state again after
the last page, and begins anew if the key has changed.  It cannot repeat that until the
key is unchanged: a busy queue never is.  So the second try reads the value with one
command.  If it is too large for that, its pages only need the same kind.

``calls``, ``listing`` and ``watching`` complete their values here.
``tests.slow.client.test_whole_values`` plays the case.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from twisted_kvs.client.arguments import Text
from twisted_kvs.client.results import Found, Omitted, Value, decode_found, with_details
from twisted_kvs.core.errors import BadRequest, NotFound, Overloaded, TooLarge

from .sequences import ElementPages
from .session import Actions, Call, Session, never, quote

TRIES_MAX = 5
"""How often a read begins anew while other clients change the kind of a large value."""
ATOMIC_MAX = 10_000
"""A value with up to this many items may be read with one command."""


def read(session: Session, key: Text) -> Actions[Found | None]:
    """Read a key; a large value takes several requests."""
    key = session.name("key", key)
    found = yield from _read_state(session, key)
    times: dict[Value, str] = {}
    for tries in range(TRIES_MAX):
        if found is None or not isinstance(found.value, Omitted):
            return found
        pages = ElementPages(session, key, found.kind, db=session.db or 0, prefix=key)
        # Only pages have the TTLs of fields.
        if tries and found.value.length <= ATOMIC_MAX and not times:
            # The value may have many bytes, or another kind by now.
            with suppress(BadRequest, TooLarge):
                if value := (yield from pages.at_once()):
                    whole = found._replace(
                        value=value, stale=found.stale or pages.stale
                    )
                    return with_details(whole, len(value), {})
        value, times = yield from pages.all()
        before, found = found, (yield from _list_state(session, key))
        if found is None or found.kind != before.kind or not value:
            continue
        if found.etag == before.etag or (tries and isinstance(found.value, Omitted)):
            # Keep the earlier ETag, so that a condition fails if the key has changed.
            whole = before._replace(value=value, stale=before.stale or pages.stale)
            return with_details(whole, len(value), times)
    raise Overloaded(f"other clients keep replacing the value of {key!r}; try again")


def get(session: Session, key: Text, default: Value) -> Actions[Value]:
    """Read only the value of a key."""
    found = yield from read(session, key)
    return default if found is None else found.value


def etag_of(session: Session, key: Text) -> Actions[str]:
    """Return the ETag of a key; empty if it has no value."""
    key = session.name("key", key)
    path = f"/v1/keys?values=false&key={quote(key)}&db={session.db or 0}"
    call = Call("GET", path, prefix=key, key=key, suffices=never)
    return str((yield from session.request(call)).fields["keys"][0].get("etag", ""))


def has_plain_values(fields: Mapping[str, Value]) -> bool:
    """
    Whether each key in an answer has a value that is no CRDT; see ``Call.suffices``.

    A stale plain value is old, but whole.  A stale CRDT may have only the items or
    increments that were written at this node.
    """
    return all(
        "kind" not in one and ("value" in one or "base64" in one)
        for one in fields.get("keys", [fields])
    )


def _read_state(session: Session, key: Text) -> Actions[Found | None]:
    if session.db is not None:
        return (yield from _list_state(session, key))
    if not key:
        raise BadRequest("got an empty key, expected at least one character")
    path = f"/kv-store/{quote(key)}"
    call = Call("GET", path, prefix=key, key=key, suffices=has_plain_values)
    try:
        answer = yield from session.request(call)
    except NotFound:
        return None
    except TooLarge:
        # A listing has the metadata of a large value, and refuses a long key, too.
        return (yield from _list_state(session, key))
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


def _list_state(session: Session, key: Text) -> Actions[Found | None]:
    path = f"/v1/keys?key={quote(key)}{session.in_db}"
    call = Call("GET", path, prefix=key, key=key, suffices=has_plain_values)
    answer = yield from session.request(call)
    return decode_found(answer.fields["keys"][0], stale=answer.stale)
