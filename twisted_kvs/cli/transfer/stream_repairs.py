"""
Compares a stream and its consumer groups in two stores, and writes only what differs.

The times of consumers and deliveries are not compared.  Neither are pending entries
that the stream no longer has: no command can create them.
"""

from __future__ import annotations

import secrets
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from twisted_kvs.commands.sequences.stream_ids import id_text, parse_id

from .key_reader import (
    PAGE_BYTES,
    PAGE_ITEMS,
    KeyReader,
    KeyRefused,
    Pager,
    Repairs,
    size_of,
)
from .redis_connection import Words

_Rows = Iterator[tuple[int, Any]]
"""Entries or pending entries, each with its id, in the order of the ids."""


@dataclass(frozen=True, slots=True)
class _Delivery:
    """A pending entry."""

    consumer: bytes
    count: int
    idle_ms: int = field(compare=False)


def stream_repairs(source: KeyReader, target: KeyReader) -> Repairs:
    """Yield the repairs of a stream; the target has a stream, or no value."""
    name = source.name
    new = _facts(source.ask(b"XINFO", b"STREAM", name))
    end = parse_id(new[b"last-generated-id"])
    if not (yield from _entries(source, target, new)):
        yield [[b"DEL", name]]
        yield from _entries(source, target, new)
    if last_id(target) != end:
        yield [[b"XSETID", name, id_text(end)]]
    yield from group_repairs(source, target)


def _entries(
    source: KeyReader, target: KeyReader, new: dict[bytes, Any]
) -> Generator[Sequence[Words], None, bool]:
    """Yield the repairs of the entries; return False if they must be written anew."""
    name, end = source.name, parse_id(new[b"last-generated-id"])
    if not target.ask(b"EXISTS", name):
        # No other command creates a stream without an id.
        group = name, secrets.token_hex(16).encode()
        yield [
            [b"XGROUP", b"CREATE", *group, b"0", b"MKSTREAM"],
            [b"XGROUP", b"DESTROY", *group],
        ]
    old = _facts(target.ask(b"XINFO", b"STREAM", name))
    if (last := parse_id(old[b"last-generated-id"])) > end:
        return False
    if old[b"first-entry"] and not new[b"first-entry"]:
        yield [[b"XTRIM", name, b"MAXLEN", b"0"]]
    elif old[b"first-entry"]:
        first = new[b"first-entry"][0]
        if parse_id(old[b"first-entry"][0]) < parse_id(first):
            yield [[b"XTRIM", name, b"MINID", first]]
    for page in _joined(_range(source, end), _range(target, last)):
        if any(fields and at <= last for at, fields in page):
            return False
        yield [
            [b"XADD", name, id_text(at), *fields]
            if fields
            else [b"XDEL", name, id_text(at)]
            for at, fields in page
        ]
    return True


def group_repairs(source: KeyReader, target: KeyReader) -> Repairs:
    """Yield the repairs of the consumer groups of a stream that both stores have."""
    name = source.name
    new, old = _groups(source), _groups(target)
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
        yield from _pending_repairs(source, target, group)


def _pending_repairs(source: KeyReader, target: KeyReader, group: bytes) -> Repairs:
    name = source.name
    for page in _joined(_pending(source, group), _pending(target, group)):
        commands: list[Words] = [
            [b"XACK", name, group, id_text(at)] for at, new in page if new is None
        ]
        claims = [(id_text(at), new) for at, new in page if new is not None]
        entries = source.pipeline([[b"XRANGE", name, at, at] for at, _ in claims])
        for (at, new), entry in zip(claims, entries, strict=True):
            if entry != []:
                claim = [b"XCLAIM", name, group, new.consumer, b"0", at, b"FORCE"]
                facts = b"IDLE", b"%d" % new.idle_ms, b"RETRYCOUNT", b"%d" % new.count
                commands.append([*claim, *facts, b"JUSTID"])
        yield commands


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


def _range(reader: KeyReader, end: int) -> _Rows:
    """Yield the entries up to an id."""
    pager, last = Pager(reader), 0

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


def _pending(reader: KeyReader, group: bytes) -> _Rows:
    """Yield the pending entries of a group."""
    first = b"-"
    while True:
        count = b"%d" % PAGE_ITEMS
        page = reader.ask(b"XPENDING", reader.name, group, first, b"+", count)
        for text, who, idle_ms, deliveries in page:
            yield parse_id(text), _Delivery(who, max(deliveries, 0), idle_ms)
        if len(page) < PAGE_ITEMS:
            return
        first = b"(" + page[-1][0]


def _groups(reader: KeyReader) -> dict[bytes, int]:
    listed = map(_facts, reader.ask(b"XINFO", b"GROUPS", reader.name))
    return {one[b"name"]: parse_id(one[b"last-delivered-id"]) for one in listed}


def _consumers(reader: KeyReader, group: bytes) -> set[bytes]:
    listed = reader.ask(b"XINFO", b"CONSUMERS", reader.name, group)
    return {_facts(one)[b"name"] for one in listed}


def last_id(reader: KeyReader) -> int:
    """Return the greatest id that a stream has had."""
    facts = _facts(reader.ask(b"XINFO", b"STREAM", reader.name))
    return parse_id(facts[b"last-generated-id"])


def _facts(words: list[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))
