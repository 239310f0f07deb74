"""
The history of one field, member or counter.

What was written to it has a *tag*: a stamp and its writer.  Increments are not tagged
one by one.  Each writer keeps a running total, its *share*, and a removal notes how
much of each share it has seen.  So later increments still count.
"""

from __future__ import annotations

import msgspec

from twisted_kvs.core.values import from_stored

from .contents import ValueKind
from .numbers import TEXT_BYTES_MAX, Number, minus, parse, plus, spell, spell_score

STAMP_BYTES, TAG_BYTES = 8, 16
PLAIN = bytes(8)
"""The writer of all plain values; their stamp is their timestamp."""
FOLDED = b""
"""The writer of the share that stands for all forgotten writers (R34)."""
_ZSET = ValueKind.ZSET
"""An attribute of an enum is slow to look up for each member of a join."""


def make_tag(stamp: int, writer: bytes) -> bytes:
    """Return a tag; tags sort by their stamps."""
    return stamp.to_bytes(STAMP_BYTES) + writer


def writer_of_expiry(expires: int) -> bytes:
    """Return the writer of a plain time to live: renewals keep the timestamp (R31)."""
    return (2 * (expires + 1) % 2**64).to_bytes(8)


def is_process(writer: bytes) -> bool:
    """Return whether a writer is a real one; those of plain values are even."""
    return writer[-1] % 2 == 1


class WriterShare(msgspec.Struct, array_like=True, gc=False):
    """What one writer has added, from the stamp ``began`` to the stamp ``last``."""

    began: int
    last: int
    total: Number
    spent_at: int = 0
    spent: Number = 0
    """``last`` and ``total`` as the latest removal has seen them."""


class Cell(msgspec.Struct, array_like=True, gc=False):
    """Shows the content of its first entry, plus what is left of its shares."""

    entries: list[bytes] = []
    """Concurrent writes, each a tag and a content; the highest tag first."""
    shares: dict[bytes, WriterShare] = {}
    cleared: int = 0
    """Grows with each removal of shares."""

    def amount(self) -> Number | None:
        """Return the sum of the increments that were not removed, if there are any."""
        found: Number | None = None
        for share in self.shares.values():
            if share.last > share.spent_at:
                left = minus(share.total, share.spent) if share.spent else share.total
                found = left if found is None else plus(found, left)
        return found

    def base(self, kind: ValueKind) -> Number | None:
        """Return the number that increments are added to; None if there is a text."""
        if not self.entries:
            return 0
        if len(self.entries[0]) > 2 * TEXT_BYTES_MAX:
            return None
        content = self.entries[0][TAG_BYTES:]
        return parse(from_stored(content) if kind.is_string else content)

    def shown(self, kind: ValueKind) -> tuple[bytes | None, bool]:
        """Return what it shows, if anything, and whether increments count in that."""
        amount = self.amount()
        base = None if amount is None else self.base(kind)
        if amount is None or base is None:
            return self.entries[0][TAG_BYTES:] if self.entries else None, False
        total = plus(base, amount)
        return spell_score(float(total)) if kind is _ZSET else spell(total), True

    def add(self, amount: Number, stamp: int, writer: bytes) -> None:
        """Add to the share of a writer."""
        share = self.shares.get(writer)
        if share is None or share.last == share.spent_at:
            self.shares[writer] = WriterShare(stamp, stamp, amount)
        else:
            share.last, share.total = max(stamp, share.last), plus(share.total, amount)

    def remove(self, stamp: int) -> None:
        """Remove all that it has."""
        self.entries = []
        if self.shares:
            self.cleared = max(stamp, self.cleared + 1)
        for share in self.shares.values():
            share.spent_at, share.spent = share.last, share.total

    def fold(self, writers: set[bytes]) -> None:
        """Make one share of those of some writers."""
        for writer in sorted(writers.intersection(self.shares)):
            share = self.shares.pop(writer)
            if share.last > share.spent_at:
                self.add(minus(share.total, share.spent), share.last, FOLDED)


pack_cell = msgspec.msgpack.Encoder().encode
unpack_cell = msgspec.msgpack.Decoder(Cell).decode
