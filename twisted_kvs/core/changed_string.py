"""
Lets a pipeline or transaction change a long string many times, and encode it once.

A client sends 100 ``APPEND log x`` in a pipeline, for a text of 400 kB.  If each
command built the stored value, the node would decode, copy and encode 40 MB, although
only the last value is written.

The commands cannot change one buffer in place: a command or script that fails must
leave no trace, and the commands before it must keep their effect.  So a changed string
is an immutable list of blocks.  A change makes a new list, which shares all blocks that
it does not touch.  The stored value is built only when it is needed.

``commands/families/substrings.py`` makes the changes.  The case is
``test_a_pipeline_encodes_once`` in ``resp/test_bits.py``.
"""

from __future__ import annotations

from msgspec import Struct

from .values import to_stored

BLOCK_BYTES = 16 * 1024
"""To copy a block takes a microsecond, and the longest value has 1,024 blocks."""
COPIED_PER_US, CONVERTED_PER_US = 16_384, 2048
"""How many bytes of a string are copied in a microsecond, and how many are converted
from or to JSON text."""


class ChangedString(Struct, gc=False):
    r"""
    The bytes of a string, with its expiry time.

    >>> before = ChangedString.of(b"", memoryview(b"hello"), 0)
    >>> after = before.with_part(4, b" no")
    >>> before.value, after.value, after[1:4]
    (b'"hello"', b'"hell no"', b'ell')
    >>> after.with_part(8, b"!").value
    b'\x00application/octet-stream\x00hell no\x00!'
    """

    _prefix: bytes
    """What a binary value has before its content; empty for any other value."""
    _blocks: list[bytes | memoryview]
    """All but the last one have ``BLOCK_BYTES``."""
    _length: int
    expires: int
    _value: bytes | None = None

    @classmethod
    def of(cls, prefix: bytes, content: memoryview, expires: int) -> ChangedString:
        """Return a string without changes; this copies nothing."""
        return cls(prefix, _split(content), len(content), expires)

    def __len__(self) -> int:
        return self._length

    def __bool__(self) -> bool:
        return True

    def __getitem__(self, span: slice) -> bytes:
        first, end, _ = span.indices(self._length)
        low, start = divmod(first, BLOCK_BYTES)
        covering = b"".join(self._blocks[low : end // BLOCK_BYTES + 1])
        return covering[start : start + max(end - first, 0)]

    def with_part(self, offset: int, part: bytes | bytearray) -> ChangedString:
        """Return the string with a part overwritten or added; zeros fill a gap."""
        blocks, end = self._blocks.copy(), offset + len(part)
        low, high = min(offset, self._length) // BLOCK_BYTES, end // BLOCK_BYTES + 1
        old, start = b"".join(blocks[low:high]), offset - low * BLOCK_BYTES
        new = b"".join(
            [old[:start].ljust(start, b"\0"), part, old[start + len(part) :]]
        )
        # Copies, not views: one block would keep all of ``new`` alive.
        blocks[low:high] = _split(new)
        return ChangedString(self._prefix, blocks, max(end, self._length), self.expires)

    @property
    def encoding_us(self) -> int:
        """The estimated work that ``value`` still has to do."""
        rate = COPIED_PER_US if self._prefix else CONVERTED_PER_US
        return self._length // rate if self._value is None else 0

    @property
    def value(self) -> bytes:
        """The stored form.  A binary value stays binary, with its media type."""
        if self._value is None:
            joined = b"".join([self._prefix, *self._blocks])
            self._value = joined if self._prefix else to_stored(joined, len(joined))
        return self._value


def _split(content: bytes | memoryview) -> list[bytes | memoryview]:
    if len(content) <= BLOCK_BYTES:
        return [content]
    starts = range(0, len(content), BLOCK_BYTES)
    return [content[at : at + BLOCK_BYTES] for at in starts]
