"""
Checks what each replica of a mirror's target shows, after each of its commits.

* It shows only values that a node of the source has had.
* It loses a key only if a client has deleted it at the source, or by a choice.  A
  choice deletes no more keys than its hold has shown, and none that came later.
* It gets no key that was written after the rule was dropped or paused.
* In the end it has the values and TTLs of the source.

The name of this checker is ``mirrors``.
"""

from __future__ import annotations

from typing import Any

from twisted_kvs.commands.list_chunks import SequenceChunk, is_sequence
from twisted_kvs.core.crdt.contents import content_of, kind_of
from twisted_kvs.core.keys.link_rules import Rule
from twisted_kvs.core.versions import visible
from twisted_kvs.links.calls.reports import Hold
from twisted_kvs.simulation.excuses.events import Cause, Event
from twisted_kvs.simulation.excuses.promises import SETTLED_S, TWO_WINNERS
from twisted_kvs.simulation.world.cluster import Process
from twisted_kvs.simulation.world.ends import End
from twisted_kvs.simulation.world.values import durable_values

from .link_flows import Flow, MonitoredEnd, shortened

BULK = "bulk"
"""What the names of a flood's keys begin with.  These are texts without a TTL."""
EDITED = "first", "second", "third", "fourth"
"""The items of a large collection that clients change singly."""
_EDITED = frozenset(name.encode() for name in EDITED)
_SEEN_MAX = 8


