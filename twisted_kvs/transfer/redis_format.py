"""Writes a backup as the commands that ``redis-cli --pipe`` reads."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from tempfile import SpooledTemporaryFile

from twisted_kvs.client.backup import RESET
from twisted_kvs.commands.collection_chunks import CollectionChunk
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.commands.sequences.copies import FlatGroup
from twisted_kvs.commands.sequences.stream_ids import ID_BYTES, id_at, id_text
from twisted_kvs.core.crdt.contents import ONLY, ValueKind, content_of
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.keys.link_rules import RECORDS
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.values import VALUE_BYTES_MAX, from_stored
from twisted_kvs.transfer.live.comparison import addition_commands
from twisted_kvs.web.bulk.lines import parse_line

from .backups.files import in_pieces
from .live.list_repairs import MEMORY_BYTES
from .live.stream_repairs import PLACEHOLDER, creation_commands
from .redis_connection import Words, encode_command


def as_commands(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """
    Convert the chunks of a backup to the RESP commands that recreate it in Redis.

    :raises Unanswered: if the backup begins anew: deleted keys would stay in Redis.
    """
    return in_pieces(map(encode_command, _commands(pieces)))


def _lines(
    pieces: Iterable[bytes], libraries: list[Library]
) -> Iterator[tuple[int, Write, SequenceChunk | CollectionChunk | None]]:
    """
    Yield each line about a key, with a number that all lines of one value share.
    Append the libraries to ``libraries``.  Leave out the state of links, which a node
    with a link would refuse.
    """
    value_number = 0
    for number, piece in enumerate(pieces):
        if number and piece.startswith(RESET):
            raise Unanswered("the node has begun the export anew; run it again")
        for line in piece.split(b"\n"):
            parsed = parse_line(line, first=True, value_bytes_max=VALUE_BYTES_MAX)
            if isinstance(parsed, Library):
                libraries.append(parsed)
            elif parsed and not parsed.write.key.startswith(RECORDS):
                part = chunk_of(parsed.write.value)
                value_number += part is None or not part.before
                yield value_number, parsed.write, part


def _commands(pieces: Iterable[bytes]) -> Iterator[Words]:
    selected, libraries = None, list[Library]()
    for _, lines in groupby(_lines(pieces, libraries), key=lambda line: line[0]):
        _, write, first = next(remaining := iter(lines))
        database, name = database_and_name(write.key)
        if database != selected:
            selected = database
            yield [b"SELECT", b"%d" % database]
        at_ms = b"%d" % -(-write.expires // 1000)
        if write.value is None:
            yield [b"DEL", name]
        elif first is None:
            text = from_stored(content_of(write.value).items[ONLY])
            yield [b"SET", name, text, *([b"PXAT", at_ms] if write.expires else [])]
        else:
            parts = chain([first], (part for _, _, part in remaining if part))
            yield from ([b"MULTI"], [b"DEL", name])
            for number, commands in enumerate(_additions(name, first.kind, parts)):
                # Each part is a transaction, so a small value is written atomically.
                yield from ([b"EXEC"], [b"MULTI"]) if number else ()
                yield from commands
            yield from [[b"PEXPIREAT", name, at_ms]] if write.expires else []
            yield [b"EXEC"]
    yield from map(Library.command, libraries)


def _additions(
    name: bytes, kind: ValueKind, parts: Iterable[SequenceChunk | CollectionChunk]
) -> Iterator[Iterable[Words]]:
    """Yield the commands that add each part of a value."""
    if kind is ValueKind.STREAM:
        yield from _Stream(name).additions(
            x for x in parts if isinstance(x, SequenceChunk)
        )
        return
    for part in parts:
        items = part.contents if isinstance(part, SequenceChunk) else part
        yield addition_commands(name, items)


class _Stream:
    """
    Converts the parts of one stream.

    A pending entry that the stream no longer has needs a placeholder among the entries.
    A backup has the consumer groups last, so all parts first go to a temporary file.
    """

    def __init__(self, name: bytes) -> None:
        self._name, self._last_id = name, 0
        self._groups: set[bytes] = set()
        self._new_ids: dict[int, list[int]] = {}
        """The ids in Redis of the entries that could not keep their ids."""
        self._pending: Iterator[int] = iter(())
        self._next_pending: int | None = 0
        self._placeholders = bytearray()

    def additions(self, parts: Iterable[SequenceChunk]) -> Iterator[Iterable[Words]]:
        """Yield the commands for each part; consume them before the next."""
        pending: dict[bytes, bytearray] = {}
        with SpooledTemporaryFile(MEMORY_BYTES) as file:
            sizes = []
            for part in parts:
                sizes.append(file.write(part.pack()))
                for group, copy in part.groups:
                    pending.setdefault(group, bytearray()).extend(chain(*copy.pending))
            self._pending = heapq.merge(*map(_ids, pending.values()))
            file.seek(0)
            for size in sizes:
                yield self._part(SequenceChunk.of(file.read(size)))
        if placeholders := self._placeholders:
            yield ([b"XDEL", self._name, id_text(at)] for at in _ids(placeholders))

    def _part(self, part: SequenceChunk) -> Iterator[Words]:
        name = self._name
        if not (part.before or part.contents):
            yield from creation_commands(name)
        for entry_id, (_, fields) in zip(part.ids, part.entries(), strict=True):
            yield from self._placeholders_before(entry_id)
            # Renumber duplicates: both sides of a partition may have used an id.
            self._last_id = max(entry_id, self._last_id + 1)
            if self._last_id != entry_id:
                self._new_ids.setdefault(entry_id, []).append(self._last_id)
            yield [b"XADD", name, id_text(self._last_id), *fields]
        yield from self._placeholders_before(part.last_id + 1)
        if part.last_id > self._last_id:
            self._last_id = part.last_id
            yield [b"XSETID", name, id_text(part.last_id)]
        for group, copy in part.groups:
            yield from self._group(group, copy)

    def _placeholders_before(self, stop: int) -> Iterator[Words]:
        while (at := self._next_pending) is not None and at < stop:
            if at > self._last_id:
                self._last_id = at
                self._placeholders += at.to_bytes(ID_BYTES)
                yield [b"XADD", self._name, id_text(at), *PLACEHOLDER]
            self._next_pending = next(self._pending, None)

    def _group(self, group: bytes, copy: FlatGroup) -> Iterator[Words]:
        name = self._name
        if group not in self._groups:
            self._groups.add(group)
            # Omit ENTRIESREAD, which Redis 6.2 does not know.
            yield [b"XGROUP", b"CREATE", name, group, id_text(id_at(copy.last))]
        for consumer in copy.consumers:
            yield [b"XGROUP", b"CREATECONSUMER", name, group, consumer.name]
        for at, entry in copy.pending.items():
            ids = map(id_text, [id_at(at), *self._new_ids.get(id_at(at), ())])
            yield [
                *(b"XCLAIM", name, group, entry.consumer, b"0", *ids),
                *(b"FORCE", b"JUSTID", b"TIME", b"%d" % entry.delivered_ms),
                *(b"RETRYCOUNT", b"%d" % entry.deliveries),
            ]


def _ids(packed: bytearray) -> Iterator[int]:
    for at in range(0, len(packed), ID_BYTES):
        yield int.from_bytes(packed[at : at + ID_BYTES])
