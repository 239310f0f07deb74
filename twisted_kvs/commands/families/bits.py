"""
The Redis commands that use a string as a bitmap.

Bit 0 is the highest bit of the first byte.  Bits beyond the end of a string are 0.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Iterator
from functools import reduce
from typing import NamedTuple

from twisted_kvs.commands.args import SYNTAX, Args, integer
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.replies import RedisError, Reply
from twisted_kvs.core.changed_string import ChangedString
from twisted_kvs.core.values import check_size, to_stored

from .substrings import StringParts, span

_OFFSETS = range(2**32)
"""The bit offsets that Redis accepts.  A write must also keep to the limit for
values."""
_PIECE_BITS = 2**19
"""A long range is examined in pieces of this size, which fit into the CPU's cache."""
_TYPE = re.compile(rb"([iu])([1-9][0-9]?)")
_OPERATORS = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor}
_FIELD_WORDS = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
_FIELD_US = 2


def _read(
    content: memoryview | bytearray | ChangedString, offset: int, width: int
) -> int:
    """Return ``width`` bits from ``offset`` on as an unsigned integer."""
    first, end = offset // 8, (offset + width + 7) // 8
    number = int.from_bytes(bytes(content[first:end]).ljust(end - first, b"\0"))
    return number >> -(offset + width) % 8 & (1 << width) - 1


def _flip(content: bytearray, offset: int, width: int, mask: int) -> None:
    """XOR ``mask`` into the ``width`` bits of a bitmap that begin at bit ``offset``."""
    first, end = offset // 8, (offset + width + 7) // 8
    number = int.from_bytes(content[first:end]) ^ mask << -(offset + width) % 8
    content[first:end] = number.to_bytes(end - first)


def _offset(raw: bytes, width: int = 0) -> int:
    """Parse a bit offset; with a ``width``, ``#n`` means n times the width."""
    error = "ERR bit offset is not an integer or out of range"
    is_index = width and raw.startswith(b"#")
    offset = integer(raw[1:], error) * width if is_index else integer(raw, error)
    if offset not in _OFFSETS:
        raise RedisError(error)
    return offset


def getbit(keyspace: Keyspace, args: Args) -> Reply:
    """GETBIT: return one bit of a string."""
    key, offset = args.key(), _offset(args.take())
    return _read(StringParts(keyspace, key).content, offset, 1)


def setbit(keyspace: Keyspace, args: Args) -> Reply:
    """SETBIT: write one bit of a string, and return what it was."""
    key, offset, bit = args.key(), _offset(args.take()), args.take()
    if bit not in (b"0", b"1"):
        raise RedisError("ERR bit is not an integer or out of range")
    field = _Field(b"SET", offset, 1, argument=int(bit))
    return _run_fields(StringParts(keyspace, key), [field], args)[0]


