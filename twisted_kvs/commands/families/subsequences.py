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
"""Limit for the product of the two lengths; that of Redis with its default settings."""
_OPTIONS = {b"IDX": 0}, {b"LEN": 0}, {b"WITHMATCHLEN": 0}, {b"MINMATCHLEN": 1}


def lcs(keyspace: Keyspace, args: Args) -> Reply:
    """LCS: return the subsequence, its length, or its offsets in both strings."""
    keys = args.key(), args.key()
    if any(kind and not kind.is_string for kind in map(keyspace.kind, keys)):
        raise RedisError("ERR The specified keys must contain string values")
    first, other = [from_stored(x.value) if x else b"" for x in map(keyspace.get, keys)]
    options = args.options(*_OPTIONS, checks={b"MINMATCHLEN": integer})
    if b"IDX" in options and b"LEN" in options:
        raise RedisError(
            "ERR If you want both the length and indexes, please just use IDX."
        )
    if len(first) * len(other) > CELLS_MAX:
        raise TooLarge(f"the limit for the product of the two lengths is {CELLS_MAX}")
    runs = list(_runs(first, other, args.meter))
    common = b"".join([first[at : at + size] for at, _, size in reversed(runs)])
    if b"IDX" not in options:
        return len(common) if b"LEN" in options else common
    least, matches = int(options.get(b"MINMATCHLEN", [b"0"])[0]), list[Reply]()
    for *starts, size in runs:
        if size >= least:
            ranges: list[Reply] = [[at, at + size - 1] for at in starts]
            matches.append([*ranges, size] if b"WITHMATCHLEN" in options else ranges)
    return {b"matches": matches, b"len": len(common)}


def _runs(first: bytes, other: bytes, meter: Meter) -> Iterator[tuple[int, int, int]]:
    """Yield both starts and the length of each part of the subsequence, last first."""
    width = len(other) // 8 + 1
    table = _table(first, other, width, meter)
    row, column, size = len(first) - 1, len(other) - 1, 0
    while size or min(row, column) >= 0:
        meter.charge(1)
        if min(row, column) >= 0 and first[row] == other[column]:
            row, column, size = row - 1, column - 1, size + 1
        elif size:
            yield row + 1, column + 1, size
            size = 0
        elif table[row * width + column // 8] >> column % 8 & 1:
            column -= 1
        else:
            row -= 1


def _table(first: bytes, other: bytes, width: int, meter: Meter) -> bytearray:
    """
    Return a row of ``width`` bytes for each prefix of ``first``, by the bit-parallel
    method of Hyyro (2004).  A bit is 0 if its byte of ``other`` lengthens the result.
    """
    table, masks = bytearray(), dict[int, int]()
    row = full = (1 << len(other)) - 1
    for byte in meter.charging(first if other else b"", 1 + 2 * BYTE_US * width):
        if byte not in masks:
            meter.charge(2 * BYTE_US * len(other))
            digits = b"0" * byte + b"1" + b"0" * (255 - byte)
            masks[byte] = int(other.translate(digits)[::-1], 2)
        matched = row & masks[byte]
        row = (row + matched | row - matched) & full
        table += row.to_bytes(width, "little")
    return table
