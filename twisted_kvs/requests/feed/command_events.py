"""
Joins the events that commands have named with what a commit has done to their keys.

The events of a command hold where it has run.  After a partition they may not hold
here::

    node 1, at 10:00    DEL k      del
    node 2, at 10:01    SET k 2    set

The SET wins.  If node 2 reported "del" after the heal, its subscribers would drop a key
that exists.  So if a write has met a concurrent one, its events count only if the key
has changed as they say.  Otherwise the change of the key is reported, here none.

The change of the key also adds what no command knows: that the old value, or some of
its fields, had expired; and what a later write without a record has done.

``KeyEvents.committed`` calls ``with_commands``.  The example is
``test_a_write_that_loses`` in ``tests/resp/test_notifications.py``.

Rule: R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import NamedTuple

from twisted_kvs.commands.keyspace.notices import REMOVALS
from twisted_kvs.core.causality import Actor, Dot
from twisted_kvs.core.messages.key_events import DERIVED, EventRecord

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
    ends_derived: dict[str, bool] = {}
    for record in records:
        for key, name in record.events:
            ends_derived[key] = name == DERIVED
            if name != DERIVED:
                indexes[key].append(len(named))
                named.append(KeyChange(record.dot, key, (name,)))
    before, after = list[KeyChange](), list[KeyChange]()
    for key, one in compared.items():
        is_derived = ends_derived.get(key, False) or not one.is_recorded
        if key not in indexes:
            before.append(_without_command(one, is_derived=is_derived))
        elif one.is_contested and not _agrees(named[indexes[key][-1]], one.change):
            for at in indexes[key]:
                named[at] = named[at]._replace(names=())
            after.append(one.change)
        else:
            first, last = indexes[key][0], indexes[key][-1]
            named[first] = _as_first(named[first], one)
            if is_derived:
                after.append(_as_later(one.change, named[last]))
            else:
                named[last] = named[last]._replace(expires=one.change.expires)
    return [*before, *named, *after]


def _without_command(one: Compared, *, is_derived: bool) -> KeyChange:
    """Return the change of a key for which no command has named an event."""
    change = one.change
    if one.is_recorded and change.names == ("del",) and not one.had_value:
        return change._replace(names=())  # A DEL has found nothing.
    if is_derived or one.is_contested:
        return change
    # Redis has no event for its command, such as XACK.
    names = ("hexpired",) if "hexpired" in change.names else ()
    return change._replace(names=names, late=None)


def _agrees(last: KeyChange, change: KeyChange) -> bool:
    """Return whether a key has changed as the last event of its commands says."""
    return ("del" if last.names[0] in REMOVALS else "set") in change.names


def _as_first(first: KeyChange, one: Compared) -> KeyChange:
    """Return the first event of a key, after what had become of its old value."""
    change, names = one.change, first.names
    if "hexpired" in change.names:
        names = ("hexpired", "del", *names) if "new" in names else ("hexpired", *names)
    elif names == ("new",) and one.is_contested and one.had_value:
        names = ()
    late = change.late if first.names in _TTL_OR_DEL else None
    return first._replace(names=names, lapsed=change.lapsed, late=late)


def _as_later(change: KeyChange, last: KeyChange) -> KeyChange:
    """Return a key's change by a write without a record, after its commands' events."""
    told = {"new", "hexpired", *(["del"] if REMOVALS & {*last.names} else [])}
    names = tuple([name for name in change.names if name not in told])
    return change._replace(names=names, lapsed=0, late=None)
