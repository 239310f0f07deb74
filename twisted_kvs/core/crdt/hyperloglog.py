"""
HyperLogLogs, which estimate how many different elements they were given.

A HyperLogLog is a binary value in the format of Redis, with the same hash function.  So
it can be copied from and to a Redis, and both give the same estimate.  In memory it is
one byte for each of its registers.  The union of two has the maximum of each register.

Follows Flajolet et al., "HyperLogLog" (2007), with the estimator of Ertl, "New
cardinality estimation algorithms for HyperLogLog sketches" (arXiv 1702.01284).

Rule: R32, join.
"""

from __future__ import annotations

import math
import operator
import re
import string
import struct
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import TypeAlias

from msgspec import Struct

from twisted_kvs.core.values import Binary, pack

MEDIA_TYPE = "application/x-hyperloglog"
_STORED_PREFIX = pack(Binary(MEDIA_TYPE, b""))
_INDEX_BITS, _RANK_BITS = 14, 50
"""``_INDEX_BITS`` of an element's hash choose a register.  The trailing zeros of the
other ``_RANK_BITS`` give the value for that register."""
REGISTERS = 1 << _INDEX_BITS
_Each: TypeAlias = Callable[[Iterable[int]], Iterable[int]]
SPARSE_MAX = 500
"""With more used registers than this, run-length encoding would take too long."""

_DENSE, _SPARSE = b"HYLL\0", b"HYLL\1"
_UNCOUNTED = bytes(10) + b"\x80"
"""The rest of the header, which tells Redis that no estimate is cached there."""
_DENSE_START = _STORED_PREFIX + _DENSE + _UNCOUNTED
_HEADER_BYTES = 16
_DENSE_BYTES = _HEADER_BYTES + REGISTERS * 6 // 8
# The dense form has six bits for each register.  Read backwards, that is base64.
_DIGITS = f"{string.ascii_uppercase}{string.ascii_lowercase}{string.digits}+/".encode()
_TO_DIGITS = bytes.maketrans(bytes(range(64)), _DIGITS)
_FROM_DIGITS = bytes.maketrans(_DIGITS, bytes(range(64)))
# The sparse form has a code for each run of equal registers: 00nnnnnn or 01nnnnnn
# nnnnnnnn for n + 1 zeros, and 1vvvvvnn for n + 1 times the value v + 1.
_CODES = re.compile(rb"[\x40-\x7f]?.", re.DOTALL)
_RUNS = re.compile(rb"\0+|.", re.DOTALL)
_SPARSE_RANKS = bytes(range(33))
_WEIGHTS = [0.5**rank for rank in range(1, _RANK_BITS + 1)]
_HIGH_BITS = int.from_bytes(b"\x80" * REGISTERS)
_MURMUR_SEED, _MURMUR_FACTOR, _MASK = 0xADC83B19, 0xC6A4A7935BD1E995, 2**64 - 1


def is_hyperloglog(value: bytes) -> bool:
    """Return whether a stored plain value has the media type of a HyperLogLog."""
    return value.startswith(_STORED_PREFIX)


def has_header(content: bytes) -> bool:
    """Return whether bytes begin as a HyperLogLog does, and have a possible length."""
    if content.startswith(_DENSE):
        return len(content) == _DENSE_BYTES
    return content.startswith(_SPARSE) and len(content) >= _HEADER_BYTES


def decode(content: bytes) -> bytes | None:
    """Return the registers of a HyperLogLog in Redis's format; None if invalid."""
    if not has_header(content) or len(content) > _HEADER_BYTES + 2 * REGISTERS:
        return None
    body = content[_HEADER_BYTES:]
    if content.startswith(_DENSE):
        return b64encode(body[::-1]).translate(_FROM_DIGITS)[::-1]
    runs = list(map(_run_of, _CODES.findall(body)))
    if sum([length for _, length in runs]) != REGISTERS:
        return None
    return b"".join([rank * length for rank, length in runs])


@lru_cache(maxsize=1024)
def _run_of(code: bytes) -> tuple[bytes, int]:
    if code[0] & 0x80:
        return bytes([(code[0] >> 2 & 31) + 1]), (code[0] & 3) + 1
    return b"\0", int.from_bytes(code) % REGISTERS + 1


def to_value(registers: bytes) -> bytes:
    """Return the HyperLogLog with these registers as a stored binary value."""
    used = registers.translate(None, b"\0")
    if len(used) > SPARSE_MAX or used.translate(None, _SPARSE_RANKS):
        form, body = _DENSE, _to_dense(registers)
    else:
        form, body = _SPARSE, b"".join(map(_code_of, _RUNS.findall(registers)))
    return _STORED_PREFIX + form + _UNCOUNTED + body


def _to_dense(registers: bytes) -> bytes:
    """Return three bytes for every four registers."""
    return b64decode(registers[::-1].translate(_TO_DIGITS))[::-1]


