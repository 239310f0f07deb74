"""
Parse the body of a bulk load: lines, each with a JSON object.

The lines of ``GET /v1/watch`` are valid here, and so are the lines of a backup.  Their
metadata, such as ``timestamp``, is ignored.  But an ``etag`` shows that a cluster has
already stored the value.  This cluster then accepts the value even above its own size
limit.  It also accepts the losing siblings in the field ``hidden`` above that limit.  A
line with a ``type`` or a ``db`` may have any name as its ``key``.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping
from typing import Annotated, NamedTuple

import msgspec

from twisted_kvs.commands.list_chunks import SequenceChunk
from twisted_kvs.core.errors import BadRequest, KVSError, TooLarge, UnsupportedBody
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.messages.requests import HIDDEN_MAX, Hidden, Write
from twisted_kvs.core.values import VALUE_BYTES_MAX
from twisted_kvs.web.messages import parsing
from twisted_kvs.web.messages.batches import KeyWrite, RawTimes, expiring, parse_value
from twisted_kvs.web.messages.kinds import KindName
from twisted_kvs.web.messages.names import key_of

from .group_lines import GROUP_BYTES_MAX, GroupPart

LINES = b"application/x-ndjson"
LINE_BYTES_MAX = VALUE_BYTES_MAX * 4 // 3 + 128 * 1024
"""Limit for a line of a bulk load.  It fits the longest line of the change feed: the
largest value of a Redis client, in base64."""
MOVED = b'"moved"'
"""The ETag that ``kvs import`` gives the keys of another store, such as Redis."""


class BulkLine(KeyWrite, frozen=True):
    """A line of a bulk load that writes or deletes one key."""

    offset: Annotated[int, msgspec.Meta(ge=0)] = 0
    """How many fields, members or elements of the value were in earlier lines; above 0,
    this line adds to them."""
    group: GroupPart | None = None
    """Adds to a stream a consumer group, or a further part of one.  For ``offset`` it
    counts as an element."""
    type: str = ""
    etag: msgspec.Raw = msgspec.Raw()
    timestamp: msgspec.Raw = msgspec.Raw()
    node_id: msgspec.Raw = msgspec.Raw()
    siblings: msgspec.Raw = msgspec.Raw()
    omitted: msgspec.Raw = msgspec.Raw()
    hidden: Annotated[tuple[msgspec.Raw, ...], msgspec.Meta(max_length=HIDDEN_MAX)] = ()


class HiddenWrite(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """
    A concurrent version that has lost, from the list ``hidden`` in a line of a bulk
    load.  Its fields mean the same as those of an ordinary write (``KeyWrite``).
    """

    value: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    kind: KindName | msgspec.UnsetType = msgspec.UNSET
    length: int | msgspec.UnsetType = msgspec.UNSET
    last_id: str | msgspec.UnsetType = msgspec.UNSET
    base64: bytes | msgspec.UnsetType = msgspec.UNSET
    content_type: str | msgspec.UnsetType = msgspec.UNSET
    expires: str | msgspec.UnsetType = msgspec.UNSET
    field_expires: RawTimes | msgspec.UnsetType = msgspec.UNSET
    deleted: bool = False


class KeyVersions(NamedTuple):
    """A parsed line of a bulk load: the winning write, and its losing siblings."""

    write: Write
    hidden: tuple[Hidden, ...]
    etag: bytes
    """As JSON; empty if no cluster has stored the value."""


_LINE = msgspec.json.Decoder(BulkLine)
_HIDDEN = msgspec.json.Decoder(HiddenWrite)


def check_type(headers: Mapping[bytes, bytes]) -> None:
    """Raise ``UnsupportedBody`` unless a body has lines of JSON."""
    content_type = headers.get(b"content-type", b"")
    if parsing.parse_type(content_type, headers.get(b"content-encoding")) != LINES:
        raise UnsupportedBody(
            f"this Content-Type is not supported; use {LINES.decode()}"
        )


def parse_import_id(headers: Mapping[bytes, bytes]) -> str:
    """
    Return the id in ``KVS-Import``, which all loads of one import share; empty if the
    header is missing.
    """
    text = headers.get(b"kvs-import", b"")
    if not re.fullmatch(rb"[0-9A-Za-z-]{0,64}", text):
        raise BadRequest("KVS-Import: expected up to 64 letters, digits or hyphens")
    return text.decode()


def check_line_nesting(text: bytes) -> Iterator[None]:
    """Check that no value is nested too deeply; like ``parsing.check_nesting``."""
    try:
        yield from parsing.check_nesting(text)
    except BadRequest as too_deep:
        # Allow two more levels for ``hidden``, whose values are in objects in a list.
        try:
            yield from parsing.check_nesting(text, parsing.JSON_DEPTH_MAX + 2)
            members = parsing.parse_json(text.removeprefix(BOM_UTF8), depth_max=None)
        except BadRequest:
            raise too_deep from None
        yield from parsing.check_nesting(b"[%b]" % bytes(members.get("value", b"")))


def parse_line(
    text: bytes, *, first: bool, value_bytes_max: int
) -> KeyVersions | Library | None:
    """
    Parse a line of a bulk load; None if it is empty or writes nothing.

    :param text: a line that ``check_line_nesting`` has accepted.
    :param first: whether it is the first line.
    :param value_bytes_max: limit for a value without an ``etag``.
    :raises KVSError: if it is invalid.
    """
    text = text.removeprefix(BOM_UTF8).strip()
    if not text:
        return None
    members = parsing.parse_json(text, depth_max=None, subject="the line")
    kind = bytes(members.get("type", b'"key"'))
    if kind == b'"checkpoint"':
        return None
    if kind == b'"reset"':
        if first:
            return None
        raise BadRequest(
            "a reset makes all lines before it obsolete; send only what follows the "
            "last reset"
        )
    if kind not in {b'"key"', b'"library"'}:
        raise BadRequest("type must be key, library, reset or checkpoint")
    if "group_count" in members:
        raise BadRequest(
            "the line lacks the consumer groups of its stream; kvs export copies them, "
            "as does kvs watch --all"
        )
    if (size := len(members.get("group", b""))) > GROUP_BYTES_MAX:
        raise TooLarge(f"group has {size} bytes; the limit is {GROUP_BYTES_MAX}")
    try:
        if kind == b'"library"':
            return msgspec.json.decode(text, type=Library)
        item = _LINE.decode(text)
    except msgspec.ValidationError as error:
        raise BadRequest(str(error)) from None
    key = key_of(item, any_name=bool(item.type))
    write = _write_of(key, item, None if item.etag else value_bytes_max)
    hidden = _hidden_of(item, write) if item.hidden else ()
    return KeyVersions(write, hidden, bytes(item.etag))


def _write_of(key: str, item: KeyWrite, value_bytes_max: int | None) -> Write:
    offset = item.offset if isinstance(item, BulkLine) else 0
    value = parse_value(item, value_bytes_max, offset=offset)
    if isinstance(value, msgspec.UnsetType):
        raise BadRequest("there is neither value nor deleted: true")
    if isinstance(item, BulkLine) and item.group:
        if not (value and item.last_id):
            raise BadRequest("only a stream with a last_id has a group")
        value = SequenceChunk.of(value)._replace(groups=(item.group.parse(),)).pack()
    return expiring(Write(key, value), item)


def _hidden_of(item: BulkLine, winner: Write) -> tuple[Hidden, ...]:
    hidden = []
    for at, text in enumerate(item.hidden):
        try:
            parsing.parse_json(bytes(text), depth_max=None, subject="it")
            fields = msgspec.structs.asdict(_HIDDEN.decode(text))
            write = _write_of(winner.key, KeyWrite(**fields), None)
        except (KVSError, msgspec.ValidationError) as error:
            kind = type(error) if isinstance(error, KVSError) else BadRequest
            raise kind(f"hidden[{at}]: {error}") from None
        hidden.append(Hidden(write.value, write.expires))
    size = len(winner.value or b"") + sum(len(one.value or b"") for one in hidden)
    if hidden and size > VALUE_BYTES_MAX:
        raise TooLarge(
            f"the versions have {size} bytes together; the limit is {VALUE_BYTES_MAX}"
        )
    return tuple(hidden)


class LineSplitter:
    """Splits a body into lines, which may arrive in any number of pieces."""

    def __init__(self) -> None:
        self._partial_line: list[bytes] = []
        self.partial_bytes = 0
        """The length of the incomplete line at the end of the input so far."""

    def feed(self, data: bytes) -> list[bytes]:
        """Return the lines that end in ``data``, without their ends."""
        start, newline, remaining = data.partition(b"\n")
        self._partial_line.append(start)
        self.partial_bytes += len(start)
        if not newline:
            return []
        lines = [b"".join(self._partial_line), *remaining.split(b"\n")]
        last = lines.pop()
        self._partial_line, self.partial_bytes = [last], len(last)
        return lines

    def end(self) -> list[bytes]:
        """Return the last line, if the body does not end with a line break."""
        return [b"".join(self._partial_line)] if self.partial_bytes else []
