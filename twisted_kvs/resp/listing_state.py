"""What the Redis port remembers between the commands that list keys."""

from __future__ import annotations

import hashlib

from twisted.internet.defer import DeferredSemaphore

from twisted_kvs.commands.replies import RedisError
from twisted_kvs.core.keys.databases import database_and_name
from twisted_kvs.core.lru_cache import LruCache

CURSORS_BYTES_MAX = 8 * 2**20
"""Limit for the memory of the SCAN cursors that a node keeps: about 30,000 cursors."""
SEARCHES_MAX = 4
"""How many KEYS commands may run at the same time; further ones wait."""


class ListingState:
    """Where SCAN and RANDOMKEY continue, and how many KEYS commands run."""

    def __init__(self) -> None:
        self._cursors: LruCache[int, str] = LruCache(
            CURSORS_BYTES_MAX, size=_cursor_bytes
        )
        """For each SCAN cursor, the key after which it continues."""
        self.randomkey_after: dict[int, str] = {}
        """For each database, the key after which RANDOMKEY continues."""
        self.searches = DeferredSemaphore(SEARCHES_MAX)

    def cursor_after(self, key: str) -> int:
        """Return the cursor of a SCAN that continues after a stored key; never 0."""
        # Keep the cursor below 2^53: some clients read cursors as JavaScript numbers.
        digest = hashlib.blake2b(key.encode(), digest_size=8).digest()
        cursor = int.from_bytes(digest, "big") >> 12 or 1
        self._cursors.put(cursor, key)
        return cursor

    def key_before(self, cursor: int, database: int) -> str:
        """
        Return the stored key after which a SCAN continues.

        :raises RedisError: if the cursor is unknown, or of another database.
        """
        key = self._cursors.get(cursor)
        if key is None or (key and database_and_name(key)[0] != database):
            raise RedisError(
                "ERR this node does not know the cursor, or has forgotten it; begin "
                "again with 0"
            )
        return key


def _cursor_bytes(cursor: int, after: str) -> int:
    return 200 + 2 * len(after)
