"""
Keeps the size of stored values from deciding a node's memory.

A replica was away while a client deleted 1,000 values of 2 MiB.  It now gets one small
delta with 1,000 tombstones.  To merge each, it looks up the version of its key, and
keeps that until the commit is durable, because reads still show it.  With their values
these versions would take 2 GB of memory, and seconds of one turn of the event loop.
Smaller commits are no remedy: a delta, like a ``DEL`` of many keys, is atomic.

A merge needs only to know which write came after which.  ``TTL`` and ``EXISTS`` need no
value either.  So a lookup never returns a long value from the store.  It returns an
``Outline``: the version with an ``Unread`` in place of the value.

The value does not load by itself when it is used, because that would hide its cost
again.  Code that needs it calls ``LongValues.load``.  ``Unread`` is no ``bytes``, so
mypy finds the code that forgets to.  Only ``==`` escapes it: an ``Unread`` equals
nothing but itself.

``test_catch_up`` in ``protocol/test_loaded_bytes.py`` plays the case with values
of 15 kB.  See ``docs/internals/protocol/replication.md``.

Rule: R64, bounded transactions.
"""

from __future__ import annotations

from typing import TypeAlias, final

LONG_BYTES = 8192
"""A longer value stays unread, and the store erases it after its commit."""
LOADED_BYTES_MAX = 8 * 2**20
"""
A piece of work that has loaded so much lets other work run before it loads more.  That
takes about 20 ms.
"""
START_BYTES = 128
"""The first bytes of a value tell its kind, and the media type of a binary one."""


@final
class Unread:
    """Stands for a stored value, of which only the length and the start are known."""

    __slots__ = "length", "start"

    def __init__(self, length: int, start: bytes) -> None:
        """:param start: the first ``START_BYTES`` of the value."""
        self.length, self.start = length, start

    def __len__(self) -> int:
        return self.length

    def __repr__(self) -> str:
        return f"Unread({self.length}, {self.start[:8]!r})"

    def startswith(self, prefix: bytes | tuple[bytes, ...]) -> bool:
        """Return whether the value begins with a short prefix, such as its kind."""
        assert self.start, "the row was erased before its start was read"
        return self.start.startswith(prefix)


AnyValue: TypeAlias = bytes | Unread
"""A stored value that may be unread."""
