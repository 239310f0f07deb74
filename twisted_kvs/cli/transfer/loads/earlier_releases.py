"""
Leaves out of a bulk load what the nodes of an earlier release would refuse.

Invariant: a line that is left out becomes a delete or a checkpoint, so an error of the
node still has the number of its line.  A line that cannot be parsed is sent as it is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from twisted_kvs.core.crdt.draft import ITEMS_MAX
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.formats.functions import FUNCTIONS_PROTOCOL, Library
from twisted_kvs.core.keys.databases import is_encoded
from twisted_kvs.core.keys.validation import stored_key
from twisted_kvs.core.values import OCTETS
from twisted_kvs.web.bulk.lines import LINE_BYTES_MAX, LineSplitter

from .migration import LeftOut

RELEASES = {3: "0.1.0", 4: "0.2.0", 5: "0.3.0", 6: "0.4.0"}
"""The releases that cannot hold all keys, by their protocol version."""
_CRDTS, _SEQUENCES = 5, 6
"""``_CRDTS`` is the first protocol version with CRDTs, databases and losing siblings
(the field ``hidden``); ``_SEQUENCES`` is the first with lists."""
_LINE_BYTES = {4: 2**24 + 128 * 1024}
"""The longest line that a release accepts, by protocol version; only for releases whose
values may need longer lines."""
_STORED_BYTES, _FIRST_STORED_BYTES = 2**24, 2**20 + 2
"""Limits for a value with its quotes or media type: up to 0.4.0, and in 0.1.0."""
_COLLECTIONS = "hash", "set", "zset"
_SKIPPED = b'{"type":"checkpoint"}\n'
"""A line that nodes skip; 0.1.0 refuses an empty one."""
_decode = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_list = msgspec.json.Decoder(list[msgspec.Raw]).decode


class _Line(NamedTuple):
    """A line about a key."""

    fields: dict[str, Any]
    db: int
    name: bytes
    kind: str
    offset: int
    size: int


class Downgrade:
    """Rewrites the lines of bulk loads for one earlier release."""

    def __init__(self, protocol: int, leave_out: Callable[[LeftOut], object]) -> None:
        self._protocol, self._leave_out = protocol, leave_out
        self._release = RELEASES.get(protocol, "this release")
        self._buffered: _Line | None = None
        """The line of a hash, set or sorted set, until the next line shows whether the
        value continues."""
        self._has_groups = False

    def pieces(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield one chunk of whole, converted lines for each chunk of the input."""
        splitter = LineSplitter()
        for piece in pieces:
            yield b"".join(map(self._convert, splitter.feed(piece)))
            if splitter.partial_bytes > 2 * LINE_BYTES_MAX:
                break  # The node refuses such a line.
        yield b"".join(map(self._convert, splitter.end())) + self._flush(None)

    def _convert(self, text: bytes) -> bytes:
        name = _library_in(text) if self._protocol < FUNCTIONS_PROTOCOL else None
        if name:
            why = "releases before 0.7.0 have no functions"
            self._leave_out(LeftOut(f"the library {name}", why, 0))
        text = self._without_field_ttls(text) if name is None else _SKIPPED[:-1]
        line = _parse(text) if self._protocol <= max(RELEASES) else None
        before = self._flush(line)
        if line is None:
            return before + text + b"\n"
        if why := self._why_unsupported(line):
            return before + (_SKIPPED if line.offset else self._drop(line, why))
        if line.kind in _COLLECTIONS:
            self._buffered = None if line.offset else line
            return before + _SKIPPED * bool(line.offset)
        return before + self._encode(line)

    def _without_field_ttls(self, text: bytes) -> bytes:
        line = _parse(text) if b'"field_expires"' in text else None
        if line is None:
            return text
        fields = line.fields
        hidden = [*map(_decode, _decode_list(fields.get("hidden", b"[]")))]
        if not [
            x.pop("field_expires") for x in (fields, *hidden) if "field_expires" in x
        ]:
            return text
        key = LeftOut.key(line.db, line.name, "").what
        why = "before 0.8.0 fields do not expire"
        self._leave_out(LeftOut(f"the TTLs of fields of {key}", why, 0))
        return msgspec.json.encode(fields | ({"hidden": hidden} if hidden else {}))

    def _flush(self, next_line: _Line | None) -> bytes:
        buffered, self._buffered = self._buffered, None
        if buffered is None:
            return b""
        if next_line is None or not next_line.offset:
            return self._encode(buffered)
        why = f"{self._release} has no value above {ITEMS_MAX} items or 4 MiB"
        return self._drop(buffered, why)

    def _drop(self, line: _Line, why: str) -> bytes:
        """Report a key, and delete it: an earlier backup may have an older value."""
        self._leave_out(LeftOut.key(line.db, line.name, why))
        if not self._supports_name(line):
            return _SKIPPED
        names = "type", "db", "key", "key_base64"
        fields = {name: line.fields[name] for name in names if name in line.fields}
        return self._encode(line._replace(fields=fields | {"deleted": True}))

    def _why_unsupported(self, line: _Line) -> str:
        """Return why the release cannot hold a key; empty if it can."""
        release = self._release
        if not self._has_kind(line.kind):
            return f"{release} has no {line.kind}"
        if not self._supports_name(line):
            return f"{release} has only the keys of HTTP clients, in database 0"
        is_long = line.size > _LINE_BYTES.get(self._protocol, line.size)
        is_first = self._protocol == min(RELEASES)
        limit = _FIRST_STORED_BYTES if is_first else _STORED_BYTES
        if is_long or (not line.kind and _stored_bytes(line.fields) > limit):
            return f"the value is too large for {release}"
        return ""

    def _supports_name(self, line: _Line) -> bool:
        return self._protocol >= _CRDTS or not is_encoded(
            stored_key(line.db, line.name)
        )

    def _has_kind(self, kind: str) -> bool:
        first = _SEQUENCES if kind in ("list", "stream") else _CRDTS
        return not kind or self._protocol >= first

    def _encode(self, line: _Line) -> bytes:
        """Return a line without the parts that the release lacks."""
        fields, key = dict(line.fields), LeftOut.key(line.db, line.name, "").what
        had_group, self._has_groups = self._has_groups, "group" in fields
        if fields.pop("group", None) is not None:
            if had_group and line.offset:
                return _SKIPPED
            why = f"{self._release} has none"
            self._leave_out(LeftOut(f"the consumer groups of {key}", why, 0))
        if self._protocol < _CRDTS:
            fields.pop("omitted", None)
            fields.pop("db", None)
        if "hidden" in fields:
            hidden = _decode_list(fields.pop("hidden"))
            supported = [x for x in hidden if self._has_kind(_kind(_decode(x)))]
            if supported and self._protocol >= _CRDTS:
                fields["hidden"] = supported
            if hidden != fields.get("hidden", []):
                why = f"{self._release} cannot import them; reads do not show them"
                self._leave_out(LeftOut(f"concurrent versions of {key}", why, 0))
        return msgspec.json.encode(fields) + b"\n"


