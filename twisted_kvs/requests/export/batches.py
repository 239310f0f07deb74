"""
Reads the keys of a backup from one snapshot of the store, batch by batch.

A worker runs ``LMOVE wait active RIGHT LEFT`` all the time, and both lists are long.
An export that read ``active`` and later ``wait`` would find some jobs in neither list.
To read the changed lists again, as the change feed does, would never end.  So all keys,
with their rows, and the libraries of functions come from one ``FrozenStore``.

``Feed`` chooses the keys: all of them, or those that have changed since a checkpoint.
So the checkpoints of backups and of the change feed are the same.

``ExportSources`` makes a ``BackupBatches`` for each export.  ``test_moved_jobs`` in
``client/test_snapshots.py`` plays the case.

Rule: R26, feed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeAlias

from msgspec.structs import replace

from twisted_kvs.commands.exported_parts import has_parts, parts_of
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.node_state.step_context import StateReader
from twisted_kvs.commands.scripts.catalog import read_catalog
from twisted_kvs.core.crdt.contents import has_rows
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.rules import KeyRules
from twisted_kvs.core.messages.exports import ExportBatch, ExportOptions, Part
from twisted_kvs.core.messages.results import Entry
from twisted_kvs.core.payload import Checkpoint
from twisted_kvs.core.queries.feed import Feed
from twisted_kvs.core.replica.outcomes import Frontier
from twisted_kvs.core.replica.pending import PendingSiblings
from twisted_kvs.core.replica.reader import VersionReader
from twisted_kvs.core.versions import Outlines, Version
from twisted_kvs.requests.store_reads.queries import LocalQueries

BATCH_BYTES = 128 * 1024
"""A batch is full at this size, or at ``BATCH_ITEMS``.  Either takes about 5 ms."""
BATCH_ITEMS = 2000
_KEY_ITEMS, _PART_ITEMS = 4, 20
"""A key, and a part of a large value, are as much work as so many items."""
CACHE_BYTES = 2**20
"""Enough for the rows that two successive parts of a value share."""

_Line: TypeAlias = tuple[Entry, Part | None]


class BackupBatches:
    """The content of one backup."""

    def __init__(
        self,
        store: VersionReader,
        frontier: Frontier,
        options: ExportOptions,
        *,
        since: Checkpoint | None,
        queries: LocalQueries,
        rules: KeyRules,
    ) -> None:
        """
        :param store: must not change; ``frontier`` has its vectors.
        :param since: the checkpoint of ``options``.
        """
        self._frontier, self._options, self._queries = frontier, options, queries
        self._antichains = antichains = PendingSiblings(
            store, cache_bytes=CACHE_BYTES, is_protected=rules.is_spared
        )
        self._context = queries.context_of(
            StateReader(
                siblings=antichains.durable,
                load=antichains.values.load,
                values=antichains.values,
                listed=antichains.lister(values=False),
                search=antichains.search,
                unstored_keys=tuple,
                prepare=antichains.prepare,
                rows=antichains.durable_rows,
                has_all=lambda: False,
            )
        )
        self._wall_us = self._context.node.wall_us()
        self._feed = Feed(
            options.prefix,
            since,
            hidden=options.hidden,
            everywhere=True,
            bytes_max=BATCH_BYTES,
        )
        self.is_full = not self._feed.continues(antichains, frontier)
        """Whether the backup has all keys; also if the changes are no longer known."""
        self._long_keys: set[str] = set()
        """The values with several parts that an incremental backup has so far.  The
        feed reports a key again for each of its changed rows."""
        self._lines = self._all_lines()

    def next(self) -> ExportBatch:
        """
        Return the next batch, which may be empty.

        :raises KVSError: if a value is damaged, or the snapshot was closed.
        """
        lines: list[_Line] = []
        free_bytes, free_items = BATCH_BYTES, BATCH_ITEMS
        for line in self._lines:
            if line is None:
                return ExportBatch(lines)
            lines.append(line)
            entry, part = line
            free_bytes -= len(entry.value or b"")
            free_items -= _KEY_ITEMS
            if part is not None:
                free_bytes -= sum(map(len, part.names)) + sum(map(len, part.contents))
                free_bytes -= len(part.group)
                free_items -= _PART_ITEMS + len(part.contents)
            if free_bytes <= 0 or free_items <= 0:
                return ExportBatch(lines)
        return ExportBatch(lines, self._libraries(), is_last=True)

    def _all_lines(self) -> Iterator[_Line | None]:
        """Yield the lines of all keys, and None where a batch has to end."""
        while True:
            page = self._feed.read(self._antichains, self._frontier)
            for key, siblings in page.keys:
                head = self._head_of(siblings)
                if head is None:
                    yield self._entry(key, siblings, values=True), None
                elif key not in self._long_keys:
                    yield from self._lines_of_large(head, siblings)
            if page.live:
                return
            yield None

    def _head_of(self, siblings: Outlines) -> Version | None:
        """Return the version that a key shows, if it has more content in rows."""
        if not any(has_rows(one.value) for one in siblings):
            return None
        head = self._antichains.values.shown(siblings)
        return head if head and has_parts(head.value) else None

    def _entry(self, key: str, siblings: Outlines, *, values: bool) -> Entry:
        # Load the values here: the queries would look for them in the present store.
        siblings = self._antichains.values.whole(siblings)
        if self._options.hidden:
            return self._queries.whole_entry(key, siblings, values=values)
        return self._queries.entry(key, siblings, values=values)

    def _lines_of_large(
        self, head: Version, siblings: Outlines
    ) -> Iterator[_Line | None]:
        entry = self._entry(key := head.key, siblings, values=False)
        is_expired, count = 0 < entry.expires <= self._wall_us, 0
        for part in () if is_expired else parts_of(self._context, head, self._wall_us):
            yield None if part is None else (entry, part)
            if part is not None:
                entry, count = replace(entry, hidden=(), omitted=0), count + 1
        if not count:
            yield Entry(key, hidden=entry.hidden, omitted=entry.omitted), None
        elif count > 1 and not self.is_full:
            self._long_keys.add(key)

    def _libraries(self) -> list[Library]:
        if self._options.prefix:
            return []
        records = read_catalog(Keyspace(self._context, {}, None)).records.values()
        return [one for _, one in records if one.code or not self.is_full]
