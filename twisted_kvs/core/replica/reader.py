"""
How a replica reads stored versions: synchronously, in bounded time.

Only reads are direct calls.  Writes are returned as a ``Commit``, for the caller to
store.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol, TypeAlias

from twisted_kvs.core.causality import Dot, VersionVector
from twisted_kvs.core.versions import Antichain

Change: TypeAlias = tuple[Dot, str]
"""The dot of a write, and its key."""


class VersionReader(Protocol):
    """Shows the last durable state, never one that a crash could undo."""

    def versions(self, key: str) -> Antichain:
        """Return the antichain of a key; empty if the key has no version."""

    def versions_of(self, keys: Sequence[str]) -> Mapping[str, Antichain]:
        """
        Return the antichains of different keys; faster than one by one.

        Keys with a large value may be left out, which limits the memory that it takes.
        """

    def listed(
        self, first: str, *, values: bool = True
    ) -> Iterator[tuple[str, Antichain]]:
        """
        Return the keys from ``first`` on, with their antichains, in the order of UTF-8.

        An antichain may be empty.  Keys are read one by one, so stop when you have
        enough; use and close the iterator in one turn of the reactor.

        :param values: whether to read the values; else ``UNREAD`` takes their place.
        """

    def changed(
        self, done: VersionVector, upto: VersionVector, *, examined_max: int
    ) -> tuple[list[Change], Dot | None]:
        """
        Return the visible versions and the graves between two vectors (R26).

        :param done: leaves out what it covers.
        :param upto: leaves out what it does not cover.
        :param examined_max: the most versions and graves to examine, > 0.
        :returns: their dots, in ascending order, with their keys; and the last dot that
            was examined, None if there are no more.
        """

    def count(self) -> int:
        """Return the number of visible versions, unfolded ones included; cheap."""

    def count_graves(self) -> int:
        """Return the number of graves."""

    def staged(self, stage: int, key: str) -> Antichain:
        """
        Return the versions of a key in a stage that is not valid yet, as an antichain.
        """
