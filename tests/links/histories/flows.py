"""What the clients of one end have written, and so what the other end may show."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.links.chain import Cluster
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.core.causality import Name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.links.calls.reports import Hold
from twisted_kvs.node import Node

NAMES = "abcdef"
BULK = "bulk"
"""What the names of a flood's keys begin with.  These are texts without a TTL."""
EDITED = "first", "second", "third", "fourth"
"""The items of a large collection that clients change singly."""
ITEMS = 7
"""Each write of a collection adds so many new items, so none ever has fewer."""


@dataclass
class Flow:
    """The mirror and the queue from one end to the other, and what each may show."""

    source: Cluster
    target: Cluster
    prefixes: tuple[str, str]
    lists: tuple[str, str]
    kinds: tuple[str, str]
    """The kinds of the two rules."""
    deleted: set[str] = field(default_factory=set)
    """The keys that a client has deleted, or given a TTL."""
    shown: dict[Name, set[str]] = field(default_factory=dict)
    """The keys that each node of the target has shown."""
    gone: set[str] = field(default_factory=set)
    """The keys that the mirror has lost, although no client has deleted them."""
    pushed: list[bytes] = field(default_factory=list)
    may_be_lost: list[bytes] = field(default_factory=list)
    """The pushed elements that were not acknowledged, or that a restored source has
    lost."""
    pushed_before_snapshot: int = 0
    """How many pushed elements are older than the source's snapshot."""
    origins: dict[bytes, Name] = field(default_factory=dict)
    """The node at which each unique element was pushed."""
    has_diverged: bool = False
    """Whether a node of the source may have taken pushes without the other's."""
    may_repeat: bool = False
    """Whether a node of the target has been away for ``AWAY_S``."""
    chosen: dict[str, Hold] = field(default_factory=dict)
    """The holds for which an operator has chosen, by their ids."""
    losable: set[bytes] | None = None
    """The only elements that a hold may count as lost; None: any."""
    changed_at: dict[bytes, float] = field(default_factory=dict)
    """When a client has last changed each key of the mirror."""
    pushed_at: dict[bytes, float] = field(default_factory=dict)
    upset_at: float = 0.0
    """When an end was last restored, or has run without the link."""
    tampered: set[bytes] = field(default_factory=set)
    """The keys that a client has changed at the target."""
    expiring: set[bytes] = field(default_factory=set)
    """The keys that have got a TTL, or one for a field."""
    has_wrong_clock: bool = False
    is_source_restored: bool = False
    _seen: list[tuple[float, dict[bytes, Any]]] = field(default_factory=list)
    """What the source has had at the last calls of ``overdue_keys``, and when."""

    def counted(self, what: str) -> int:
        return sum(getattr(one, what) for one in self.chosen.values())

    def check_node(self, node: Node) -> None:
        """Check what a node of the target shows."""
        names = set()
        for name in NAMES:
            version = node.replica.read(self.prefixes[1] + name, EMPTY_PAYLOAD).version
            if version and version.value:
                names.add(name)
                if part := chunk_of(version.value):
                    items = (
                        part.contents if isinstance(part, SequenceChunk) else part.items
                    )
                    assert len(items) + part.after >= ITEMS, f"a part of {name}: {part}"
        self.gone |= self.shown.get(node.me, set()) - names - self.deleted
        self.shown[node.me] = names
        assert len(self.gone) <= self.counted("deletes"), f"keys lost: {self.gone}"

    def lacking(self) -> str:
        """Return what has not arrived yet."""
        if waiting := self.source.queue(self.lists[0]):
            return f"{self.lists[0]} has {_short(waiting)}"
        return "".join(
            f"{self.prefixes[1]}{name!r} is {found!r:.200}, not {wanted!r:.200}; "
            for name, (wanted, found) in [*_differences(*self._both()).items()][:3]
        )

    def _both(self) -> list[dict[bytes, Any]]:
        return [*map(_contents, (self.source, self.target), self.prefixes)]

    def overdue_keys(self, now: float, before: float) -> list[bytes]:
        """Return the keys whose target lacks a change that was made ``before``."""
        excused = self.expiring if self.has_wrong_clock else set()
        self._seen = [one for one in self._seen if one[0] > self.upset_at][-8:]
        old = next((keys for at, keys in self._seen[::-1] if at < before), {})

        def find() -> set[bytes]:
            wanted, found = self._both()
            self._seen.append((now, wanted))
            return {
                name
                for name, (new, shown) in _differences(wanted, found).items()
                if self.changed_at.get(name, 0) < before
                or _items(old.get(name)) & _items(new) - _items(shown)
            } - excused

        if self.upset_at >= before or not (names := find()):
            return []
        # Look twice, since a key may expire between the reads of the two ends.
        return sorted(names & find() if names & self.expiring else names)

    def overdue_elements(self, before: float) -> list[bytes]:
        """Return the elements that wait, although they were pushed so early."""
        waiting = self.source.queue(self.lists[0]) if self.upset_at < before else []
        old = [one for one in waiting if self.pushed_at[one] < before]
        # An element leaves its source only after it has arrived.
        arrived = set(self.target.queue(self.lists[1])) if old else set()
        return [one for one in old if one not in arrived]

    def is_from_client(self, name: bytes) -> bool:
        """Whether an overdue key or element must be due to a client of the source."""
        at = self.changed_at.get(name, self.pushed_at.get(name, 0))
        return at > self.upset_at and name not in self.tampered

    def check_queue(self) -> None:
        """Check the elements that have arrived, and go on from these."""
        found = self.target.queue(self.lists[1])
        details = f"{self.lists[1]} has {_short(found)}, of {_short(self.pushed)}; "
        details += str(self.chosen)
        repeats = (Counter(found) - Counter(self.pushed)).total()
        lost = Counter(self.pushed) - Counter(self.may_be_lost) - Counter(found)
        assert self.may_repeat or repeats <= self.counted("repeats"), (
            f"repeats: {details}"
        )
        assert lost.total() <= self.counted("lost"), f"lost: {_short(lost)}; {details}"
        if self.losable is not None:
            later = lost.keys() - self.losable
            assert not later, f"lost after the failure: {_short(later)}; {details}"
        orders = [found]
        if self.has_diverged:  # Concurrent pushes have no order in the source itself.
            names = self.source.names
            orders = [[e for e in found if self.origins.get(e) == n] for n in names]
        for order in orders:
            remaining = iter(self.pushed)
            firsts = [one for one in dict.fromkeys(order) if one in self.origins]
            checked = firsts if self.may_repeat or self.counted("repeats") else order
            assert all(one in remaining for one in checked), f"out of order: {details}"
        self.has_diverged, self.losable = False, None
        self.tampered, self.is_source_restored = set(), False
        self.pushed, self.may_be_lost, self.gone, self.chosen = found, [], set(), {}


