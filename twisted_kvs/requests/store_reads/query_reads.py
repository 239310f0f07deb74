"""
Records the versions that read-only Redis commands examine, for their causal payload.

Rule: R57, steps.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from msgspec.structs import replace

from twisted_kvs.commands.meter import BYTE_US, REQUEST_US, RunLater
from twisted_kvs.commands.node_state.step_context import StateReader
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.versions import Outline, Outlines, Version
from twisted_kvs.requests.request import KeyRequest

_CACHED_BYTES_MAX = 16 * 1024
"""A query does not cache larger rows, or a search would hold a whole list in memory."""
_KEYS_AHEAD = 10
"""Read-only Redis commands prefetch this many of their keys with one query."""


class QueryReads:
    """The reads of one request.  They raise ``RunLater`` if its sender cannot wait."""

    __slots__ = "_keys", "_source", "cached", "examined", "left_us"

    def __init__(self, source: StateReader, request: KeyRequest) -> None:
        self._source, self._keys = source, request.keys
        self.cached: dict[str, Outlines] = {}
        self.examined: list[Outlines] = []
        """The siblings that were read, but are not in ``cached``."""
        is_hurried = request.is_forwarded and not request.options.attempt.patient
        self.left_us = REQUEST_US if is_hurried else math.inf

    def siblings(self, key: str) -> Outlines:
        cached = self.cached
        if (found := cached.get(key)) is None:
            if len(cached) % _KEYS_AHEAD == 1:
                self._source.prepare(self._keys[len(cached) :][:_KEYS_AHEAD])
            found = self._source.siblings(key)
            size = 0
            for version in found:
                if isinstance(version.value, bytes):
                    size += len(version.value)
            self._spend(size)
            if size > _CACHED_BYTES_MAX and is_internal(key):
                self.examined.append(tuple([replace(v, value=None) for v in found]))
            else:
                cached[key] = found
        return found

    def load(self, outline: Outline) -> Version:
        self._spend(outline.length)
        return self._source.load(outline)

    def listed(self, first: str) -> Iterator[tuple[str, Outlines]]:
        for key, siblings in self._source.listed(first):
            self.examined.append(siblings)
            yield key, siblings

    def _spend(self, size: int) -> None:
        self.left_us -= BYTE_US * size
        if self.left_us < 0:
            raise RunLater
