"""Parse the body of ``POST /v1/batch``, an atomic write of several keys."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated, TypeAlias

import msgspec

from twisted_kvs.commands.collection_chunks import CollectionChunk, is_collection_chunk
from twisted_kvs.commands.list_chunks import (
    ELEMENTS_MAX,
    SequenceChunk,
    chunk_of,
    is_sequence,
)
from twisted_kvs.core.causality import COUNTER_MAX
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.draft import ITEMS_MAX
from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge
from twisted_kvs.core.messages.requests import ANY_VALUE, TTL_S_MAX, WRITES_MAX, Write
from twisted_kvs.core.values import STORED_BYTES_MAX, VALUE_BYTES_MAX, merges

from . import parsing
from .kinds import (
    KindName,
    kind_named,
    parse_collection_chunk,
    parse_expiries,
    parse_sequence_chunk,
    parse_time,
)
from .names import Database, key_of

BODY_BYTES_MAX = VALUE_BYTES_MAX * 11 // 8
"""Limit for the body of a batch, whatever the limit for values is.  The largest value
fits in base64."""
assert BODY_BYTES_MAX > STORED_BYTES_MAX * 4 // 3
DEPTH_MAX = parsing.JSON_DEPTH_MAX + 2
"""Limit for JSON nesting in a batch, whose values are two levels deeper."""
_ELEMENT_ITEMS = ITEMS_MAX // ELEMENTS_MAX
_ETAG = re.compile("[!#-~]+")
_ERROR_INDEX = re.compile(r"\$\[([0-9]+)\]")
_TIMES = {"type": "object", "additionalProperties": {"type": "string"}}
RawTimes: TypeAlias = Annotated[msgspec.Raw, msgspec.Meta(extra_json_schema=_TIMES)]
"""
The undecoded JSON of ``field_expires``.  Its fields are counted first, because decoding
too many would block the reactor.
"""


class KeyWrite(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """
    The JSON object by which a client writes or deletes one key in a batch or a bulk
    load.
    """

    key: str | msgspec.UnsetType = msgspec.UNSET
    key_base64: bytes | msgspec.UnsetType = msgspec.UNSET
    """In place of ``key``: a name of any bytes."""
    db: Database | msgspec.UnsetType = msgspec.UNSET
    """The database, 0 by default.  With it, ``key`` may be any text."""
    value: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    """The value to write: any JSON value, also null."""
    kind: KindName | msgspec.UnsetType = msgspec.UNSET
    """Makes ``value`` a counter, a hash, a set, a sorted set, a list or a stream."""
    length: int | msgspec.UnsetType = msgspec.UNSET
    """The full length of a value with a ``kind``.  The write is refused if it has
    another, so that writing back a part does not lose the rest."""
    last_id: str | msgspec.UnsetType = msgspec.UNSET
    """The greatest id that a stream has had, if that entry was deleted."""
    base64: bytes | msgspec.UnsetType = msgspec.UNSET
    """In place of ``value``: a binary value."""
    content_type: str | msgspec.UnsetType = msgspec.UNSET
    """The media type of a binary value."""
    ttl: Annotated[int, msgspec.Meta(ge=1, le=TTL_S_MAX)] | msgspec.UnsetType = (
        msgspec.UNSET
    )
    """After how many seconds the value expires."""
    expires: str | msgspec.UnsetType = msgspec.UNSET
    """In place of ``ttl``: when it expires, in seconds since the epoch."""
    field_expires: RawTimes | msgspec.UnsetType = msgspec.UNSET
    """When single fields of a hash expire, by their names in ``value``."""
    deleted: bool = False
    """Delete the key; the write must have no value then."""


class BatchWrite(KeyWrite, frozen=True):
    """One write of a batch: ``value``, ``base64``, ``deleted`` or only a condition."""

    if_match: str | msgspec.UnsetType = msgspec.UNSET
    """Only if the key has this ETag; ``*``: any value.  Null is refused: a client that
    has no ETag must not write without a condition by accident."""
    if_none_match: str | msgspec.UnsetType = msgspec.UNSET
    """``*``: only if the key has no value."""


OPTIONS = frozenset(BatchWrite.__struct_fields__) - {
    "key",
    "key_base64",
    "db",
    "kind",
    "length",
    "last_id",
}
"""
Fields of a batch write that a request about one key refuses.  Such a request ignores
the other batch fields, as it does all unknown fields.
"""
_OBJECTS = msgspec.json.Decoder(list[dict[str, msgspec.Raw]])
_LIST = msgspec.json.Decoder(list[msgspec.Raw])
_WRITE = msgspec.json.Decoder(BatchWrite)


def parse_writes(fields: parsing.Fields, *, value_bytes_max: int) -> tuple[Write, ...]:
    """
    Return the writes of a batch.

    :param fields: the fields of the body.
    :raises BadRequest: if there are no writes or too many, a key is there twice, or a
        write is invalid; the error names the first invalid write.
    """
    unknown = fields.keys() - {"writes", "causal_payload"}
    if unknown:
        raise BadRequest(
            f"unknown field {min(unknown)!r}; expected writes and causal_payload"
        )
    try:
        text = fields.get("writes", b"null")
        # Decode as objects first, to fail early on a list of millions of other items.
        _OBJECTS.decode(text)
        items = _LIST.decode(text)
    except msgspec.DecodeError as error:
        index = _ERROR_INDEX.search(str(error))
        if index is None:
            raise BadRequest("writes must be a list of objects") from None
        at = int(index[1])
        raise BadRequest(f"writes[{at}]: expected an object", at=at) from None
    if not 1 <= len(items) <= WRITES_MAX:
        raise BadRequest(f"writes has {len(items)} items; expected 1 to {WRITES_MAX}")
    writes: dict[str, Write] = {}
    items_left = ITEMS_MAX
    for at, item in enumerate(items):
        try:
            write = _parse_write(bytes(item), value_bytes_max)
            if write.key in writes:
                raise BadRequest("this key is in the batch twice")
            items_left -= count_items(write.value)
            if items_left < 0:
                raise TooLarge(
                    f"the values have more than {ITEMS_MAX} fields and members together"
                    f"; an element of a list or stream counts as {_ELEMENT_ITEMS}"
                )
        except KVSError as error:
            raise type(error)(f"writes[{at}]: {error}", at=at) from None
        writes[write.key] = write
    return tuple(writes.values())


def count_items(value: bytes | None) -> int:
    """
    Return the number of items in a CRDT, as an estimate of the time to write it.  Items
    that are slower to write, such as list elements, count several times.
    """
    if chunk := chunk_of(value):
        groups = chunk.groups if isinstance(chunk, SequenceChunk) else ()
        rows = sum([len(one.consumers) + len(one.pending) for _, one in groups])
        count = chunk.end - chunk.before + 2 * rows
        is_slow = is_sequence(value) or is_collection_chunk(value)
        return count * (_ELEMENT_ITEMS if is_slow else 1)
    return int(merges(value))


def check_single(fields: Iterable[str]) -> None:
    """
    Check that a request about one key has no field that only a batch has.

    :raises BadRequest: if it has such a field: ignoring a condition could overwrite a
        value.
    """
    if not OPTIONS.isdisjoint(fields):
        name = min(OPTIONS.intersection(fields))
        raise BadRequest(
            f"{name} is a field of batches; a single write has the headers If-Match, "
            "If-None-Match and KVS-TTL"
        )


def _parse_write(text: bytes, value_bytes_max: int) -> Write:
    members = parsing.parse_json(text, depth_max=None)
    if "etag" in members:
        raise BadRequest("etag is not a field of a write; a condition is if_match")
    try:
        item = _WRITE.decode(text)
    except msgspec.ValidationError as error:
        raise BadRequest(str(error)) from None
    expects = _condition(item)
    key, value = key_of(item), parse_value(item, value_bytes_max)
    if isinstance(value, msgspec.UnsetType):
        if expects is None:
            raise BadRequest("there is neither value nor deleted: true nor a condition")
        return expiring(Write(key, None, expects, checks_only=True), item)
    return expiring(Write(key, value, expects), item)


def expiring(write: Write, item: KeyWrite) -> Write:
    """
    Return a write with the ``ttl`` or ``expires`` that the client has given, if any.

    :raises BadRequest: if it has no value, both fields, or an invalid ``expires``.
    """
    if item.ttl is msgspec.UNSET and item.expires is msgspec.UNSET:
        return write
    if write.value is None:
        raise BadRequest("only a write with a value has a ttl, or expires")
    if isinstance(item.expires, msgspec.UnsetType):
        return msgspec.structs.replace(write, ttl_s=item.ttl)
    if item.ttl is not msgspec.UNSET:
        raise BadRequest("ttl and expires exclude each other")
    expires = min(parse_time(item.expires, "expires"), COUNTER_MAX)
    return msgspec.structs.replace(write, expires=expires)


def parse_value(
    item: KeyWrite, value_bytes_max: int | None, *, offset: int = 0
) -> bytes | msgspec.UnsetType | None:
    """
    Return the value of a write as it is stored.

    :param value_bytes_max: None for a value that a cluster has stored, as in a backup.
    :param offset: how many items or elements were in earlier lines.
    :returns: None if the write deletes; ``UNSET`` if it says nothing about the value.
    :raises KVSError: if it is invalid or too large.
    """
    value = item.value
    if item.kind is not msgspec.UNSET and value is msgspec.UNSET:
        if item.length is not msgspec.UNSET:
            raise _incomplete(kind_named(item.kind), 0, item.length)
        raise BadRequest("only a write with a value has a kind")
    value_kind = kind_named(item.kind) if item.kind else ValueKind.STRING
    if (offset or item.length is not msgspec.UNSET) and value_kind.is_string:
        raise BadRequest("only a hash, set, zset, list or stream has length or offset")
    if item.last_id is not msgspec.UNSET and value_kind is not ValueKind.STREAM:
        raise BadRequest("only a stream has a last_id")
    if item.field_expires is not msgspec.UNSET and value_kind is not ValueKind.HASH:
        raise BadRequest("only a hash has field_expires")
    if not isinstance(item.base64, msgspec.UnsetType):
        if item.deleted or value is not msgspec.UNSET:
            raise BadRequest("value, base64 and deleted: true exclude each other")
        kind = item.content_type
        return parsing.binary_value(
            item.base64,
            content_type=None if isinstance(kind, msgspec.UnsetType) else kind.encode(),
            content_encoding=None,
            bytes_max=value_bytes_max,
        )
    if item.content_type is not msgspec.UNSET:
        raise BadRequest("only a write with base64 has a content_type")
    if isinstance(value, msgspec.UnsetType):
        return None if item.deleted else value
    if item.deleted:
        raise BadRequest("value and deleted: true exclude each other")
    if item.kind and value_kind.is_sequence:
        last = item.last_id or "0"
        chunk = parse_sequence_chunk(
            item.kind, bytes(value), value_bytes_max, last_id=last
        )
        return _pack_if_complete(chunk._replace(before=offset), item)
    if not isinstance(item.kind, msgspec.UnsetType):
        items = parse_collection_chunk(
            item.kind, bytes(value), value_bytes_max, offset=offset
        )
        if not isinstance(times := item.field_expires, msgspec.UnsetType):
            expiries = parse_expiries(item.kind, bytes(times), items.items)
            items = items._replace(expiries=expiries)
        return _pack_if_complete(items, item)
    bytes_max = VALUE_BYTES_MAX if value_bytes_max is None else value_bytes_max
    return parsing.check_value(bytes(value), "value", bytes_max=bytes_max)


def _pack_if_complete(chunk: SequenceChunk | CollectionChunk, item: KeyWrite) -> bytes:
    """
    Encode a value; refuse it if it is empty, or has another ``length``.

    Writing back a part of a large value would lose the rest.
    """
    if item.length is not msgspec.UNSET and item.length != chunk.end:
        raise _incomplete(chunk.kind, chunk.end, item.length)
    if chunk.end == chunk.before and chunk.kind is not ValueKind.STREAM:
        raise BadRequest(
            f"a {item.kind} cannot be empty; to remove it, send deleted: true"
        )
    return chunk.pack()


def _incomplete(kind: ValueKind, count: int, length: int) -> BadRequest:
    units = "elements" if kind.is_sequence else "fields or members"
    return BadRequest(
        f"the value has {count} of {length} {units}; kvs export copies large values "
        "whole, as does kvs watch --all"
    )


def _condition(item: BatchWrite) -> tuple[str, ...] | None:
    if item.if_none_match is not msgspec.UNSET:
        if item.if_none_match != "*" or item.if_match is not msgspec.UNSET:
            raise BadRequest('if_none_match must be "*", without if_match')
        return ()
    if isinstance(item.if_match, msgspec.UnsetType):
        return None
    return parse_expected(item.if_match)


def parse_expected(if_match: str) -> tuple[str, ...]:
    """Convert ``if_match`` to ``Write.expects``; raise ``BadRequest`` if invalid."""
    if if_match == "*":
        return ANY_VALUE
    if not _ETAG.fullmatch(if_match):
        raise BadRequest('if_match must be an ETag without its quotes, or "*"')
    return (if_match,)
