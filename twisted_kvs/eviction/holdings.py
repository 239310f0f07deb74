"""
Measures a holding: keys that count for a quota, such as all keys under ``sale:``.
``Quotas`` needs their size.

The store does not sum up ranges of keys, because that would slow down every write.  So
a scan reads the lengths of the values, and of the rows: the internal keys that hold the
elements of a large value.

Rules: R42, sequences and rows; R45, eviction.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from attrs import define

from twisted_kvs.core.gc.usage import readable_bytes, value_bytes
from twisted_kvs.core.keys.rows import head_of, rows_of, rows_with_prefix
from twisted_kvs.core.messages.quotas import Holding
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import VersionSummary, is_full, limit_to_one_query
from twisted_kvs.storage.sqlite.store import SqliteStorage

QUERY_COST = 10
"""A query that finds nothing takes about as long as reading this many versions."""


@define(eq=False, repr=False)
class Holdings:
    """Scans the store of one replica for the keys of a holding."""

    _runtime: Runtime
    _replica: Replica
    _storage: SqliteStorage

    def scan(self, holding: Holding) -> Iterator[tuple[int, int]]:
        """Yield the bytes that each query finds, and its cost in versions."""
        for found in self._queries(holding):
            yield self._stored_bytes(found), QUERY_COST + len(found)

    def pending_bytes(self, holding: Holding) -> int:
        """Return the growth by writes that are not durable, which a scan may miss."""
        antichains, wall_us = self._replica.antichains, self._runtime.wall_us()
        growths = [
            readable_bytes(antichains.applied(key), wall_us)
            - readable_bytes(antichains.durable(key), wall_us)
            for key in antichains.pending_keys()
            if head_of(key) in holding
        ]
        return max(sum(growths), 0)

    def _queries(self, holding: Holding) -> Iterator[list[VersionSummary]]:
        yield from self._range(holding.key, end=holding.key + "\0")
        yield from self._with_prefix(rows_of(holding.key))
        for prefix in holding.prefixes:
            # Rows are sorted first by the length of the key that they belong to, so
            # each length needs a query of its own.
            lengths = set[int]()
            for found in self._with_prefix(prefix):
                lengths.update(len(one.key) for one in found)
                yield found
            for length in sorted(lengths):
                yield from self._with_prefix(rows_with_prefix(prefix, length))

    def _with_prefix(self, prefix: str) -> Iterator[list[VersionSummary]]:
        return self._range(prefix, end=prefix[:-1] + chr(ord(prefix[-1]) + 1))

    def _range(self, first: str, *, end: str) -> Iterator[list[VersionSummary]]:
        while True:
            inside = takewhile(lambda one: one.key < end, self._storage.by_key(first))
            found = limit_to_one_query(inside)
            del inside  # End the query: commits go on while the scan pauses.
            yield found
            if not is_full(found):
                return
            first = found[-1].key + "\0"

    def _stored_bytes(self, found: list[VersionSummary]) -> int:
        wall_us, replica = self._runtime.wall_us(), self._replica
        size, rows = 0, dict[str, int]()
        # Of several siblings, only one counts.
        for key, version in {one.key: one for one in found}.items():
            if (head := head_of(key)) != key:
                rows[head] = rows.get(head, 0) + value_bytes(key, version.length)
            elif not 0 < version.expires <= wall_us:
                size += value_bytes(key, version.length)
        # The rows of a deleted or expired value stay for a while.
        shown = [
            head
            for head in rows
            if replica.shows_value(replica.antichains.applied(head), wall_us=wall_us)
        ]
        return size + sum(rows[head] for head in shown)
