"""Writes a backup as the commands that ``redis-cli --pipe`` reads."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from twisted_kvs.client.backup import RESET
from twisted_kvs.commands.excerpts import Excerpt
from twisted_kvs.commands.streams import id_text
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

    def commands(self, name: bytes, part: Excerpt) -> Iterator[Words]:
        """Yield the commands for a part: the first replaces the key, others append."""
        if not part.before:
            self._last_id = 0
            yield [b"DEL", name]
        if part.kind is ValueKind.LIST:
            yield [b"RPUSH", name, *part.contents]
            return
        for entry_id, (_, fields) in zip(part.ids, part.entries(), strict=True):
            # Both sides of a partition may have used an id; Redis takes it only once.
            self._last_id = max(entry_id, self._last_id + 1)
            yield [b"XADD", name, id_text(self._last_id), *fields]
        if (last_id := max(part.last_id, 1)) > self._last_id:
            # Unlike XSETID, this also creates a stream without entries.
            yield [b"XADD", name, id_text(last_id), b"", b""]
            yield [b"XDEL", name, id_text(last_id)]


def _commands(name: bytes, write: Write, sequences: _Sequences) -> list[Words]:
    """Return the Redis commands that atomically apply one line of a backup."""
    if write.value is None:
        return [[b"DEL", name]]
    content = content_of(write.value)
    kind, items = content.kind, content.items
    at_ms = b"%d" % -(-write.expires // 1000)
    if kind.is_string:
        expiry = [b"PXAT", at_ms] if write.expires else []
        return [[b"SET", name, from_stored(items[ONLY]), *expiry]]
    expire = [[b"PEXPIREAT", name, at_ms]] if write.expires else []
    if kind.is_sequence:
        part = sequences.commands(name, Excerpt.of(write.value))
        return [[b"MULTI"], *part, *expire, [b"EXEC"]]
    if kind is ValueKind.SET:
        add = [b"SADD", name, *items]
    elif kind is ValueKind.HASH:
        add = [b"HSET", name, *[word for pair in items.items() for word in pair]]
    else:
        add = [b"ZADD", name, *[word for pair in items.items() for word in pair[::-1]]]
    return [[b"MULTI"], [b"DEL", name], add, *expire, [b"EXEC"]]
