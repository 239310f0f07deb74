"""
Notices whether clients have changed a Redis while an import read it.

A worker runs ``LMOVE waiting running`` after the import has read ``running``, and
before it reads ``waiting``.  The copy lacks the job, although neither list has changed
while it was read.  So the import asks at its end whether anything was written.

The count of changes in ``INFO`` shows cheaply that nothing was.  But it also counts the
writes of other databases and of the same value, and each save resets it.  So if it has
moved, the import reads the keys a second time, and compares.

``cli/commands/restore.py`` calls this module.  The case is ``test_busy_workers`` in
``tests/process/test_moving.py``.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator
from hashlib import blake2b

import apsw

from twisted_kvs.transfer.backups.index import CACHE_KIB, DISK_ERRORS
from twisted_kvs.transfer.loads.migration import ImportedKey, LeftOut, Outcome
from twisted_kvs.transfer.redis_connection import RedisTls, RedisUrl

from .source import fields_of, masters, read_redis

EXPIRY_MARGIN_S = 5.0
"""A key that expires this soon may be missing in the second read."""
_COUNTS = "rdb_changes_since_last_save", "rdb_last_save_time", "rdb_saves", "run_id"
_ADVICE = "stop its clients and import again with --overwrite, or use --follow"


class RunningSource:
    """A Redis that clients may use; keeps a digest of each value that it has read."""

    def __init__(self, url: RedisUrl, tls: RedisTls) -> None:
        self._url, self._tls, self._disk_error = url, tls, ""
        self._counts: list[list[str | None]] = []
        # Give no name: SQLite then uses a private file that no crash leaves behind.
        self._connection = apsw.Connection("")
        self._connection.execute(
            f"PRAGMA cache_size = -{CACHE_KIB}; BEGIN; "
            "CREATE TABLE parts (read, digest, expires)"
        )

    def close(self) -> None:
        self._connection.close()

    def read(self) -> Iterator[Outcome]:
        """Yield what ``read_redis`` does."""
        return self._noting(1, read_redis(self._url, self._tls, self._note_counts))

    def changes(self) -> list[LeftOut]:
        """After ``read``: report it if the copy may lack writes."""
        before, self._counts = self._counts, []
        for _, info in masters(self._url, self._tls):
            self._note_counts(info)
        if self._counts == before and all(one[0] for one in before):
            return []
        for _ in self._noting(2, read_redis(self._url, self._tls)):
            pass
        why = "clients have changed it while it was read" if self._differs() else ""
        if self._disk_error:
            why = f"clients may have changed it; TMPDIR: {self._disk_error}"
        what = "the last writes of the source"
        return [LeftOut(what, f"{why}; {_ADVICE}", 0)] if why else []

    def _note_counts(self, info: str) -> None:
        self._counts.append([*map(fields_of(info).get, _COUNTS)])

    def _noting(self, read: int, outcomes: Iterable[Outcome]) -> Iterator[Outcome]:
        for one in outcomes:
            # Skip consumer groups: their idle times differ in each read.
            if isinstance(one, ImportedKey) and not (one.group or self._disk_error):
                head = b"%d %d %d " % (one.database, one.offset, len(one.name))
                digest = blake2b(head + one.name + one.value, digest_size=8).digest()
                row = read, digest, one.expires or math.inf
                try:
                    self._connection.execute("INSERT INTO parts VALUES (?, ?, ?)", row)
                except DISK_ERRORS as error:
                    self._disk_error = str(error)
            yield one

    def _differs(self) -> bool:
        try:
            found = self._connection.execute(
                "SELECT 1 FROM parts GROUP BY digest HAVING min(read) = 2 "
                "OR (max(read) = 1 AND max(expires) > ?) LIMIT 1",
                (10**6 * (time.time() + EXPIRY_MARGIN_S),),
            )
            return bool(found.get)
        except DISK_ERRORS as error:
            self._disk_error = str(error)
            return True
