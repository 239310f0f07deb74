"""
Readers of the change feed: they follow a node, leave, and resume at another.

Each keeps a copy of the keys and its last checkpoint, and receives a page (a batch of
changes) after every operation of a history.  It is away while its node is dead,
suspended or not serving.

Each time that a reader changes its node, a clone of it stays disconnected.  At the end
of a history, all of them continue at every replica.

After a split a reader goes on with the keys of its group, so it needs their graves, the
records of compacted deletes.

The readers check these promises:

* Whenever a page says that the reader has caught up, the copy is what the node shows.
* No key returns to an earlier state, except after a reset.
* A reader must begin anew only if its node lacks a write that it may have received, or
  a deletion that left no grave, or if the reader lacks a flush of its keys.

Rule: R26, feed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from twisted_kvs.core.causality import EMPTY
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.payload import Checkpoint
from twisted_kvs.core.queries.feed import Feed, FeedPage, for_reader, from_reader
from twisted_kvs.core.queries.listing import PAGE_BYTES_MAX
from twisted_kvs.core.versions import visible
from twisted_kvs.node import Node
from twisted_kvs.simulation.model.oracle import covered
from twisted_kvs.simulation.testbed import Testbed
from twisted_kvs.simulation.violation import checking
from twisted_kvs.simulation.world.values import durable_values, whole

PAGES_MAX = 1000
"""The most pages that a reader may need to catch up with the feed of an idle node."""


@dataclass(slots=True)
class Reader:
    """A reader's copy of the keys, its checkpoint and its page size."""

    number: int
    prefix: str = ""
    examined_max: int = 100
    bytes_max: int = PAGE_BYTES_MAX
    copy: dict[str, bytes | None] = field(default_factory=dict)
    checkpoint: Checkpoint | None = None
    groups: int = 1
    """The number of groups of the node where it last resumed; its checkpoint is not
    valid with fewer."""
    node: Node | None = None
    """The node whose feed the reader follows; None while it is disconnected."""
    feed: Feed = field(default_factory=lambda: Feed(""))
    waits: bool = True
    """Whether it gets no page until its node has every write that the reader may have
    received."""


