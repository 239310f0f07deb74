"""
Compares a stream and its consumer groups in two stores, and writes only what differs.

A consumer group may have a pending entry that is deleted from the stream.  Only an
existing entry can be claimed, so a placeholder is appended, claimed and deleted.  If
the target is already past that id, the stream is written anew.

The times of consumers are not compared, since no command sets them.  Nor is the idle
time of a deleted pending entry: any claim drops such an entry.
"""

from __future__ import annotations

import heapq
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Any

from twisted_kvs.commands.sequences.stream_ids import id_text, parse_id
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.redis_connection import Words, as_dict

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
"""The field and value of the entry that stands for a deleted pending entry."""
IDLE_SLACK_S = 2.0
"""The idle times of pending entries count as equal if they differ by less than this."""
CLAIMS_MAX = 100
"""Limit for the claims in one batch.  The time that a batch takes is missing from the
idle times that it sets."""
_Records = Iterator[tuple[int, Any]]
"""Entries or pending entries, each with its id, in the order of the ids."""
_Attempt = Generator[Sequence[Words], None, bool]
"""A generator of repairs that returns False if the stream must be written anew."""


@dataclass(frozen=True, slots=True)
class _Delivery:
    """A pending entry: a consumer has got the entry, and has not acknowledged it."""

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


def creation_commands(name: bytes) -> list[Words]:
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
    yield [[b"DEL", name], *creation_commands(name)]
    # If this fails, the source has changed, and will report the stream again.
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
    """
    Yield a stream's last id and consumer groups, for a hash that an exact copy shares.
    """
    yield id_text(end := last_id(reader))
    for group, last in _groups(reader).items():
        delivered_id = reader.store.delivered(reader.key, group, last)
        yield group, id_text(delivered_id), frozenset(_consumers(reader, group))
        pending = _pending(reader, group)
        yield from ((group, id_text(at), entry) for at, entry in pending if at <= end)


def stream_state(reader: KeyReader) -> Iterator[object]:
    """
    Yield the entries and consumer groups of a stream, for a hash.

    The hash of a ``_Delivery`` omits its time.  So the last item holds the time of the
    latest delivery, which the caller can compare.
    """
    yield (end := last_id(reader))
    yield from ((at, *fields) for at, fields in _range(reader, end))
    newest = _Delivery(b"", 0, -1e18, -1e18)
    for group, last in _groups(reader).items():
        yield group, last, frozenset(_consumers(reader, group))
        for at, delivery in _pending(reader, group):
            yield group, at, delivery
            earliest = max(delivery.earliest, newest.earliest)
            newest = _Delivery(b"", 0, earliest, max(delivery.latest, newest.latest))
    yield newest


def _with_placeholders(source: KeyReader, end: int, after: int) -> _Records:
    """
    Yield the entries up to ``end``, and placeholders for the deleted pending entries
    with an id above ``after``.
    """
    groups = _groups(source) if after < end else {}
    pending = [_pending(source, group, id_text(after + 1)) for group in groups]
    # For equal ids, the merge yields the entry before the pending entries.
    merged = heapq.merge(_range(source, end), *pending, key=lambda record: record[0])
    for at, records in groupby(merged, key=lambda record: record[0]):
        if at > end:
            return
        _, record = next(records)
        yield at, PLACEHOLDER if isinstance(record, _Delivery) else record


def _entries(
    records: _Records, target: KeyReader, new: dict[bytes, Any], after: int = 0
) -> _Attempt:
    """Yield the repairs of the entries above the id ``after``, and of the last id."""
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
    for page in _differences(records, _range(target, last, after)):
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
        delivered_id = source.store.delivered(source.key, group, last)
        if old.get(group) != delivered_id:
            verb = b"SETID" if group in old else b"CREATE"
            yield [[b"XGROUP", verb, name, group, id_text(delivered_id)]]
        expected, existing = _consumers(source, group), _consumers(target, group)
        yield [
            [b"XGROUP", verb, name, group, consumer]
            for verb, names in (
                (b"DELCONSUMER", existing - expected),
                (b"CREATECONSUMER", expected - existing),
            )
            for consumer in sorted(names)
        ]
        is_done &= yield from _pending_repairs(source, target, group)
    return is_done