def _range(args: Args, length: int) -> range:
    """Parse ``[first [last [BYTE|BIT]]]``; return bit offsets in ``length`` bytes."""
    if len(args) > 3:
        raise RedisError(SYNTAX)
    first = args.integer() if args else 0
    last = args.integer() if args else -1
    unit = {b"BYTE": 8, b"BIT": 1}.get(args.take().upper()) if args else 8
    if unit is None:
        raise RedisError(SYNTAX)
    units = span(first, last, 8 * length // unit)
    return range(unit * units.start, unit * units.stop)


def _pieces(args: Args, offsets: range) -> Iterator[tuple[int, int]]:
    """Yield the offset and width of each piece of a range, and charge its bytes."""
    for offset in offsets[::_PIECE_BITS]:
        width = min(_PIECE_BITS, offsets.stop - offset)
        args.meter.charge_bytes(width // 8)
        yield offset, width


def bitcount(keyspace: Keyspace, args: Args) -> Reply:
    """BITCOUNT: count the bits that are 1, in a string or a range of it."""
    string = StringParts(keyspace, args.key())
    if not string.exists:
        return 0
    if len(args) == 1:
        raise RedisError(SYNTAX)
    words = args.rest()
    if len(words) in (2, 3) and 0 > integer(words[0]) > integer(words[1]):
        return 0  # Redis does not look at the unit then.
    pieces = _pieces(args, _range(args.of(args.name, words), len(string.content)))
    return sum(_read(string.content, *piece).bit_count() for piece in pieces)


def bitpos(keyspace: Keyspace, args: Args) -> Reply:
    """BITPOS: return the offset of the first 0 or 1 in a range; -1 if there is none."""
    key, bit = args.key(), args.integer()
    if bit not in (0, 1):
        raise RedisError("ERR The bit argument must be 1 or 0.")
    string, has_end = StringParts(keyspace, key), len(args) > 1
    if not string.exists:
        return -bit
    offsets = _range(args, len(string.content))
    for offset, width in _pieces(args, offsets):
        inverted = 0 if bit else (1 << width) - 1
        if matches := _read(string.content, offset, width) ^ inverted:
            return offset + width - matches.bit_length()
    return -1 if bit or has_end or not offsets else offsets.stop


def bitop(keyspace: Keyspace, args: Args) -> Reply:
    """BITOP: store the AND, OR, XOR or NOT of strings, and return its length."""
    name, target, keys = args.take().upper(), args.key(), args.keys()
    if name not in (*_OPERATORS, b"NOT"):
        raise RedisError(SYNTAX)
    if name == b"NOT" and len(keys) > 1:
        raise RedisError("ERR BITOP NOT must be called with a single source key.")
    # Take short sources first, so that the time of each operation depends only on the
    # length of its own source.
    sources = sorted([StringParts(keyspace, key).content for key in keys], key=len)
    args.meter.charge_bytes(sum(map(len, sources)))
    length = len(sources[-1])
    numbers = (int.from_bytes(source[:], "little") for source in sources)
    if name == b"NOT":
        result = next(numbers) ^ (1 << 8 * length) - 1
    else:
        result = reduce(_OPERATORS[name], numbers)
    if length:
        keyspace.put(target, to_stored(result.to_bytes(length, "little"), length))
    else:
        keyspace.delete(target)
    keyspace.notify(target, "set" if length else "del")
    return length


class _Field(NamedTuple):
    """One GET, SET or INCRBY of BITFIELD, on an integer of ``width`` bits."""

    action: bytes
    offset: int
    width: int
    least: int = 0
    """The lowest value of the integer; negative if it is signed."""
    argument: int = 0
    overflow: bytes = b"WRAP"

    def wrapped(self, number: int) -> int:
        """Wrap a number into the range of the integer, as OVERFLOW WRAP does."""
        return (number - self.least) % (1 << self.width) + self.least

    def after(self, before: int) -> int | None:
        """Return the value that SET or INCRBY leaves; None if OVERFLOW FAIL applies."""
        exact = before + self.argument
        if self.action == b"SET":
            # For an unsigned field, Redis takes a negative number for a large one.
            exact = self.argument if self.least else self.argument % 2**64
        if self.overflow == b"SAT":
            return min(max(exact, self.least), self.wrapped(self.least - 1))
        wrapped = self.wrapped(exact)
        return wrapped if wrapped == exact or self.overflow == b"WRAP" else None


def _fields(args: Args) -> Iterator[_Field]:
    overflow = b"WRAP"
    while args:
        action = args.take().upper()
        if action not in _FIELD_WORDS or len(args) < _FIELD_WORDS[action]:
            raise RedisError(SYNTAX)
        if action == b"OVERFLOW":
            if (overflow := args.take().upper()) not in (b"WRAP", b"SAT", b"FAIL"):
                raise RedisError("ERR Invalid OVERFLOW type specified")
            continue
        match = _TYPE.fullmatch(args.take())
        if match is None or int(match[2]) > 64 or match[0] == b"u64":
            raise RedisError(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 "
                "is not supported but i64 is."
            )
        width = int(match[2])
        least = -(1 << width - 1) if match[1] == b"i" else 0
        offset = _offset(args.take(), width)
        argument = 0 if action == b"GET" else args.integer()
        yield _Field(action, offset, width, least, argument, overflow)


def bitfield(keyspace: Keyspace, args: Args, *, may_write: bool = True) -> Reply:
    """BITFIELD, BITFIELD_RO: read, write and increment integers within a string."""
    key, fields = args.key(), list(_fields(args))
    if not may_write and any(field.action != b"GET" for field in fields):
        raise RedisError("ERR BITFIELD_RO only supports the GET subcommand")
    return _run_fields(StringParts(keyspace, key), fields, args)


def _run_fields(string: StringParts, fields: list[_Field], args: Args) -> list[Reply]:
    """Return the reply to each field's action; write the string if it changes."""
    args.meter.charge(_FIELD_US * len(fields))
    old = string.content
    ends = [(f.offset + f.width + 7) // 8 for f in fields if f.action != b"GET"]
    if not ends:
        return [f.wrapped(_read(old, f.offset, f.width)) for f in fields]
    check_size(max(ends), max(args.value_bytes_max, len(old)))
    # Only the bytes from the first field to the last are copied; a field spans up to
    # nine bytes.
    offsets = [field.offset // 8 for field in fields]
    start = min(offsets)
    before = bytes(old[start : max(offsets) + 9])
    args.meter.charge_bytes(len(before))
    part = bytearray(before.ljust(max(ends) - start, b"\0"))
    replies, has_changed = list[Reply](), False
    for field in fields:
        offset, width = field.offset - 8 * start, field.width
        current = field.wrapped(_read(part, offset, width))
        new = current if field.action == b"GET" else field.after(current)
        if new is not None and new != current:
            _flip(part, offset, width, (new ^ current) % (1 << width))
        if new is not None and field.action != b"GET":
            has_changed |= new != current or len(part) > len(before)
        replies.append(current if field.action == b"SET" and new is not None else new)
    if part != before:
        string.write(start, part, args.value_bytes_max)
    if has_changed:
        string.notify("setbit")
    return replies