def _short(elements: Iterable[bytes]) -> list[bytes]:
    return [element[:12] for element in elements]


def _contents(end: Cluster, prefix: str) -> dict[bytes, Any]:
    """Return the keys with a prefix, with the TTLs of the edited fields."""
    found = end.contents(prefix, skipped=BULK)
    for name, value in found.items():
        if isinstance(value, tuple) and value[0] == "hash":
            words = prefix.encode() + name, "FIELDS", len(EDITED), *EDITED
            found[name] = *value, end("HPEXPIRETIME", *words)
    if keys := end("KEYS", f"{prefix}{BULK}*"):
        names = (key[len(prefix) :] for key in keys)
        found.update(zip(names, end("MGET", *keys), strict=True))
    return found


def _differences(
    wanted: dict[bytes, Any], found: dict[bytes, Any]
) -> dict[bytes, tuple[Any, Any]]:
    """Return the value at the source and at the target of each key that differs."""
    pairs = {n: (wanted.get(n), found.get(n)) for n in sorted({*wanted, *found})}
    return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}


def _items(value: Any) -> set[bytes]:
    """Return the items of a collection that, once removed, never come back."""
    match value:
        case ("hash" | "set", items, *_):
            return set(items) - {name.encode() for name in EDITED}
        case ("zset", words, _):
            return set(words[::2]) - {name.encode() for name in EDITED}
    return set()
