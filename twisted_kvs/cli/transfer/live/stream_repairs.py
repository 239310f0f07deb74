"""
Compares a stream and its consumer groups in two stores, and writes only what differs.

An *orphan* is a pending entry that the stream no longer has.  Only an entry that exists
can be claimed, so a placeholder is appended, claimed and deleted.  If the target is
past its id, the stream is written anew for that.

The times of consumers are not compared, since no command sets them.  Nor is the idle
time of an orphan: any claim drops it.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Any

from twisted_kvs import clock
from twisted_kvs.cli.transfer.redis_connection import Words, as_dict
from twisted_kvs.commands.sequences.stream_ids import id_text, parse_id

from .key_reader import (
    PAGE_BYTES,
    PAGE_ITEMS,
    KeyReader,
    KeyRefused,
    Pager,
    Repairs,
    checked,
    size_of,
)

PLACEHOLDER = b"", b""
"""The field and value of the entry that stands for an orphan."""
IDLE_SLACK_S = 2.0
"""The idle times of pending entries count as equal if they differ by less."""
CLAIMS_MAX = 100
"""Limit for the claims of a batch: the time that it takes is lost from idle times."""
_Rows = Iterator[tuple[int, Any]]
"""Entries or pending entries, each with its id, in the order of the ids."""
_Attempt = Generator[Sequence[Words], None, bool]
"""Repairs that return False if the stream must be written anew."""


@dataclass(frozen=True, slots=True)
class _Delivery:
    """A pending entry."""

    consumer: bytes
    count: int
    earliest: float
    latest: float
    """The bounds for the time of its delivery, on the clock of this process."""

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, _Delivery)
            and (self.consumer, self.count) == (other.consumer, other.count)
            and self.earliest - other.latest < IDLE_SLACK_S
            and other.earliest - self.latest < IDLE_SLACK_S
        )

    def __hash__(self) -> int:
        return hash((self.consumer, self.count))


def creation(name: bytes) -> list[Words]:
    """Return the commands that create a stream without entries and without an id."""
    return [
        [b"XGROUP", b"CREATE", name, b"creating", b"0", b"MKSTREAM"],
        [b"XGROUP", b"DESTROY", name, b"creating"],
    ]


def stream_repairs(source: KeyReader, target: KeyReader) -> Repairs:
    """Yield the repairs of a stream; the target has a stream, or no value."""
    name = source.name
    if target.ask(b"EXISTS", name) and (yield from _edits(source, target)):
        return
    yield [[b"DEL", name], *creation(name)]
    # If this fails, the source has changed, and names the stream again.
    yield from _edits(source, target)


def _edits(source: KeyReader, target: KeyReader) -> _Attempt:
    """Yield the repairs of a stream that both stores have."""
    new = as_dict(source.ask(b"XINFO", b"STREAM", source.name))
    end, last = parse_id(new[b"last-generated-id"]), last_id(target)
    if not (yield from _entries(_with_placeholders(source, end, last), target, new)):
        return False
    is_done = yield from group_repairs(source, target)
    if last < end and target.ask(b"XLEN", target.name) != new[b"length"]:
        yield from _entries(_range(source, end, last), target, new, last)
    return is_done


def group_state(reader: KeyReader) -> Iterator[object]:
    """Yield the last id and the groups, with hashes that are equal in an exact copy."""
    yield id_text(end := last_id(reader))
    for group, last in _groups(reader).items():
        place = reader.store.delivered(reader.key, group, last)
        yield group, id_text(place), frozenset(_consumers(reader, group))
        pending = _pending(reader, group)
        yield from ((group, id_text(at), one) for at, one in pending if at <= end)


def stream_state(reader: KeyReader) -> Iterator[object]:
    """Yield all that is compared; last the latest delivery, as hashes lack times."""
    yield (end := last_id(reader))
    yield from ((at, *fields) for at, fields in _range(reader, end))
    newest = _Delivery(b"", 0, -1e18, -1e18)
    for group, last in _groups(reader).items():
        yield group, last, frozenset(_consumers(reader, group))
        for at, one in _pending(reader, group):
            yield group, at, one
            earliest = max(one.earliest, newest.earliest)
            newest = _Delivery(b"", 0, earliest, max(one.latest, newest.latest))
    yield newest


def _with_placeholders(source: KeyReader, end: int, after: int) -> _Rows:
    """Yield the entries up to an id, and a placeholder for each orphan after one."""
    groups = _groups(source) if after < end else {}
    pending = [_pending(source, group, id_text(after + 1)) for group in groups]
    # Of equal ids, the entry comes first.
    merged = heapq.merge(_range(source, end), *pending, key=lambda row: row[0])
    for at, rows in groupby(merged, key=lambda row: row[0]):
        if at > end:
            return
        _, row = next(rows)
        yield at, PLACEHOLDER if isinstance(row, _Delivery) else row


def _entries(
    rows: _Rows, target: KeyReader, new: dict[bytes, Any], after: int = 0
) -> _Attempt:
    """Yield the repairs of the entries after an id, and of the last id."""
    name, end = target.name, parse_id(new[b"last-generated-id"])
    old = as_dict(target.ask(b"XINFO", b"STREAM", name))
    if (last := parse_id(old[b"last-generated-id"])) > end:
        return False
    if old[b"first-entry"] and not new[b"first-entry"]:
        yield [[b"XTRIM", name, b"MAXLEN", b"0"]]
    elif old[b"first-entry"]:
        first = new[b"first-entry"][0]
        if parse_id(old[b"first-entry"][0]) < parse_id(first):
            yield [[b"XTRIM", name, b"MINID", first]]
    for page in _joined(rows, _range(target, last, after)):
        if any(fields and at <= last for at, fields in page):
            return False
        yield [
            [b"XADD", name, id_text(at), *fields]
            if fields
            else [b"XDEL", name, id_text(at)]
            for at, fields in page
        ]
    if last_id(target) != end:
        yield [[b"XSETID", name, id_text(end)]]
    return True


def group_repairs(source: KeyReader, target: KeyReader) -> _Attempt:
    """Yield the repairs of the consumer groups of a stream that both stores have."""
    name = source.name
    new, old, is_done = _groups(source), _groups(target), True
    yield [[b"XGROUP", b"DESTROY", name, group] for group in old if group not in new]
    for group, last in new.items():
        place = source.store.delivered(source.key, group, last)
        if old.get(group) != place:
            verb = b"SETID" if group in old else b"CREATE"
            yield [[b"XGROUP", verb, name, group, id_text(place)]]
        wanted, found = _consumers(source, group), _consumers(target, group)
        yield [
            [b"XGROUP", verb, name, group, one]
            for verb, names in (
                (b"DELCONSUMER", found - wanted),
                (b"CREATECONSUMER", wanted - found),
            )
            for one in sorted(names)
        ]
        is_done &= yield from _pending_repairs(source, target, group)
    return is_done


def _pending_repairs(source: KeyReader, target: KeyReader, group: bytes) -> _Attempt:
    name, is_done = source.name, True
    for page in _joined(_pending(source, group), _pending(target, group)):
        yield [[b"XACK", name, group, id_text(at)] for at, new in page if new is None]
        claims = {at: new for at, new in page if new is not None}
        if lacking := {at: claims.pop(at) for at in _lacking(target, list(claims))}:
            is_done = is_done and _has_orphans(target, group, lacking)
        left = iter(claims.items())
        while batch := list(islice(left, CLAIMS_MAX)):
            yield [_claim(name, group, at, new) for at, new in batch]
    return is_done


def _claim(name: bytes, group: bytes, at: int, new: _Delivery) -> Words:
    idle_ms = (clock.seconds() - new.latest) * 1000
    return [
        *(b"XCLAIM", name, group, new.consumer, b"0", id_text(at), b"FORCE", b"JUSTID"),
        *(b"IDLE", b"%d" % idle_ms, b"RETRYCOUNT", b"%d" % new.count),
    ]


def _has_orphans(target: KeyReader, group: bytes, wanted: dict[int, _Delivery]) -> bool:
    """Whether the target has these pending entries, whatever their idle times."""
    # Later ids have come after the entries were compared.
    end = last_id(target)
    due = {id_text(at): one for at, one in wanted.items() if at <= end}
    reads = [[b"XPENDING", target.name, group, at, at, b"1"] for at in due]
    return all(
        [(who, count) for _, who, _, count in checked(reply)]
        == [(one.consumer, one.count)]
        for one, reply in zip(due.values(), target.pipeline(reads), strict=True)
    )


def _lacking(reader: KeyReader, ids: list[int]) -> list[int]:
    """Return those of some ids that no entry has."""
    reads = [[b"XRANGE", reader.name, at, at] for at in map(id_text, ids)]
    return [at for at, x in zip(ids, reader.pipeline(reads), strict=True) if x == []]


def _joined(new: _Rows, old: _Rows) -> Iterator[list[tuple[int, Any]]]:
    """Yield the ids whose rows differ, page by page, each with the new row or None."""
    page: list[tuple[int, Any]] = []
    count = size = 0
    left, right = next(new, None), next(old, None)
    while left or right:
        at = min(one[0] for one in (left, right) if one)
        rows = [one[1] if one and one[0] == at else None for one in (left, right)]
        if rows[0] != rows[1]:
            page.append((at, rows[0]))
        count, size = count + 1, size + size_of(rows[0])
        if count == PAGE_ITEMS or size >= PAGE_BYTES:
            yield page
            page, count, size = [], 0, 0
        left = left if rows[0] is None else next(new, None)
        right = right if rows[1] is None else next(old, None)
    yield page


def _range(reader: KeyReader, end: int, after: int = 0) -> _Rows:
    """Yield the entries after one id, up to another."""
    pager, last = Pager(reader), after

    def command(count: int) -> Words:
        span = id_text(last), id_text(end)
        return [b"XRANGE", reader.name, *span, b"COUNT", b"%d" % (count + 1)]

    while True:
        # A page begins with the last entry again, which shows a second one with its id.
        page, count = pager.read(command)
        for number, (text, fields) in enumerate(page):
            if (at := parse_id(text)) != last:
                yield at, fields
            elif number:
                raise KeyRefused(
                    "two entries have one id; kvs export --format resp renumbers them"
                )
            last = at
        if len(page) <= count:
            return


def _pending(reader: KeyReader, group: bytes, first: bytes = b"-") -> _Rows:
    """Yield the pending entries of a group, from an id on."""
    while True:
        count, asked_at = b"%d" % PAGE_ITEMS, clock.seconds()
        page = reader.ask(b"XPENDING", reader.name, group, first, b"+", count)
        moments = asked_at, clock.seconds()
        for text, who, idle_ms, deliveries in page:
            bounds = [at - idle_ms / 1000 for at in moments]
            yield parse_id(text), _Delivery(who, max(deliveries, 0), *bounds)
        if len(page) < PAGE_ITEMS:
            return
        first = b"(" + page[-1][0]


def _groups(reader: KeyReader) -> dict[bytes, int]:
    listed = map(as_dict, reader.ask(b"XINFO", b"GROUPS", reader.name))
    return {one[b"name"]: parse_id(one[b"last-delivered-id"]) for one in listed}


def _consumers(reader: KeyReader, group: bytes) -> set[bytes]:
    listed = reader.ask(b"XINFO", b"CONSUMERS", reader.name, group)
    return {as_dict(one)[b"name"] for one in listed}


def last_id(reader: KeyReader) -> int:
    """Return the greatest id that a stream has had."""
    facts = as_dict(reader.ask(b"XINFO", b"STREAM", reader.name))
    return parse_id(facts[b"last-generated-id"])
