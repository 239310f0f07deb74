"""
Compares a long list in two stores, and writes only what differs.

Both lists are read whole, since neither store says which elements have changed.  Memory
holds a digest of each element; the source's elements wait in a temporary file.
"""

from __future__ import annotations

import secrets
from array import array
from collections.abc import Iterator
from tempfile import SpooledTemporaryFile
from typing import IO

from twisted_kvs.transfer.redis_connection import Words

from .key_reader import PAGE_BYTES, PAGE_ITEMS, KeyReader, Pager, Repairs
from .list_edits import MATCH_MIN, Edit, edits

MEMORY_BYTES = 16 * 2**20
"""The memory for the source's elements; further ones go to a temporary file."""


class _Elements:
    """The elements of the source's list, by index."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._starts = file, array("q", [0])
        self.digests = array("q")

    def extend(self, page: list[bytes]) -> None:
        self._file.write(b"".join(page))
        # Python's hash has 64 bits, and a random key in each process.
        self.digests.extend(map(hash, page))
        for element in page:
            self._starts.append(self._starts[-1] + len(element))

    def __getitem__(self, at: int) -> bytes:
        self._file.seek(self._starts[at])
        return self._file.read(self._starts[at + 1] - self._starts[at])

    def batches(self, indexes: range) -> Iterator[list[bytes]]:
        batch: list[bytes] = []
        size = 0
        for at in indexes:
            batch.append(self[at])
            size += len(batch[-1])
            if len(batch) == PAGE_ITEMS or size >= PAGE_BYTES or at == indexes[-1]:
                yield batch
                batch, size = [], 0


def list_repairs(source: KeyReader, target: KeyReader) -> Repairs:
    """Yield the repairs of a list; the target has a list, or no value."""
    with SpooledTemporaryFile(MEMORY_BYTES) as file:
        new, old = _Elements(file), array("q")
        for page in list_pages(source):
            new.extend(page)
            yield []
        for page in list_pages(target):
            old.extend(map(hash, page))
            yield []
        # Edit from the right, so that the indexes of the other edits stay valid.
        for edit in reversed(edits(old, new.digests)):
            yield from _commands(source.name, edit, new, len(old))


def list_pages(reader: KeyReader) -> Iterator[list[bytes]]:
    """
    Yield the elements of a list in pages, one for each ``LRANGE``.

    Pushes and pops at the left end shift the indexes, so pages overlap, and each page
    continues behind the last elements of the previous page.  The overlap only reduces
    the repairs.  It need not be exact, because a list that changes is compared again.
    """
    pager, at, last = Pager(reader), 0, list[bytes]()
    # Limit the read: a list that grows as fast as it is read would never end.
    remaining = 2 * reader.ask(b"LLEN", reader.name)

    def first(count: int) -> int:
        return max(at - 1 - count // 4, 0)

    def command(count: int) -> Words:
        return [b"LRANGE", reader.name, b"%d" % first(count), b"%d" % (at + count - 1)]

    while remaining > 0:
        page, count = pager.read(command)
        start = first(count)
        skip = _index_after(last[start - at :] if at else [], page, at - start)
        yield page[skip:]
        if len(page) < at + count - start:
            return
        at, last, remaining = at + count, page[-2 * MATCH_MIN :], remaining - count


def _index_after(overlap: list[bytes], page: list[bytes], expected: int) -> int:
    """Return the index after the match of ``overlap`` nearest to ``expected``."""
    if page[expected - len(overlap) : expected] == overlap:
        return expected
    ends = range(len(overlap), len(page) + 1)
    matches = [end for end in ends if page[end - len(overlap) : end] == overlap]
    return min(matches, key=lambda end: abs(end - expected), default=expected)


def _commands(name: bytes, edit: Edit, new: _Elements, length: int) -> Repairs:
    old = edit.old
    if old.stop == length:
        if old:
            trim = [b"LTRIM", name, b"0", b"%d" % (old.start - 1)]
            yield [trim if old.start else [b"DEL", name]]
        for batch in new.batches(edit.new):
            yield [[b"RPUSH", name, *batch]]
    elif old.start == 0:
        if old:
            yield [[b"LTRIM", name, b"%d" % old.stop, b"-1"]]
        for batch in new.batches(edit.new[::-1]):
            yield [[b"LPUSH", name, *batch]]
    else:
        yield from _inner_commands(name, edit, new)


def _inner_commands(name: bytes, edit: Edit, new: _Elements) -> Repairs:
    """
    Yield the commands for an edit in the middle of a list.

    Redis inserts and removes by value, not by index.  So ``LSET`` first puts a random
    marker at the index, and ``LINSERT`` or ``LREM`` names that marker.
    """
    old, marker = edit.old, secrets.token_hex(16).encode()

    def put(at: int, element: bytes) -> Words:
        return [b"LSET", name, b"%d" % at, element]

    for at, to in zip(old, edit.new, strict=False):
        yield [put(at, new[to])]
    if removed := old[len(edit.new) :]:
        count = b"%d" % len(removed)
        yield [*[put(at, marker) for at in removed], [b"LREM", name, count, marker]]
    if added := edit.new[len(old) :]:
        yield [put(old.stop, marker)]
        for to in added:
            yield [[b"LINSERT", name, b"BEFORE", marker, new[to]]]
        yield [put(old.stop + len(added), new[added.stop])]
