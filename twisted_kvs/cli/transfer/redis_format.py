"""Writes a backup as the commands that ``redis-cli --pipe`` reads."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from twisted_kvs.client.backup import RESET
from twisted_kvs.commands.excerpts import Excerpt, part_of
from twisted_kvs.commands.sequences.copies import GroupCopy
from twisted_kvs.commands.sequences.stream_ids import id_at, id_text
from twisted_kvs.core.crdt.contents import ONLY, ValueKind, content_of
from twisted_kvs.core.databases import database_and_name
from twisted_kvs.core.errors import Unanswered
from twisted_kvs.core.messages.requests import Write
from twisted_kvs.core.values import VALUE_BYTES_MAX, from_stored
from twisted_kvs.web.bulk_lines import parse_line

from .redis_connection import Words, encode_command


def as_commands(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """
    Convert each chunk of a backup to the RESP commands that recreate it in Redis.

    :raises Unanswered: if the backup begins anew: deleted keys would stay in Redis.
    """
    selected, sequences = None, _Sequences()
    for number, piece in enumerate(pieces):
        if number and piece.startswith(RESET):
            raise Unanswered("the node has begun the export anew; run it again")
        commands: list[Words] = []
        for line in piece.split(b"\n"):
            if found := parse_line(line, first=True, value_bytes_max=VALUE_BYTES_MAX):
                database, name = database_and_name(found.write.key)
                if database != selected:
                    selected = database
                    commands.append([b"SELECT", b"%d" % database])
                commands += _commands(name, found.write, sequences)
        yield b"".join(map(encode_command, commands))


class _Sequences:
    """Converts the consecutive parts of lists and streams."""

    def __init__(self) -> None:
        self._last_id = 0
        self._groups: set[bytes] = set()
        self._moved: dict[int, list[int]] = {}
        """The ids in Redis of the entries that could not keep theirs."""

    def commands(self, name: bytes, part: Excerpt) -> Iterator[Words]:
        """Yield the commands that append a part."""
        if not part.before:
            self._last_id, self._groups, self._moved = 0, set(), {}
        if part.kind is ValueKind.LIST:
            yield [b"RPUSH", name, *part.contents]
            return
        for entry_id, (_, fields) in zip(part.ids, part.entries(), strict=True):
            # Both sides of a partition may have used an id; Redis takes it only once.
            self._last_id = max(entry_id, self._last_id + 1)
            if self._last_id != entry_id:
                self._moved.setdefault(entry_id, []).append(self._last_id)
            yield [b"XADD", name, id_text(self._last_id), *fields]
        if (last_id := max(part.last_id, 1)) > self._last_id:
            # Unlike XSETID, this also creates a stream without entries.
            yield [b"XADD", name, id_text(last_id), b"", b""]
            yield [b"XDEL", name, id_text(last_id)]
            self._last_id = last_id
        for group, copy in part.groups:
            yield from self._group(name, group, copy)

    def _group(self, name: bytes, group: bytes, copy: GroupCopy) -> Iterator[Words]:
        if group not in self._groups:
            self._groups.add(group)
            # Redis 6.2 does not know ENTRIESREAD.
            yield [b"XGROUP", b"CREATE", name, group, id_text(id_at(copy.last))]
        for consumer in copy.consumers:
            yield [b"XGROUP", b"CREATECONSUMER", name, group, consumer.name]
        for at, one in copy.pending.items():
            ids = map(id_text, [id_at(at), *self._moved.get(id_at(at), ())])
            yield [
                *(
                    b"XCLAIM",
                    name,
                    group,
                    one.consumer,
                    b"0",
                    *ids,
                    b"FORCE",
                    b"JUSTID",
                ),
                *(b"TIME", b"%d" % one.delivered_ms),
                *(b"RETRYCOUNT", b"%d" % one.deliveries),
            ]


def _commands(name: bytes, write: Write, sequences: _Sequences) -> list[Words]:
    """Return the Redis commands that atomically apply one line of a backup."""
    if write.value is None:
        return [[b"DEL", name]]
    part, at_ms = part_of(write.value), b"%d" % -(-write.expires // 1000)
    if part is None:
        text = from_stored(content_of(write.value).items[ONLY])
        return [[b"SET", name, text, *([b"PXAT", at_ms] if write.expires else [])]]
    commands: list[Words] = [] if part.before else [[b"DEL", name]]
    if isinstance(part, Excerpt):
        commands += sequences.commands(name, part)
    elif part.kind is ValueKind.SET:
        commands.append([b"SADD", name, *part.items])
    elif part.kind is ValueKind.HASH:
        commands.append([b"HSET", name, *chain(*part.items.items())])
    else:
        commands.append([b"ZADD", name, *chain(*map(reversed, part.items.items()))])
    expire = [[b"PEXPIREAT", name, at_ms]] if write.expires else []
    return [[b"MULTI"], *commands, *expire, [b"EXEC"]]
