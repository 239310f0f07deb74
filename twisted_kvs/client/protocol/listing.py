"""Read many keys, without I/O: a listing of a prefix, or keys by name."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import AnyStr, TypeAlias, TypeVar

from twisted_kvs.client.arguments import Text, optional_text, wrong_type
from twisted_kvs.client.results import (
    Omitted,
    Value,
    decode_key,
    decode_names,
    decode_value,
)
from twisted_kvs.core.errors import TooLarge

from .reading import has_plain_values, read
from .session import Actions, Call, Session, never, quote

PAGE_KEYS = 1000
NAMED_KEYS_MAX = 100
"""How many keys a request may name."""
QUERY_BYTES_MAX = 4096
"""Limit for the keys in one query string.  HTTP proxies accept request lines of 8 KiB,
nodes longer ones."""

_T = TypeVar("_T")


Pages: TypeAlias = Actions[tuple[list[_T], str | None]]
"""A call that returns one page of a listing and the cursor of the next page (None after
the last page)."""


def names(session: Session, prefix: Text, delimiter: str, after: str) -> Pages[str]:
    """
    List keys and folders, in the order of their UTF-8 bytes.

    :param after: the cursor that the previous page returned.
    """
    query = {"delimiter": optional_text("delimiter", delimiter), "values": "false"}
    fields = yield from _page(session, prefix, after, query)
    return decode_names(fields), fields["next"]


def items(session: Session, prefix: Text, after: str) -> Pages[tuple[str, Value]]:
    """Return one page of a listing: keys with a prefix and their values, sorted."""
    fields = yield from _page(session, prefix, after, {})
    return (yield from _values(session, fields)), fields["next"]


def get_many(session: Session, keys: Iterable[AnyStr]) -> Actions[dict[AnyStr, Value]]:
    """Return the values of these keys, and omit the keys without a value."""
    if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
        raise wrong_type("keys", keys, "a list of keys")
    pairs = [(key, session.name("key", key)) for key in keys]
    chunks = list(_split_keys(dict.fromkeys(name for _, name in pairs)))
    values: dict[Text, Value] = {}
    while chunks:
        chunk = chunks.pop()
        query = "".join(f"&key={quote(key)}" for key in chunk)
        path = f"/v1/keys?{query[1:]}{session.in_db}"
        call = Call(
            "GET", path, prefix=chunk[0], key=chunk[0], suffices=has_plain_values
        )
        try:
            fields = (yield from session.request(call)).fields
        except TooLarge:
            if len(chunk) == 1:
                raise
            # Halve the request: the values are too large together.
            half = len(chunk) // 2
            chunks += [chunk[:half], chunk[half:]]
        else:
            for key, value in (yield from _values(session, fields)):
                values[session.name("key", key)] = value
    # Return each key in the type that the caller used: str or bytes.
    return {
        key if isinstance(key, str) else bytes(key): values[name]
        for key, name in pairs
        if name in values
    }


def _page(
    session: Session, prefix: Text, after: str, query: Mapping[str, str]
) -> Actions[Mapping[str, Value]]:
    prefix = session.prefix(prefix)
    params: dict[str, Text] = {"prefix": prefix, "after": after, **query}
    text = "".join(f"&{name}={quote(one)}" for name, one in params.items() if one)
    path = f"/v1/keys?limit={PAGE_KEYS}{text}{session.in_db}"
    call = Call("GET", path, prefix=prefix, suffices=never)
    return (yield from session.request(call)).fields


def _values(
    session: Session, fields: Mapping[str, Value]
) -> Actions[list[tuple[str, Value]]]:
    """Return the keys of a listing that have a value; read those that it omits."""
    pairs = []
    for entry in fields["keys"]:
        if "deleted" in entry:
            continue
        key, value = decode_key(entry), decode_value(entry)
        if not isinstance(value, Omitted):
            pairs.append((key, value))
        elif found := (yield from read(session, key)):
            pairs.append((key, found.value))
    return pairs


def _split_keys(keys: Iterable[Text]) -> Iterator[list[Text]]:
    """Split keys into lists that each fit into the query of one request."""
    chunk: list[Text] = []
    length = 0
    for key in keys:
        length += len(quote(key)) + 5
        if chunk and (len(chunk) == NAMED_KEYS_MAX or length > QUERY_BYTES_MAX):
            yield chunk
            chunk, length = [], len(quote(key)) + 5
        chunk.append(key)
    if chunk:
        yield chunk
