"""
The sweeper's record of orphaned lanes, trees and consumer groups (``row_sweeper.py``).

Orphans are rows that reads no longer reach.  A lane has the elements that one writer
has added to a list, and a tree the pages of a large collection.

While a member is away, each expired or evicted collection has an entry.  So the
entries are packed: they take little memory, and no time of Python's garbage collector.

Rule: R46, absent members.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple
from zlib import crc32

import msgspec

from twisted_kvs.core.causality import Actor, VersionVector

MANY = 16
"""For a key with this many orphans, such as an often rebuilt set, the sweeper remembers
up to which row it can skip."""
_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(tuple[dict[int, int], int, str]).decode


class Orphan(NamedTuple):
    """The rows of one lane, tree of pages or consumer group that reads do not reach."""

    found_at: VersionVector
    """Covers the write that has orphaned them."""
    size: int = 0
    last_counted: str = ""
    """The key of the last row in ``size``."""


class Orphans:
    """The orphans, each found by the prefix of its key's rows and by its own name."""

    def __init__(self) -> None:
        self._packed: dict[bytes, bytes] = {}
        self._counts: dict[int, int] = {}
        """The number of orphans for each checksum of a prefix."""
        self._actors: list[Actor] = []
        """A packed vector names an actor by its index in this list."""
        self._skip_to: dict[str, str] = {}
        self.size = 0
        """The sum of the orphans' sizes."""

    def __len__(self) -> int:
        return len(self._packed)

    def may_have(self, prefix: str) -> bool:
        """Return whether a key has orphans; false positives are rare."""
        return crc32(prefix.encode()) in self._counts

    def skip_to(self, prefix: str) -> str:
        """Return a key before which all rows with this prefix are counted orphans."""
        return self._skip_to.get(prefix, prefix)

    def passed(self, prefix: str, first: str, stop: str) -> None:
        """Note that all rows from ``first`` to before ``stop`` are counted orphans."""
        has_many = self._counts[crc32(prefix.encode())] >= MANY
        if has_many and first == self.skip_to(prefix):
            self._skip_to[prefix] = stop

    def row_added(self, prefix: str, row: str) -> None:
        if row < self.skip_to(prefix):
            del self._skip_to[prefix]

    def get(self, prefix: str, name: bytes) -> Orphan | None:
        if (packed := self._packed.get(_digest(prefix, name))) is None:
            return None
        counters, size, row = _unpack(packed)
        found_at = {self._actors[at]: counter for at, counter in counters.items()}
        return Orphan(found_at, size, prefix + row)

    def put(self, prefix: str, name: bytes, orphan: Orphan) -> None:
        """Add or replace an orphan."""
        actors, digest = self._actors, _digest(prefix, name)
        if digest in self._packed:
            self.size -= _unpack(self._packed[digest])[1]
        else:
            checksum = crc32(prefix.encode())
            self._counts[checksum] = self._counts.get(checksum, 0) + 1
        actors += [actor for actor in orphan.found_at if actor not in actors]
        counters = {actors.index(actor): n for actor, n in orphan.found_at.items()}
        packed = _pack((counters, orphan.size, orphan.last_counted[len(prefix) :]))
        # Store a copy, because the encoder's result keeps its spare capacity.
        self._packed[digest] = bytes(memoryview(packed))
        self.size += orphan.size

    def discard(self, prefix: str, name: bytes) -> None:
        if (packed := self._packed.pop(_digest(prefix, name), None)) is None:
            return
        self.size -= _unpack(packed)[1]
        self._skip_to.pop(prefix, None)
        checksum = crc32(prefix.encode())
        if left := self._counts.pop(checksum) - 1:
            self._counts[checksum] = left
        if not self._packed:
            self._packed, self._counts, self._actors = {}, {}, []


def _digest(prefix: str, name: bytes) -> bytes:
    # Use 15 bytes: the most that fit into a Python object of 48 bytes.
    return blake2b(prefix.encode() + name, digest_size=15).digest()