def _library_in(text: bytes) -> str | None:
    """
    Return the name of the library of functions in a line; empty if the line deletes a
    library, and None if it is about something else.
    """
    try:
        library = msgspec.json.decode(text, type=Library)
    except (ValueError, RecursionError):
        return None
    return library.name if library.code else ""


def _parse(text: bytes) -> _Line | None:
    try:
        fields = _decode(text)
        if "key" in fields:
            name = msgspec.json.decode(fields["key"], type=str).encode()
        else:
            name = msgspec.json.decode(fields["key_base64"], type=bytes)
        db, offset = (int(bytes(fields.get(one, b"0"))) for one in ("db", "offset"))
        stored_key(db, name)
        for raw in _decode_list(fields.get("hidden", b"[]")):
            _kind(_decode(raw))
        return _Line(fields, db, name, _kind(fields), offset, len(text))
    except (msgspec.MsgspecError, KVSError, KeyError, ValueError, RecursionError):
        return None


def _stored_bytes(fields: dict[str, msgspec.Raw]) -> int:
    if "base64" not in fields:
        return len(fields.get("value", b""))
    content = bytes(fields["base64"]).strip(b'"=')
    return len(content) * 3 // 4 + len(fields.get("content_type", f'"{OCTETS}"'))


def _kind(fields: dict[str, msgspec.Raw]) -> str:
    kind = msgspec.json.decode(fields.get("kind", b'""'), type=str)
    return kind.removesuffix("+base64")
