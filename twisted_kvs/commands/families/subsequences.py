"""LCS: the longest common subsequence of two strings."""

from __future__ import annotations

from collections.abc import Iterator

from twisted_kvs.commands.args import Args, integer
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.meter import BYTE_US, Meter
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.errors import TooLarge
from twisted_kvs.core.values import from_stored

CELLS_MAX = 2**27
"""Limit for the product of the two lengths.  Redis has the same limit by default."""
_OPTIONS = {b"IDX": 0}, {b"LEN": 0}, {b"WITHMATCHLEN": 0}, {b"MINMATCHLEN": 1}


def lcs(keyspace: Keyspace, args: Args) -> Reply:
    """LCS: return the subsequence, its length, or its offsets in both strings."""
    keys = args.key(), args.key()
    if any(kind and not kind.is_string for kind in map(keyspace.kind, keys)):
        raise RedisError("ERR The specified keys must contain string values")
    values = map(keyspace.get, keys)
    first, second = [from_stored(one.value) if one else b"" for one in values]
    options = args.options(*_OPTIONS, checks={b"MINMATCHLEN": integer})
    if b"IDX" in options and b"LEN" in options:
        raise RedisError(
            "ERR If you want both the length and indexes, please just use IDX."
        )
    if len(first) * len(second) > CELLS_MAX:
        raise TooLarge(f"the limit for the product of the two lengths is {CELLS_MAX}")
    parts = list(_parts(first, second, args.meter))
    common = b"".join([first[at : at + size] for at, _, size in reversed(parts)])
    if b"IDX" not in options:
        return len(common) if b"LEN" in options else common
    least, matches = int(options.get(b"MINMATCHLEN", [b"0"])[0]), list[Reply]()
    for *starts, size in parts:
        if size >= least:
            ranges: list[Reply] = [[at, at + size - 1] for at in starts]
            matches.append([*ranges, size] if b"WITHMATCHLEN" in options else ranges)
    return {b"matches": matches, b"len": len(common)}


def _parts(first: bytes, second: bytes, meter: Meter) -> Iterator[tuple[int, int, int]]:
    """
    Yield (start in ``first``, start in ``second``, length) for each contiguous part of
    the subsequence, from the end backwards.
    """
    width = len(second) // 8 + 1
    table = _table(first, second, width, meter)
    row, column, size = len(first) - 1, len(second) - 1, 0
    while size or min(row, column) >= 0:
        meter.charge(1)
        if min(row, column) >= 0 and first[row] == second[column]:
            row, column, size = row - 1, column - 1, size + 1
        elif size:
            yield row + 1, column + 1, size
            size = 0
        elif table[row * width + column // 8] >> column % 8 & 1:
            column -= 1
        else:
            row -= 1


def _table(first: bytes, second: bytes, width: int, meter: Meter) -> bytearray:
    """
    Return a row of ``width`` bytes for each prefix of ``first``, by the bit-parallel
    method of Hyyro (2004).  Bit j of a row is 0 if including ``second[j]`` makes the
    LCS with that prefix one byte longer.
    """
    table, masks = bytearray(), dict[int, int]()
    row = full = (1 << len(second)) - 1
    for byte in meter.charging(first if second else b"", 1 + 2 * BYTE_US * width):
        if byte not in masks:
            meter.charge(2 * BYTE_US * len(second))
            digits = b"0" * byte + b"1" + b"0" * (255 - byte)
            masks[byte] = int(second.translate(digits)[::-1], 2)
        matched = row & masks[byte]
        row = (row + matched | row - matched) & full
        table += row.to_bytes(width, "little")
    return table