def _pending_repairs(source: KeyReader, target: KeyReader, group: bytes) -> _Attempt:
    name, is_done = source.name, True
    for page in _differences(_pending(source, group), _pending(target, group)):
        yield [[b"XACK", name, group, id_text(at)] for at, new in page if new is None]
        claims = {at: new for at, new in page if new is not None}
        if deleted := {at: claims.pop(at) for at in _missing_ids(target, list(claims))}:
            is_done = is_done and _has_pending(target, group, deleted)
        remaining = iter(claims.items())
        while batch := list(islice(remaining, CLAIMS_MAX)):
            yield [_claim(name, group, at, new) for at, new in batch]
    return is_done


def _claim(name: bytes, group: bytes, at: int, new: _Delivery) -> Words:
    idle_ms = (clock.seconds() - new.latest) * 1000
    return [
        *(b"XCLAIM", name, group, new.consumer, b"0", id_text(at), b"FORCE", b"JUSTID"),
        *(b"IDLE", b"%d" % idle_ms, b"RETRYCOUNT", b"%d" % new.count),
    ]


def _has_pending(target: KeyReader, group: bytes, claims: dict[int, _Delivery]) -> bool:
    """Whether the target has these pending entries, whatever their idle times."""
    # Skip later ids: their entries were added after the entries were compared.
    end = last_id(target)
    by_id = {id_text(at): delivery for at, delivery in claims.items() if at <= end}
    reads = [[b"XPENDING", target.name, group, at, at, b"1"] for at in by_id]
    return all(
        [(consumer, count) for _, consumer, _, count in checked(reply)]
        == [(delivery.consumer, delivery.count)]
        for delivery, reply in zip(by_id.values(), target.pipeline(reads), strict=True)
    )


def _missing_ids(reader: KeyReader, ids: list[int]) -> list[int]:
    """Return the given ids that no entry has."""
    reads = [[b"XRANGE", reader.name, at, at] for at in map(id_text, ids)]
    return [at for at, x in zip(ids, reader.pipeline(reads), strict=True) if x == []]


def _differences(new: _Records, old: _Records) -> Iterator[list[tuple[int, Any]]]:
    """
    Yield the ids whose records differ, in batches, each with the new record or None.
    """
    batch: list[tuple[int, Any]] = []
    count = size = 0
    left, right = next(new, None), next(old, None)
    while left or right:
        at = min(one[0] for one in (left, right) if one)
        records = [one[1] if one and one[0] == at else None for one in (left, right)]
        if records[0] != records[1]:
            batch.append((at, records[0]))
        count, size = count + 1, size + size_of(records[0])
        if count == PAGE_ITEMS or size >= PAGE_BYTES:
            yield batch
            batch, count, size = [], 0, 0
        left = left if records[0] is None else next(new, None)
        right = right if records[1] is None else next(old, None)
    yield batch


def _range(reader: KeyReader, end: int, after: int = 0) -> _Records:
    """Yield the entries with ids above ``after``, up to ``end``."""
    pager, last = Pager(reader), after

    def command(count: int) -> Words:
        span = id_text(last), id_text(end)
        return [b"XRANGE", reader.name, *span, b"COUNT", b"%d" % (count + 1)]

    while True:
        # A page begins with the last entry again, to detect a duplicate id.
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


def _pending(reader: KeyReader, group: bytes, first: bytes = b"-") -> _Records:
    """Yield the pending entries of a consumer group, from the id ``first`` on."""
    while True:
        count, asked_at = b"%d" % PAGE_ITEMS, clock.seconds()
        page = reader.ask(b"XPENDING", reader.name, group, first, b"+", count)
        moments = asked_at, clock.seconds()
        for text, consumer, idle_ms, deliveries in page:
            bounds = [at - idle_ms / 1000 for at in moments]
            yield parse_id(text), _Delivery(consumer, max(deliveries, 0), *bounds)
        if len(page) < PAGE_ITEMS:
            return
        first = b"(" + page[-1][0]


def _groups(reader: KeyReader) -> dict[bytes, int]:
    reply = map(as_dict, reader.ask(b"XINFO", b"GROUPS", reader.name))
    return {one[b"name"]: parse_id(one[b"last-delivered-id"]) for one in reply}


def _consumers(reader: KeyReader, group: bytes) -> set[bytes]:
    reply = reader.ask(b"XINFO", b"CONSUMERS", reader.name, group)
    return {as_dict(one)[b"name"] for one in reply}


def last_id(reader: KeyReader) -> int:
    """Return the greatest id that a stream has had."""
    fields = as_dict(reader.ask(b"XINFO", b"STREAM", reader.name))
    return parse_id(fields[b"last-generated-id"])