def _code_of(run: bytes) -> bytes:
    if run[0]:
        return (0x80 | run[0] - 1 << 2).to_bytes()
    more = len(run) - 1
    return more.to_bytes() if more < 64 else (0x4000 | more).to_bytes(2)


class HyperLogLog(Struct, gc=False):
    """
    A decoded HyperLogLog.  It is immutable, so commands share it through a cache.

    >>> three = HyperLogLog(bytes(REGISTERS)).plus([b"a", b"b", b"c"])
    >>> three.estimate(), three.plus([b"a"]) is three
    (3, True)
    """

    registers: bytes
    value: bytes = b""
    """The stored form; empty if it is not stored."""
    _counts: list[int] | None = None
    """How many registers have each rank.  To count them takes ten times as long as all
    else in an estimate, so it is done once, and ``plus`` keeps the counts right."""

    def plus(self, elements: Iterable[bytes], each: _Each = iter) -> HyperLogLog:
        """
        Return a HyperLogLog with more elements; this one if no register changes.

        :param each: iterates over the words of an element, and may pause between them.
        """
        raised, changed = bytearray(self.registers), list[int]()
        counts = self._counts and self._counts.copy()
        for element in elements:
            rank_bits, index = divmod(_murmur(element, each) | 1 << 64, REGISTERS)
            if (rank := (rank_bits & -rank_bits).bit_length()) > raised[index]:
                if counts:
                    counts[raised[index]] -= 1
                    counts[rank] += 1
                raised[index] = rank
                changed.append(index)
        if not changed:
            return self
        registers = bytes(raised)
        return HyperLogLog(registers, self._changed_value(registers, changed), counts)

    def _changed_value(self, registers: bytes, changed: list[int]) -> bytes:
        """Encode new registers; in a dense value, only the range that has changed."""
        if not self.value.startswith(_DENSE_START):
            return to_value(registers)
        low, high = min(changed) // 4, max(changed) // 4 + 1
        first, end = (len(_DENSE_START) + 3 * group for group in (low, high))
        part = _to_dense(registers[4 * low : 4 * high])
        return self.value[:first] + part + self.value[end:]

    def estimate(self) -> int:
        """Return about how many different elements it was given."""
        if self._counts is None:
            self._counts, uncounted = [0] * 64, REGISTERS
            for rank in range(64):
                self._counts[rank] = self.registers.count(rank) if uncounted else 0
                uncounted -= self._counts[rank]
        return _estimate(self._counts)


def _murmur(element: bytes, each: _Each) -> int:
    """Return Appleby's MurmurHash64A of an element."""
    factor, words = _MURMUR_FACTOR, len(element) // 8
    state = _MURMUR_SEED ^ len(element) * factor
    for word in each(struct.unpack_from(f"<{words}Q", element)):
        mixed = word * factor & _MASK
        state = (state ^ (mixed ^ mixed >> 47) * factor) * factor & _MASK
    if tail := element[8 * words :]:
        state = (state ^ int.from_bytes(tail, "little")) * factor & _MASK
    state = (state ^ state >> 47) * factor & _MASK
    return state ^ state >> 47


def union(all_registers: Iterable[bytes]) -> bytes:
    """Return the maximum of each register of several HyperLogLogs."""
    maximum = 0
    for other in map(int.from_bytes, all_registers):
        # All registers at once: the high bit of a byte is borrowed if ``other`` wins.
        kept = ((maximum | _HIGH_BITS) - other) & _HIGH_BITS
        maximum = other ^ (maximum ^ other) & (kept - (kept >> 7))
    return maximum.to_bytes(REGISTERS)


def join_strings(values: list[bytes]) -> bytes:
    """
    Return what reads show for concurrent stored strings: the latest, which comes first;
    or if that is a HyperLogLog, its union with the other HyperLogLogs.
    """
    decoded = [
        decode(value.removeprefix(_STORED_PREFIX)) if is_hyperloglog(value) else None
        for value in values
    ]
    if decoded[0] is None or not any(decoded[1:]):
        return values[0]
    return to_value(union(filter(None, decoded)))


def _estimate(counts: Sequence[int]) -> int:
    if counts[0] == REGISTERS:
        return 0
    # With these numbers of terms, both series are complete within the precision of a
    # float.  All terms of the second one are 0 unless a register is saturated.
    empty, unsaturated = counts[0] / REGISTERS, 1 - counts[_RANK_BITS + 1] / REGISTERS
    sigma = empty + sum([empty**2.0**k * 2.0 ** (k - 1) for k in range(1, 24)])
    terms = range(1, 60 if unsaturated < 1 else 0)
    lost = sum([(1 - unsaturated**0.5**k) ** 2 * 0.5**k for k in terms])
    total: float = REGISTERS * (sigma + (1 - unsaturated - lost) / 3 * 0.5**_RANK_BITS)
    total += sum(map(operator.mul, counts[1:], _WEIGHTS))
    # Only registers that a client has made up reach these bounds.
    return min(round(REGISTERS**2 / math.log(4) / max(total, 2.0**-64)), 2**63 - 1)
