"""
Reads a list or stream of a running Redis, one range (page) at a time.

Redis reads a list only by index.  So each page checks that the element before it still
has its index, and the import reports a list that has shifted.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.msgpack import encode

from twisted_kvs.commands.families.streams import STREAM
from twisted_kvs.commands.list_chunks import (
    ELEMENTS_MAX,
    SEQUENCE_CHUNK_BYTES,
    SequenceChunk,
)
from twisted_kvs.commands.sequences.sequence import ELEMENT_BYTES_MAX
from twisted_kvs.commands.sequences.stream_ids import id_text, parse_id
from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.transfer.redis_connection import Ask, Refusal

from .consumer_groups import SourceGroups

FIRST_COUNT = 50
"""How many elements the first read asks for; their size decides the next count."""


class SourceSequence:
    """One list or stream of the Redis from which keys are imported."""

    def __init__(self, ask: Ask, name: bytes, kind: ValueKind, length: int) -> None:
        """
        :param ask: pipelines commands, and yields their replies.
        :param length: the most elements to read, even if clients push more meanwhile.
        """
        self._ask, self._name, self._kind, self._length = ask, name, kind, length
        self._groups: SourceGroups | None = None
        self.flaws: dict[str, None] = {}
        """Why the copy is not exact; final when ``parts`` is exhausted."""

    def inspect(self, ask: Ask) -> None:
        """
        Read a stream's last id, and let ``parts`` read its consumer groups.

        :param ask: yields every error of Redis as a ``Refusal``.
        """
        self._groups = SourceGroups(ask, self._name, self.flaws)

    def parts(self) -> Iterator[SequenceChunk]:
        """
        Yield the elements in chunks; the field ``after`` is 0 only in the last chunk.
        """
        part, size = SequenceChunk(self._kind, [], []), 0
        for entry_id, content in self._elements():
            if len(part.contents) == ELEMENTS_MAX or size >= SEQUENCE_CHUNK_BYTES:
                yield part._replace(after=1)
                part, size = SequenceChunk(self._kind, [], [], before=part.end), 0
            part.contents.append(content)
            size += len(content)
            if entry_id:
                part.ids.append(entry_id)
        if self._groups is not None:
            end = max([self._groups.last_id, *part.ids[-1:]])
            part = part._replace(last_id=end)
            for group in self._groups.parts(end):
                if part.end:
                    yield part._replace(after=1)
                part = SequenceChunk(STREAM, [], [], end, part.end, groups=(group,))
        if part.contents or self._kind is STREAM:
            yield part

    def _elements(self) -> Iterator[tuple[int, bytes]]:
        """Yield each element's id, which is 0 in a list, and its content."""
        offset, count, last = 0, FIRST_COUNT, (0, b"")
        while offset < self._length:
            count = min(count, self._length - offset)
            page = self._page(offset, count, last)
            if page is None and count > 1:
                count = max(count // 10, 1)
                continue
            sizes = [len(content) for _, content in page or ()]
            if page is None or max(sizes, default=0) > ELEMENT_BYTES_MAX:
                why = f"the copy ends before an element above {ELEMENT_BYTES_MAX} bytes"
                self.flaws[why] = None
                return
            yield from page
            if len(page) < count:
                return
            offset, last = offset + count, page[-1]
            count = min(
                1 + count * SEQUENCE_CHUNK_BYTES // (1 + sum(sizes)), ELEMENTS_MAX
            )

    def _page(
        self, offset: int, count: int, last: tuple[int, bytes]
    ) -> list[tuple[int, bytes]] | None:
        """Return the elements that follow ``last``; None if they are too large."""
        name = self._name
        if self._kind is STREAM:
            start = id_text(last[0] + 1)
            [reply] = self._ask(
                [[b"XRANGE", name, start, b"+", b"COUNT", b"%d" % count]]
            )
        else:
            span = [b"LRANGE", name, b"%d" % offset, b"%d" % (offset + count - 1)]
            check = [[b"LINDEX", name, b"%d" % (offset - 1)]] if offset else []
            reply, *before = self._ask([span, *check])
            if before and before != [last[1]]:
                why = "it has changed while it was read; stop its clients"
                self.flaws[why] = None
        if isinstance(reply, Refusal):
            self.flaws[reply.message] = None
            return []
        if isinstance(reply, TooLarge):
            return None
        if self._kind is STREAM:
            return [(parse_id(text), encode(fields)) for text, fields in reply]
        return [(0, content) for content in reply]
