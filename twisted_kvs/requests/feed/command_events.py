"""
Joins the events that commands have named with what a commit has done to their keys.

The events of a command hold where it has run.  After a partition they may not hold
here::

    node 1, at 10:00    DEL k      del
    node 2, at 10:01    SET k 2    set

The SET wins.  If node 2 reported "del" after the heal, its subscribers would drop a key
that exists.  So the events of a commit count only if the key has changed as they
say.  Otherwise the change of the key is reported, here none.

The change of the key also adds what no command knows: that the old value, or some of
its fields, had expired; and what a later write without a record has done.

``KeyEvents.committed`` calls ``with_commands``.  The example is
``test_a_write_that_loses`` in ``resp/test_notifications.py``.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from operator import attrgetter
from typing import NamedTuple

from twisted_kvs.core.causality import Actor, Dot, actor_name
from twisted_kvs.core.messages.key_events import (
    DERIVED,
    REMOVALS,
    SILENT,
    TTL_EVENTS,
    EventRecord,
)

from .key_changes import KeyChange

_TTL_OR_DEL = {("expire",), ("persist",), ("del",)}


class RecordedWrites:
    """The writes that have an event record."""

    def __init__(self, records: Iterable[EventRecord]) -> None:
        """:param records: those of each actor in the order of their writes."""
        self._by_actor: defaultdict[Actor, list[EventRecord]] = defaultdict(list)
        for record in records:
            self._by_actor[record.actor].append(record)

    def __contains__(self, dot: Dot) -> bool:
        records = self._by_actor.get(dot[0], [])
        at = bisect_left(records, dot[1], key=attrgetter("last"))
        return at < len(records) and records[at].first <= dot[1]


class Compared(NamedTuple):
    """One key, compared before and after a commit."""

    change: KeyChange
    had_value: bool
    has_value: bool
    is_recorded: bool
    """Whether its new versions have event records."""
    is_contested: bool
    """Whether a new version has met a concurrent write."""


def with_commands(
    records: Iterable[EventRecord], compared: Mapping[str, Compared]
) -> list[KeyChange]:
    """Return the changes of a commit; those of commands are in their order."""
    named: list[KeyChange] = []
    indexes: defaultdict[str, list[int]] = defaultdict(list)
    last_names: dict[str, str] = {}
    silent: set[str] = set()
    for record in records:
        for key, name in record.events:
            last_names[key] = name
            if name == SILENT:
                silent.add(key)
            elif name != DERIVED:
                indexes[key].append(len(named))
                named.append(KeyChange(record.dot, key, (name,)))
    before, after = list[KeyChange](), list[KeyChange]()
    for key, one in compared.items():
        is_derived = last_names.get(key) == DERIVED or not one.is_recorded
        events = [named[at] for at in indexes[key]]
        if not events:
            before.append(_without_command(one, is_derived=is_derived))
            continue
        if _is_refuted(events, one, has_silent_write=key in silent):
            events = [event._replace(names=()) for event in events]
            after.append(one.change)
        else:
            events = _with_expiries(events, one)
            if is_derived:
                after.append(_as_later(one.change, events[-1]))
            else:
                events[-1] = events[-1]._replace(expires=one.change.expires)
        for at, event in zip(indexes[key], events, strict=True):
            named[at] = event
    return [*before, *named, *after]


def _without_command(one: Compared, *, is_derived: bool) -> KeyChange:
    """Return the change of a key for which no command has named an event."""
    change = one.change
    if one.is_recorded and change.names == ("del",) and not one.had_value:
        return change._replace(names=())  # A DEL has found nothing.
    if is_derived or one.is_contested:
        return change
    names = ("hexpired",) if "hexpired" in change.names else ()
    return change._replace(names=names, late=None)


def _is_refuted(
    events: list[KeyChange], one: Compared, *, has_silent_write: bool
) -> bool:
    """Return whether the change of a key says more, or else, than its events."""
    names, found = [event.names[0] for event in events], one.change.names
    of_value = [name for name in names if name not in TTL_EVENTS]
    if set(names) == {"hexpired"}:
        return True  # Only the comparison shows whether a field has expired.
    if not of_value:
        # A write without a record may have been renewed before it arrived.
        return one.is_contested or ("set" in found and not has_silent_write)
    is_removed = of_value[-1] in REMOVALS
    if one.is_contested:
        return ("del" if is_removed else "set") not in found
    # The winner of a conflict may be overwritten, too, so that no siblings show it.
    may_have_lost = len({actor_name(event.dot[0]) for event in events}) > 1
    may_have_lost |= is_removed and names[-1] in TTL_EVENTS
    return may_have_lost and one.is_recorded and is_removed == one.has_value


def _with_expiries(events: list[KeyChange], one: Compared) -> list[KeyChange]:
    """Return the events of a key, with those of its old value's expiry."""
    change, first = one.change, events[0]
    late = change.late if first.names in _TTL_OR_DEL else None
    if first.names == ("new",) and one.is_contested and one.had_value:
        first = first._replace(names=())
    first = first._replace(lapsed=change.lapsed, late=late)
    if "hexpired" in change.names and all(e.names != ("hexpired",) for e in events):
        is_emptied = first.names == ("new",)
        expiry = ("hexpired", "del") if is_emptied else ("hexpired",)
        first = first._replace(names=expiry + first.names)
    events = [first, *events[1:]]
    for at, (event, following) in enumerate(zip_longest(events, events[1:])):
        is_gone = following.names == ("new",) if following else not one.has_value
        if event.names == ("hexpired",) and is_gone:
            events[at] = event._replace(names=("hexpired", "del"))
    return events


def _as_later(change: KeyChange, last: KeyChange) -> KeyChange:
    """Return a key's change by a write without a record, after its commands' events."""
    told = {"new", "hexpired", *(["del"] if REMOVALS & {*last.names} else [])}
    names = tuple([name for name in change.names if name not in told])
    return change._replace(names=names, lapsed=0, late=None)
