"""
The ids of a stream's entries.

Here an id is one number: the milliseconds in its upper 64 bits, and the sequence number
in its lower 64 bits.  The position (sort key) of an entry begins with its id.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple

from twisted_kvs.commands.replies import RedisError
from twisted_kvs.core.crdt.sequences.positions import LAST_ID

from .sequence import SequenceDraft, SequenceReader
from .tracks import Element

ID_BYTES = 16
PART_MAX, ID_MAX = 2**64 - 1, 2**128 - 1
_ID = re.compile(rb"\s{0,9}\+?([0-9]{1,60})(?:-\s{0,9}\+?([0-9]{1,60}))?")


def parse_id(raw: bytes, sequence_number: int = 0) -> int:
    """Parse ``ms-seq``, or ``ms`` alone, which gets ``sequence_number``."""
    if match := _ID.fullmatch(raw):
        ms, number = int(match[1]), int(match[2] or sequence_number)
        if max(ms, number) <= PART_MAX:
            return ms << 64 | number
    raise RedisError("ERR Invalid stream ID specified as stream command argument")


def parse_bound(raw: bytes, *, is_end: bool) -> int:
    """Parse one end of a range of ids, and return the last id that it includes."""
    if raw in {b"-", b"+"}:
        return ID_MAX if raw == b"+" else 0
    bound = parse_id(raw.removeprefix(b"("), PART_MAX if is_end else 0)
    if raw.startswith(b"("):
        bound += -1 if is_end else 1
    if not 0 <= bound <= ID_MAX:
        raise RedisError(
            f"ERR invalid {'end' if is_end else 'start'} ID for the interval"
        )
    return bound


def id_text(entry_id: int) -> bytes:
    """Return the id of a stream entry as ``ms-seq``."""
    return b"%d-%d" % divmod(entry_id, 2**64)


def id_at(position: bytes) -> int:
    """Return the id of the stream entry at a position."""
    return int.from_bytes(position[:ID_BYTES])


def after(entry_id: int) -> bytes:
    """Return a position just behind all entries with an id."""
    # Tags, which follow the id in a position, begin with a lower byte.
    return entry_id.to_bytes(ID_BYTES) + b"\xff"


def last_id(stream: SequenceReader) -> int:
    """Return the greatest id that a stream has had; 0 if there was none."""
    return max(map(id_at, [stream.items.get(LAST_ID, b""), *stream.edges()]))


def between(
    stream: SequenceReader, low: int, high: int, *, reverse: bool = False
) -> Iterator[Element]:
    """Yield the entries with ids from ``low`` to ``high``, both included."""
    if low > high:
        return iter(())
    start = after(high) if reverse else low.to_bytes(ID_BYTES)
    walked = stream.walk(start, reverse=reverse)
    return takewhile(lambda one: low <= id_at(one.position) <= high, walked)


class Removals(NamedTuple):
    """What was removed from a stream, for ``XINFO``; the later change wins."""

    total: int = 0
    greatest_id: int = 0
    """The greatest id that ``XDEL`` has removed."""

    @classmethod
    def of(cls, stream: SequenceReader) -> Removals:
        packed = stream.items.get(LAST_ID, b"")[ID_BYTES:]
        return cls(int.from_bytes(packed[ID_BYTES:]), id_at(packed))

    def store(self, stream: SequenceDraft, last: int) -> None:
        """Write ``last`` and these numbers into the stream's item ``LAST_ID``."""
        packed = self.greatest_id.to_bytes(ID_BYTES) + self.total.to_bytes(ID_BYTES)
        stream.draft.put({LAST_ID: last.to_bytes(ID_BYTES) + packed * any(self)})


def entries_added(stream: SequenceReader) -> int:
    """Return how many entries a stream has had."""
    return len(stream) + Removals.of(stream).total
