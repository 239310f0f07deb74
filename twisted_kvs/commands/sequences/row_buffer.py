"""The rows of lists and streams as one step sees them."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from typing import TypeAlias

import msgspec

from twisted_kvs.commands.meter import Meter
from twisted_kvs.commands.store_view import SEALED, Edit, Held, StoreView
from twisted_kvs.core.errors import TooLarge, ValueDamaged
from twisted_kvs.core.rows import INTERNAL_VALUE
from twisted_kvs.core.values import DAMAGED, VALUE_BYTES_MAX
from twisted_kvs.core.versions import has_any_value

READ_US, WRITE_US, _BYTES_PER_US = 15, 70, 160
"""The cost of reading and of writing a row, and its bytes that are read in a further
microsecond."""
SEALS_MAX = 100
"""How many emptied rows a step seals itself; the sweeper seals the others."""
_SEALED_BYTES = 80_000
"""This many bytes of a sealed row count as one more row."""

Row: TypeAlias = dict[int, tuple[bytes, int, bytes]]
"""The elements of a row by their numbers: position, stamp of the last LSET, content."""
_decode = msgspec.msgpack.Decoder(Row).decode
_TOO_MANY = (
    "this goes through too many elements of a list or stream at once; the limit for "
    "one command is about 20,000 short ones, 3,000 of 1 kB or 8 MB of large ones, and "
    "a quarter of that if they are changed"
)


def pack_internal(content: object) -> Edit:
    """Return the write that stores the content of a row or a receipt."""
    value = INTERNAL_VALUE + msgspec.msgpack.encode(content)
    if len(value) > VALUE_BYTES_MAX:
        raise TooLarge(
            f"these elements have {len(value)} bytes together; the limit is "
            f"{VALUE_BYTES_MAX}"
        )
    return Edit(Held(value))


class RowBuffer:
    """
    Reads and decodes each row once, and buffers the changed ones until ``finish``.
    """

    def __init__(
        self, store_view: StoreView, earlier: Mapping[str, Edit], meter: Meter
    ) -> None:
        """:param earlier: the buffered writes of earlier steps of the request."""
        self.store_view, self._earlier, self._meter = store_view, earlier, meter
        self._rows: dict[str, Row] = {}
        self._changed: dict[str, Row] = {}
        self.seals_left = SEALS_MAX

    def charge(self, us: float) -> None:
        """Charge work on elements; a refusal names the limits for lists."""
        self._meter.charge(us, _TOO_MANY)

    def values(self, key: str) -> list[bytes]:
        """Return the values of all siblings of a row or receipt, still encoded."""
        if edit := self._earlier.get(key):
            values = [edit.held.value] if edit.held else []
        else:
            values = [one.value for one in self.store_view.siblings(key) if one.value]
        if DAMAGED in values:
            raise ValueDamaged("a value is damaged on the disk of this node")
        # The largest elements must stay usable, also where several lanes are compared.
        size = sum(map(len, values))
        self.charge(READ_US + min(size // _BYTES_PER_US, 50 + size // 4000))
        return [value[1:] for value in values]

    def read(self, key: str) -> Row:
        """Return a row: the union of its siblings, in which the last LSET wins."""
        row = self._rows.get(key)
        if row is None:
            row, *others = [*map(_decode, self.values(key))] or [{}]
            for number, entry in chain(*map(dict.items, others)):
                row[number] = max(entry, row.get(number, entry))
            self._rows[key] = row
        return row

    def change(self, key: str) -> Row:
        """Return a row that the caller modifies in place."""
        if key not in self._changed:
            self.charge(WRITE_US)
            self._changed[key] = self.read(key)
        return self._changed[key]

    def seal(self, key: str) -> None:
        """Remove a row or receipt; a concurrent write of it survives (R9)."""
        # A commit keeps the values that it replaces in memory.
        size = sum([len(one.value or b"") for one in self.store_view.siblings(key)])
        self.seals_left -= 1 + size // _SEALED_BYTES
        self._rows[key] = self._changed[key] = {}

    def following(self, first: str, prefix: str) -> str | None:
        """Return the first existing row with a prefix, from the key ``first`` on."""
        buffered = chain(self._earlier, self._changed)
        found = [key for key in buffered if key >= first and key.startswith(prefix)]
        for key, siblings in self.store_view.listed(first):
            self.charge(READ_US // 3)
            if not key.startswith(prefix):
                break
            if has_any_value(siblings):
                found.append(key)
                break
        return min(found, default=None)

    def finish(self) -> dict[str, Edit]:
        """Return the writes of all changed rows."""
        changed = self._changed.items()
        return {key: pack_internal(row) if row else SEALED for key, row in changed}
