"""What the clients of one end have written, and so what the other end may show."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from tests.links.chain import Cluster
from twisted_kvs.commands.list_chunks import SequenceChunk, chunk_of
from twisted_kvs.core.causality import Name
from twisted_kvs.core.payload import EMPTY_PAYLOAD
from twisted_kvs.links.calls.reports import Hold
from twisted_kvs.node import Node

NAMES = "abcdef"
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
            return f"{self.lists[0]} has {waiting}"
        wanted, found = map(Cluster.contents, (self.source, self.target), self.prefixes)
        return "" if found == wanted else f"{self.prefixes[1]} {found}, not {wanted}"

    def check_queue(self) -> None:
        """Check the elements that have arrived, and go on from these."""
        found = self.target.queue(self.lists[1])
        details = f"{self.lists[1]} has {found}, of {self.pushed}; {self.chosen}"
        repeats = (Counter(found) - Counter(self.pushed)).total()
        lost = (
            Counter(self.pushed) - Counter(self.may_be_lost) - Counter(found)
        ).total()
        assert self.may_repeat or repeats <= self.counted("repeats"), (
            f"repeats: {details}"
        )
        assert lost <= self.counted("lost"), f"lost: {details}"
        orders = [found]
        if self.has_diverged:  # Concurrent pushes have no order in the source itself.
            names = self.source.names
            orders = [[e for e in found if self.origins.get(e) == n] for n in names]
        for order in orders:
            remaining = iter(self.pushed)
            firsts = [one for one in dict.fromkeys(order) if one in self.origins]
            checked = firsts if self.may_repeat or self.counted("repeats") else order
            assert all(one in remaining for one in checked), f"out of order: {details}"
        self.has_diverged = False
        self.pushed, self.may_be_lost, self.gone, self.chosen = found, [], set(), {}
