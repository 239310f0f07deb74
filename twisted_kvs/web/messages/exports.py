"""
Encodes the backup of ``GET /v1/export`` as the lines of a bulk load.

Invariant: only a complete backup ends with a live checkpoint.  One that fails after its
first line ends with an error line, which no import accepts.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple, cast

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import SequenceChunk
from twisted_kvs.commands.replies import unpack_reply
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.messages.exports import ExportBatch, ExportOpened, Part
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.requests.export.exports import Export
from twisted_kvs.web.api import Stream

from .bodies import (
    CheckpointLine,
    KeyLine,
    Optional,
    ResetLine,
    format_times,
    line_of,
    to_json,
)
from .commands import json_of_reply
from .feed import LINES
from .kinds import show_collection, show_sequence

_encode = msgspec.json.Encoder().encode


class PartLine(KeyLine, frozen=True, kw_only=True):
    """A line with a part of a large value; see ``BulkLine`` for its own fields."""

    offset: Optional[int] = UNSET
    group: Optional[dict[str, object]] = UNSET


class ErrorLine(msgspec.Struct, frozen=True, tag_field="type", tag="error"):
    """The last line of a backup that has failed."""

    code: str
    msg: str


class BackupPiece(NamedTuple):
    """Some lines of a backup."""

    lines: bytes
    is_last: bool


def piece_of(batch: ExportBatch, *, with_libraries: bool = True) -> BackupPiece:
    """Return the lines of a batch."""
    lines = [
        # Replace line breaks; they occur only as whitespace in a stored JSON value,
        # since strings escape them.
        _encode(_part_line(entry, part) if part else line_of(entry))
        .replace(b"\n", b" ")
        .replace(b"\r", b" ")
        for entry, part in batch.entries
    ]
    lines += map(_encode, batch.libraries if with_libraries else ())
    return BackupPiece(b"\n".join([*lines, b""]), batch.is_last)


def _part_line(entry: Entry, part: Part) -> PartLine:
    kind = ValueKind(part.kind)
    if kind.is_sequence:
        ids, last_id = [*map(int.from_bytes, part.names)], int.from_bytes(part.last_id)
        shown = show_sequence(SequenceChunk(kind, part.contents, ids, last_id))
    else:
        items = dict(zip(part.names, part.contents, strict=True))
        shown = show_collection(CollectionChunk(kind, items, expiries=part.expiries))
    line = replace(
        cast(PartLine, line_of(entry, PartLine)),
        kind=shown.kind,
        value=msgspec.Raw(shown.value),
        last_id=shown.last_id if part.last_id else UNSET,
        field_expires=format_times(shown.expiries) or UNSET,
        offset=part.offset or UNSET,
    )
    if not part.group:
        return line
    words = cast(list[str], json_of_reply(unpack_reply(part.group)))
    return replace(line, group=dict(zip(words[::2], words[1::2], strict=True)))


class BackupChunks:
    """The body of a backup, as ``Chunks``."""

    def __init__(
        self,
        opened: ExportOpened,
        read: Callable[[], Awaitable[BackupPiece]],
        close: Callable[[], None],
    ) -> None:
        self._opened, self._read, self.close = opened, read, close
        self._has_begun = self._has_ended = False

    async def next(self) -> bytes | None:
        if self._has_ended:
            return None
        opened = self._opened
        try:
            lines, self._has_ended = await self._read()
        except KVSError as error:
            self._has_ended = True
            return to_json(ErrorLine(error.code, str(error)))
        if opened.reset and not self._has_begun:
            # An import from a pipe learns the prefix from the first checkpoint.
            start = b"" if self._has_ended else self._checkpoint(live=False)
            lines = to_json(ResetLine()) + start + lines
        self._has_begun = True
        if self._has_ended:
            return lines + self._checkpoint(live=True)
        # An empty line shows that the node works, while it finds no keys.
        return lines or b"\n"

    def _checkpoint(self, *, live: bool) -> bytes:
        opened = self._opened
        line = CheckpointLine(
            checkpoint=opened.checkpoint if live else opened.start,
            live=live,
            causal_payload=opened.token,
            stale=opened.stale or UNSET,
        )
        return to_json(line)


def stream_of(export: Export) -> Stream:
    """Return the answer for the backup of one group."""

    async def read() -> BackupPiece:
        return piece_of(await export.next())

    return Stream(BackupChunks(export.opened, read, export.close), LINES)
