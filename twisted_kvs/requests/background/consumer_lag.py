"""
Counts the lag and the pending entries of consumer groups, for the metrics.

Only the primary of the cluster counts, and only when it is asked.  It learns of a
stream from a commit, or from the search of the ``Summarizer`` through all keys with
rows.  A stream has rows if it is long or has a consumer.

Rule: R50, consumer groups.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from twisted_kvs.commands.families.streams import STREAM
from twisted_kvs.commands.keyspace.keyspace import Keyspace
from twisted_kvs.commands.sequences.consumer_group import ConsumerGroup
from twisted_kvs.core.crdt.sequences.consumer_groups import count_groups
from twisted_kvs.core.errors import KVSError
from twisted_kvs.core.versions import Version
from twisted_kvs.replication.primary import PrimaryOrder

STREAMS_MAX = 10_000
"""Limit for the streams that a node keeps track of."""
WORK_US = 20_000
"""A scrape counts no further consumer group after this much work; the next scrape
continues there."""


class GroupLag(NamedTuple):
    """The entries that a consumer group has not been given, or not acknowledged."""

    key: str
    group: bytes
    lag: int
    pending: int


class ConsumerLag:
    """Keeps track of the streams with consumer groups, and counts them round-robin."""

    def __init__(
        self, keyspace: Callable[[], Keyspace], primary_order: PrimaryOrder
    ) -> None:
        """:param keyspace: opens the durable state."""
        self._keyspace, self._primary_order = keyspace, primary_order
        self._streams: OrderedDict[str, dict[bytes, GroupLag]] = OrderedDict()
        """The last counts of each stream; the stream that is recounted next comes
        first."""
        self._next_group = b""
        """The consumer group of the first stream at which counting continues."""

    def track(self, version: Version) -> None:
        """Keep track of a key if this version of it has consumer groups."""
        if version.key not in self._streams and count_groups(version.value):
            if len(self._streams) >= STREAMS_MAX:
                self._streams.popitem(last=False)
            self._streams[version.key] = {}

    def count(self) -> list[GroupLag]:
        """Update as many counts as there is time for, and return all counts."""
        if not (self._streams and self._primary_order.is_primary):
            return []
        keyspace = self._keyspace()
        for key in list(self._streams):
            with suppress(KVSError):
                if not self._recount(keyspace, key):
                    break
            self._next_group = b""
            if counts := self._streams.pop(key):
                self._streams[key] = counts
            if keyspace.meter.us > WORK_US:
                break
        return [one for counts in self._streams.values() for one in counts.values()]

    def _recount(self, keyspace: Keyspace, key: str) -> bool:
        """Count a stream's consumer groups; return whether there was time for all."""
        counts, groups = self._streams[key], {}
        if keyspace.kind(key) is STREAM:
            found = ConsumerGroup.all_of(keyspace.sequence(key, STREAM))
            groups = {group.cursor.name: group for group in found}
        for name in counts.keys() - groups.keys():
            del counts[name]
        remaining = [name for name in groups if name >= self._next_group]
        for name in remaining:
            if name != remaining[0] and keyspace.meter.us > WORK_US:
                self._next_group = name
                return False
            group = groups[name]
            counts[name] = GroupLag(
                key, name, group.lag(), group.count_pending().total()
            )
        return True
