"""
The Redis commands for streams as logs, without consumer groups (R42).

A stream is stored like a list; the position of an entry begins with its id.  Here an id
is one number: the milliseconds in its upper 64 bits, the sequence number in the lower.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice, takewhile

from msgspec.msgpack import decode, encode

from twisted_kvs.core.crdt.contents import ValueKind
from twisted_kvs.core.crdt.positions import LAST_ID
from twisted_kvs.core.keys import stored_key

from .args import SYNTAX, Args, integer, wrong_count
from .keyspace import Keyspace
from .lists import checked, grown
from .pops import NO_ARRAY, offers
from .replies import RedisError, Reply, Shape, Shaped
from .sequences.sequence import SequenceDraft, SequenceView
from .sequences.tracks import Element
from .waiting import WouldBlock

STREAM = ValueKind.STREAM
ID_BYTES = 16
_PART_MAX, _ID_MAX = 2**64 - 1, 2**128 - 1
_ID = re.compile(rb"\s{0,9}\+?([0-9]{1,60})(?:-\s{0,9}\+?([0-9]{1,60}))?")
_ENTRY_US, _FIND_US = 2, 50
"""The cost of returning an entry, and of finding one by its id."""


def parse_id(raw: bytes, sequence_number: int = 0) -> int:
    """Parse ``ms-seq``, or ``ms`` alone, which gets ``sequence_number``."""
    if match := _ID.fullmatch(raw):
        ms, number = int(match[1]), int(match[2] or sequence_number)
        if max(ms, number) <= _PART_MAX:
            return ms << 64 | number
    raise RedisError("ERR Invalid stream ID specified as stream command argument")


def id_text(entry_id: int) -> bytes:
    """Return the id of a stream entry as ``ms-seq``."""
    return b"%d-%d" % divmod(entry_id, 2**64)


def id_at(position: bytes) -> int:
    """Return the id of the stream entry at a position."""
    return int.from_bytes(position[:ID_BYTES])


def last_id(stream: SequenceView) -> int:
    """Return the greatest id that a stream has had; 0 if there was none."""
    return max(map(id_at, [stream.items.get(LAST_ID, b""), *stream.edges()]))


@dataclass
class _Options:
    """The options of XADD and XTRIM."""

    maxlen: int | None = None
    minid: int | None = None
    limit: int | None = None
    approximate: bool = False
    creates: bool = True
    entry_id: bytes = b""

    @property
    def trims(self) -> bool:
        return self.maxlen is not None or self.minid is not None

    def read_threshold(self, name: bytes, args: Args) -> None:
        if self.trims:
            raise RedisError(
                f"{SYNTAX}, MAXLEN and MINID options at the same time are not "
                "compatible"
            )
        raw = args.take()
        if raw in {b"~", b"="} and args:
            self.approximate, raw = raw == b"~", args.take()
        if name == b"MINID":
            self.minid = parse_id(raw)
        else:
            self.maxlen = _not_negative(name, raw)

    def check(self, *, adds: bool) -> None:
        if self.limit and not self.trims:
            why = "LIMIT cannot be used without specifying a trimming strategy"
        elif not (adds or self.trims):
            why = "XTRIM must be called with a trimming strategy"
        elif self.limit is not None and not self.approximate:
            why = "LIMIT cannot be used without the special ~ option"
        else:
            return
        raise RedisError(f"{SYNTAX}, {why}")


def _not_negative(name: bytes, raw: bytes) -> int:
    if (number := integer(raw)) < 0:
        raise RedisError(f"ERR The {name.decode()} argument must be >= 0.")
    return number


def _options(args: Args, *, adds: bool) -> _Options:
    options = _Options()
    while args and not options.entry_id:
        name = args.take().upper()
        if name in {b"MAXLEN", b"MINID"} and args:
            options.read_threshold(name, args)
        elif name == b"LIMIT" and args:
            options.limit = _not_negative(name, args.take())
        elif not adds:
            raise RedisError(SYNTAX)
        elif name == b"NOMKSTREAM":
            options.creates = False
        else:
            if name != b"*":
                parse_id(name[:-1] + b"0" if name.endswith(b"-*") else name)
            options.entry_id = name
    options.check(adds=adds)
    return options


def _trim(stream: SequenceDraft, options: _Options) -> int:
    size, count = len(stream), 0
    if options.maxlen is not None:
        count = max(size - options.maxlen, 0)
    elif options.minid is not None:
        count = stream.rank(options.minid.to_bytes(ID_BYTES))
    if count := min(count, options.limit or count):
        stream.trim(count, size)
    return count


def xadd(keyspace: Keyspace, args: Args) -> Reply:
    """XADD: append an entry to a stream, and return its id."""
    key, options, fields = args.key(), _options(args, adds=True), args.rest()
    if not fields or len(fields) % 2:
        raise wrong_count(args.name)
    if not options.entry_id.endswith(b"*") and not parse_id(options.entry_id):
        raise RedisError("ERR The ID specified in XADD must be greater than 0-0")
    stream = keyspace.changing(key, STREAM)
    if not (options.creates or stream.items):
        return None
    entry_id = _next_id(options.entry_id, last_id(stream), keyspace.wall_us // 1000)
    grown(stream, 1)
    stream.draft.put({LAST_ID: entry_id.to_bytes(ID_BYTES)})
    stream.extend([(entry_id.to_bytes(ID_BYTES), checked(args, encode(fields)))])
    if options.trims:
        _trim(stream, options)
    return id_text(entry_id)


def _next_id(raw: bytes, last: int, now_ms: int) -> int:
    if last == _ID_MAX:
        raise RedisError(
            "ERR The stream has exhausted the last possible ID, unable to add "
            "more items"
        )
    if raw == b"*":
        return max(now_ms << 64, last + 1)
    entry_id = parse_id(raw.removesuffix(b"-*"))
    if raw.endswith(b"*") and entry_id >> 64 == (last + 1) >> 64:
        entry_id = last + 1
    if entry_id <= last:
        raise RedisError(
            "ERR The ID specified in XADD is equal or smaller than the target stream "
            "top item"
        )
    return entry_id


def xtrim(keyspace: Keyspace, args: Args) -> Reply:
    """XTRIM: remove the oldest entries of a stream, and return how many."""
    key, options = args.key(), _options(args, adds=False)
    return _trim(keyspace.changing(key, STREAM), options)


def xdel(keyspace: Keyspace, args: Args) -> Reply:
    """XDEL: remove entries of a stream by their ids, and return how many."""
    stream = keyspace.changing(args.key(), STREAM)
    ids = dict.fromkeys(map(parse_id, args.rest() if stream.items else ()))
    args.meter.charge(_FIND_US * len(ids))
    found = stream.collect(entry for one in ids for entry in _between(stream, one, one))
    stream.remove(found)
    return len(found)


def _between(
    stream: SequenceView, low: int, high: int, *, reverse: bool = False
) -> Iterator[Element]:
    if low > high:
        return iter(())
    # Tags, which follow the id in a position, begin with a lower byte.
    start = high.to_bytes(ID_BYTES) + b"\xff" if reverse else low.to_bytes(ID_BYTES)
    walked = stream.walk(start, reverse=reverse)
    return takewhile(lambda one: low <= id_at(one.position) <= high, walked)


def _entries(args: Args, found: Iterator[Element], count: int | None) -> list[Reply]:
    entries: list[Reply] = []
    for one in islice(found, count):
        fields = decode(one.content)
        args.meter.charge_bytes(len(one.content))
        args.meter.charge(_ENTRY_US + len(fields) // 4)
        entries.append([id_text(id_at(one.position)), fields])
    return entries


def _bound(raw: bytes, *, is_end: bool) -> int:
    if raw in {b"-", b"+"}:
        return _ID_MAX if raw == b"+" else 0
    bound = parse_id(raw.removeprefix(b"("), _PART_MAX if is_end else 0)
    if raw.startswith(b"("):
        bound += -1 if is_end else 1
    if not 0 <= bound <= _ID_MAX:
        raise RedisError(
            f"ERR invalid {'end' if is_end else 'start'} ID for the interval"
        )
    return bound


def xrange(keyspace: Keyspace, args: Args, *, reverse: bool) -> Reply:
    """XRANGE, XREVRANGE: return the entries of a stream between two ids."""
    key, bounds = args.key(), [args.take(), args.take()]
    low, high = (
        _bound(bounds[reverse], is_end=False),
        _bound(bounds[not reverse], is_end=True),
    )
    given = args.options({b"COUNT": 1}, checks={b"COUNT": integer})
    count = max(integer(given[b"COUNT"][0]), 0) if given else None
    stream = keyspace.sequence(key, STREAM)
    if count == 0 and stream.items:
        return NO_ARRAY
    return _entries(args, _between(stream, low, high, reverse=reverse), count)


def _read_options(words: list[bytes]) -> tuple[int | None, float | None, int]:
    """Parse XREAD: return COUNT, BLOCK in seconds, and the index of the first key."""
    count = timeout_s = None
    for at in range(0, len(words) - 1, 2):
        match words[at].upper():
            case b"COUNT":
                count = max(integer(words[at + 1]), 0) or None
            case b"BLOCK":
                error = "ERR timeout is not an integer or out of range"
                timeout_s = integer(words[at + 1], error) / 1000 or math.inf
                if timeout_s < 0:
                    raise RedisError("ERR timeout is negative")
            case b"STREAMS" if len(words) % 2:
                return count, timeout_s, at + 1
            case b"STREAMS":
                raise RedisError(
                    "ERR Unbalanced XREAD list of streams: for each stream key an ID "
                    "or '$' must be specified."
                )
            case b"NOACK" | b"GROUP" as name if name == b"NOACK" or at + 2 < len(words):
                raise RedisError(
                    f"ERR The {name.decode()} option is only supported by XREADGROUP. "
                    "You called XREAD instead."
                )
            case _:
                break
    raise RedisError(SYNTAX)


def xread_timeout(words: list[bytes]) -> float | None:
    """Return how many seconds XREAD may wait; None without its option BLOCK."""
    return _read_options(words)[1]


def xread(keyspace: Keyspace, args: Args) -> Reply:
    """XREAD: return the entries of streams that follow the given ids."""
    words = args.rest()
    count, _, first = _read_options(words)
    ids = (first + len(words)) // 2
    keys = [stored_key(args.database, name) for name in words[first:ids]]
    found: list[Reply] = []
    for at, key in enumerate(keys):
        stream = (
            keyspace.sequence(key, STREAM) if offers(keyspace, key, STREAM) else None
        )
        if words[ids + at] == b"$":
            words[ids + at] = id_text(0 if stream is None else last_id(stream))
        low = parse_id(words[ids + at]) + 1
        if stream and (
            entries := _entries(args, _between(stream, low, _ID_MAX), count)
        ):
            found += words[first + at], entries
    if not found and keyspace.wait is not None:
        raise WouldBlock(keys, words)
    return Shaped(Shape.STREAMS, found) if found else NO_ARRAY