class MirrorFlow(Flow):
    """It names keys without their prefix."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.deleted: set[bytes] = set()
        """The keys that a client may have deleted at the source, also by a TTL."""
        self.expiring: set[bytes] = set()
        """The keys that have got a TTL, or one for a field."""
        self.tampered: set[bytes] = set()
        """The keys that a client or an import has written at the target."""
        self._had: dict[bytes, set[object]] = {}
        self._shown: dict[Process, dict[tuple[str, bytes], object]] = {}
        self._gone: set[tuple[str, bytes]] = set()
        """The keys that the target has lost, although no client has deleted them."""
        self._previewed: set[bytes] = set()
        """The keys that were written before the last choice."""
        self._seen: list[tuple[float, dict[bytes, Any]]] = []
        """What the source has had at the last calls of ``overdue``, and when."""

    def on_choice(self, hold: Hold) -> None:
        super().on_choice(hold)
        self._previewed = {*self.written_at}

    def on_restore(self, end: End) -> None:
        super().on_restore(end)
        if end is self.target:
            self._shown.clear()

    def on_import(self) -> None:
        """Note that an import writes the keys at the target, large ones in parts."""
        self.tampered.update(self.written_at)

    def on_commit(self, end: MonitoredEnd, process: Process) -> None:
        """Look at a node of either end that has stored a write."""
        if end is self.source:
            for (_, name), value in self._read(end, process, self.sources).items():
                self._had.setdefault(name, set()).add(value)
        elif end is self.target and process.node.replication.standing.serves:
            self._check(process)
        else:  # A proxy drops its data.
            self._shown.pop(process, None)

    def _read(
        self, end: MonitoredEnd, process: Process, prefixes: list[str]
    ) -> dict[tuple[str, bytes], object]:
        """Return the items of each collection, and the length of each list."""
        read, found = durable_values(process.node), dict[tuple[str, bytes], object]()
        for prefix in dict.fromkeys(prefixes):
            for name in self.written_at:
                shown = visible(read(prefix + name.decode()))
                if not (value := end.monitor.pages.whole(shown, read)):
                    continue
                if is_sequence(value):
                    chunk = SequenceChunk.of(value)
                    found[prefix, name] = len(chunk.contents) + chunk.after
                elif kind_of(value).is_collection:
                    items = content_of(value).items.items()
                    # A copy leaves out the fields that have expired.
                    skipped = _EDITED if name in self.expiring else ()
                    found[prefix, name] = frozenset(
                        one for one in items if one[0] not in skipped
                    )
                else:
                    found[prefix, name] = None
        return found

    def _demand(
        self, part: str, problem: object, excuse: Cause | Event | None = None
    ) -> None:
        text = f"{self.name}, {self.rules[0]}: {problem}" if problem else ""
        self.target.demand(f"mirrors: {part}", text, excuse)

    def _check(self, process: Process) -> None:
        old = self._shown.get(process, {})
        new = self._shown[process] = self._read(self.target, process, self.targets)
        for (prefix, name), value in new.items():
            if value is not None and value != old.get((prefix, name)):
                self._check_value(process, name, value)
        if self.embargoed:
            late = sorted(name for _, name in new if name in self.embargoed)
            self._demand("drops", late and f"{shortened(late)} have moved after a drop")
        if gone := {key for key in old.keys() - new if key[1] not in self.deleted}:
            self._gone |= gone
            is_shown = len(self._gone) <= self.previewed("deletes")
            is_shown &= all(name in self._previewed for _, name in gone)
            what = f"{process.name} has lost {sorted(self._gone)}; {self._chosen}"
            self._demand("losses", not is_shown and what)

    def _check_value(self, process: Process, name: bytes, value: object) -> None:
        excuse: Cause | Event | None = None
        if name in self.tampered:
            excuse = Event.STALE_NODE
        elif len(self.target.names) > 1 and isinstance(value, frozenset):
            # Both sides of a partition may copy a collection, and the copies merge.
            since = self.written_at[name] - SETTLED_S
            excuse = self.target.fault(TWO_WINNERS, since=since)
        had = self._had.get(name, set())
        if name in self.expiring and isinstance(value, frozenset):
            had = {_without_edited(one) for one in had}
        what = (
            f"{process.name} shows a {name!r} that the source never had: {value!r:.300}"
        )
        self._demand("values", value not in had and what, excuse)

    def _differences(self, rule: Rule) -> tuple[dict[bytes, Any], dict[bytes, Any]]:
        """Return the source's keys, and the target's values of those that differ."""
        index = self.rules.index(rule)
        wanted = _contents(self.source, self.sources[index])
        found = _contents(self.target, self.targets[index])
        names = sorted({*wanted, *found})
        return wanted, {n: found.get(n) for n in names if wanted.get(n) != found.get(n)}

    def lacking(self, rule: Rule | None) -> str:
        wanted, differing = self._differences(rule) if rule else ({}, {})
        return "".join(
            f"{rule}: {name!r} is {found!r:.200}, not {wanted.get(name)!r:.200}; "
            for name, found in [*differing.items()][:3]
        )

    def overdue(self, before: float) -> list[bytes]:
        self._seen = [one for one in self._seen if one[0] > self.upset_at][-_SEEN_MAX:]
        old = next((keys for at, keys in self._seen[::-1] if at < before), {})
        is_skewed = self.source.machines.skewed or self.target.machines.skewed

        def find() -> set[bytes]:
            wanted, differing = self._differences(self.rules[0])
            self._seen.append((self.now, wanted))
            return {
                name
                for name, shown in differing.items()
                if self.written_at.get(name, 0) < before
                or _items(old.get(name)) & _items(wanted.get(name)) - _items(shown)
            } - (self.expiring if is_skewed else set())

        # Look twice, since a key may expire between the reads of the two ends.
        names = find()
        return sorted(names & find() if names & self.expiring else names)

    def must_be_counted(self, overdue: list[bytes], *, is_exact: bool) -> bool:
        # A source cannot count the deletes that it has forgotten.
        unknown = self.tampered if is_exact else self.tampered | self.deleted
        known = [name for name in overdue if name not in unknown]
        return super().must_be_counted(known, is_exact=is_exact)

    def conclude(self) -> None:
        if self._shown:
            keys = max(map(len, self._shown.values()))
            self.target.monitor.events["keys mirrored"] += keys
        if self.is_fixed:
            self.tampered.clear()
        self._gone.clear()
        super().conclude()


def _without_edited(value: object) -> object:
    if not isinstance(value, frozenset):
        return value
    return frozenset(one for one in value if one[0] not in _EDITED)


def _contents(end: End, prefix: str) -> dict[bytes, Any]:
    """Return the keys with a prefix, with the TTLs of the edited fields."""
    found = end.contents(prefix, skipped=BULK)
    for name, value in found.items():
        if value[0] == "hash":
            words = prefix.encode() + name, "FIELDS", len(EDITED), *EDITED
            found[name] = *value, end("HPEXPIRETIME", *words)
    if keys := end("KEYS", f"{prefix}{BULK}*"):
        names = (key[len(prefix) :] for key in keys)
        found.update(zip(names, end("MGET", *keys), strict=True))
    return found


def _items(value: Any) -> set[bytes]:
    """Return the items of a collection that, once removed, never come back."""
    match value:
        case ("hash" | "set", items, *_):
            return set(items) - _EDITED
        case ("zset", words, _):
            return set(words[::2]) - _EDITED
    return set()