class Readers:
    """Three readers, and the checks of what they get."""

    def __init__(self, testbed: Testbed, tell: Callable[[str], None]) -> None:
        """:param tell: called with a line of the trace for each page."""
        self._cluster, self._oracle = testbed.cluster, testbed.monitor.oracle
        self._events, self._verdicts = testbed.events, testbed.verdicts
        self._timeline = testbed.timeline
        self._lost_graves = testbed.monitor.lost_graves
        self._tell, self._pages = tell, testbed.monitor.pages
        self._readers = (
            Reader(0, examined_max=1),
            Reader(1, bytes_max=1),  # So each page has one key.
            Reader(2, prefix="k"),
        )
        self._clones: list[Reader] = []

    def move(self, number: int, node: Node | None, *, waits: bool) -> None:
        """
        Let a reader resume at another node.

        :param node: None: the reader disconnects.
        :param waits: False: the reader gets pages even if the node lacks writes.
        """
        reader = self._readers[number % len(self._readers)]
        if reader.checkpoint is not None:
            self._clones.append(_copy(reader))
        self._follow(reader, node, waits=waits)

    def _follow(self, reader: Reader, node: Node | None, *, waits: bool) -> None:
        reader.node, reader.waits = node, waits
        if process := node and self._cluster.process(node):
            if process.slot_range.groups < reader.groups:
                reader.checkpoint = None
            reader.groups = process.slot_range.groups
            for key in process.foreign:
                reader.copy.pop(key, None)
        since = reader.checkpoint
        if since is not None and node is not None:
            since = from_reader(since, node.replica.durable)
        reader.feed = Feed(
            reader.prefix,
            since,
            examined_max=reader.examined_max,
            bytes_max=reader.bytes_max,
        )

    def read(self) -> None:
        """Give one page to every reader whose node runs and serves."""
        for reader in self._readers:
            if reader.node is None:
                continue
            process = self._cluster.process(reader.node)
            if process is None or not serves(reader.node):
                reader.node = None
            elif process.paused_at is None:
                self._read(reader, reader.node)

    def read_all(self) -> None:
        """Check that a copy of each reader catches up at every serving replica."""
        nodes = [node for node in self._cluster.nodes.values() if serves(node)]
        for original in (*self._readers, *self._clones):
            for node in nodes:
                reader = _copy(original)
                self._follow(reader, node, waits=False)
                with checking("feed"):
                    assert any(self._read(reader, node) for _ in range(PAGES_MAX)), (
                        f"the feed of {node.me} is never live"
                    )

    def _read(self, reader: Reader, node: Node) -> bool:
        """Read and check one page; return whether the reader has caught up."""
        replica = node.replica
        if reader.waits and reader.feed.lacks(replica.durable.vv):
            self._events["feed waited"] += 1
            return False
        page = reader.feed.read(replica.antichains, replica.durable)
        kind = f"{'reset, ' * page.reset}{'live' if page.live else 'not live'}"
        keys = " ".join(key for key, _ in page.keys)
        self._tell(f"  reader {reader.number} at {node.me}: {kind} {keys}")
        self._verdicts.count("feed")
        with checking("feed"):
            self._apply(reader, page, node)
        return page.live

    def _apply(self, reader: Reader, page: FeedPage, node: Node) -> None:
        since = reader.checkpoint
        reader.checkpoint = for_reader(page.checkpoint, node.replica.durable)
        is_strict = not self._timeline.destroyed_by
        if page.reset:
            if since is not None and is_strict:
                self._check_reset(since, reader.prefix, node)
            reader.copy.clear()
        received = EMPTY if page.reset or since is None else since.seen
        for key, siblings in page.keys:
            version = visible(whole(node, siblings))
            if is_strict and key not in self._oracle.crdt_keys:
                shown_dot = None if version is None else version.dot
                self._oracle.demand_shown(key, received, shown_dot)
            reader.copy.pop(key, None)
            if value := self._pages.whole(version, durable_values(node)):
                reader.copy[key] = value
        self._events["feed pages"] += 1
        if page.live:
            self._events["feed live"] += 1
            shown = self._shown(node, reader.prefix)
            assert reader.copy == shown, (
                f"a reader at {node.me} has {reader.copy}, the node shows {shown}"
            )

    def _shown(self, node: Node, prefix: str) -> dict[str, bytes | None]:
        keys = [key for key in self._oracle.by_key if key.startswith(prefix)]
        keys = [key for key in keys if not is_internal(key)]
        read = durable_values(node)
        found = {key: self._pages.whole(visible(read(key)), read) for key in keys}
        return {key: value for key, value in found.items() if value}

    def _check_reset(self, since: Checkpoint, prefix: str, node: Node) -> None:
        """Check that a reset was needed: the node cannot resume at the checkpoint."""
        writes, durable = self._oracle.writes.values(), node.replica.durable
        if any(covered(w, since.seen) and not covered(w, durable.vv) for w in writes):
            self._events["feed reset: write missing"] += 1
            return
        for flush in self._oracle.flushes.values():
            is_new = covered(flush.clear, durable.vv) > covered(flush.clear, since.done)
            if is_new and flush.has_key(f"{prefix}k"):
                self._events["feed reset: flushed"] += 1
                return
        assert self._lost_graves.excuse_reset(node.me, since.done), (
            f"{node.me} has a grave of each deletion that the reader lacks, "
            "and resets the feed"
        )
        self._events["feed reset: graves missing"] += 1


def _copy(reader: Reader) -> Reader:
    return replace(reader, copy=dict(reader.copy))


def serves(node: Node) -> bool:
    """Return whether a node is a caught-up replica, which can serve the change feed."""
    return node.replication.standing.serves and node.replica.holds_all
