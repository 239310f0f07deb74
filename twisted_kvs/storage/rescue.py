"""
Lets a node start again after damage to its last commits, and keeps the intact ones.

The only node is killed after 300 acknowledged ``SET``s, and the disk damages one bit in
the last record of ``kvs.commits``.  The start refuses, because a commit is missing.
To discard that file is no remedy: 299 intact writes would be gone, too.

A rescue keeps the longest unbroken run of commits.  Intact records behind the damage
are not applied: they build on the missing commit, and might leave half of a list or
hash.

If the damage is in SQLite's write-ahead log (WAL), the beginning of that file is not
always the most that is left.  A checkpoint may have copied all of it into the database
already, and its beginning would then put older pages over newer ones.  So a rescue
reads the store with and without the WAL, checks all rows, and takes the better result.

``kvs rescue`` calls this on the directory of a stopped node.
``tests.unit.storage.test_rescue`` plays the cases.

Rules: R55, early answers; R62, the log.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import apsw

from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import StoreRefused

from .faults import keep_copy, sync_directory, sync_file
from .journal import Journal
from .log_records import LogContents
from .progress import Progress
from .sqlite.directory import StoreDirectory
from .sqlite.tables.columns import HASH_MASK
from .sqlite.tables.memtable import select_stored
from .sqlite.tables.schema import (
    check_database,
    check_tables,
    complete_state,
    decode_record,
    open_to_read,
)

_ROWS = select_stored("stage, hash, ts", "1")


class Rescue(NamedTuple):
    """
    The intact commits of a damaged store, and the repair that lets the store start.
    """

    logged: LogContents
    wal: Path
    uses_wal: bool
    progress: Progress
    journal: Journal
    newest_us: int
    """The timestamp of the newest write that is kept; 0 if there is none."""
    peers: list[Name]
    """The other members of the node's cluster."""

    @property
    def lost_commits(self) -> int:
        """How many commits are lost at least."""
        return self.logged.count_missing(self.progress.left)

    @property
    def may_lose_early_answers(self) -> bool:
        """Whether the journal has writes; a start erases those behind a gap."""
        return bool(self.lost_commits and self.journal.size)

    def carry_out(self) -> list[Path]:
        """
        Cut off the damage; after a crash, a second rescue finishes the work.

        :returns: the copies of the files as they were.
        :raises OSError: if the disk is full or fails; no commit is lost by that.
        """
        log = self.logged.path
        copies = [keep_copy(one) for one in (self.wal, log) if one.exists()]
        if self.may_lose_early_answers:
            copies.append(keep_copy(self.journal.path))
        if not self.uses_wal:
            self.wal.unlink(missing_ok=True)
        with suppress(FileNotFoundError), log.open("r+b") as file:
            os.ftruncate(file.fileno(), self.logged.size)
            sync_file(file.fileno())
        sync_directory(log.parent)
        self.progress.path.unlink(missing_ok=True)
        sync_directory(log.parent)
        return copies


@contextmanager
def examined(path: Path) -> Iterator[Rescue | None]:
    """
    Lock a data directory, and yield its rescue; None if a node can start with it.

    :raises StoreRefused: if it is in use, or its database itself is damaged.
    """
    directory = StoreDirectory.of_its_owner(path)
    try:
        if (identity := directory.hold()) is None:
            yield None
        else:
            yield _find_rescue(directory, identity.store, identity.node)
    finally:
        directory.release()


def _find_rescue(directory: StoreDirectory, store_id: str, me: Name) -> Rescue | None:
    with suppress(StoreRefused):
        check_database(directory.database, store_id)
        return None
    rescues, errors = [], []
    for uses_wal in True, False:
        try:
            rescues.append(_read(directory.database, store_id, me, uses_wal=uses_wal))
        except StoreRefused as error:
            errors.append(error)
        except (apsw.Error, UnicodeDecodeError) as error:
            errors.append(StoreRefused(f"{directory.database}: damaged: {error}"))
    if not rescues:
        raise errors[0]
    return max(rescues, key=lambda rescue: rescue.logged.serial)


def _read(database: Path, store_id: str, me: Name, *, uses_wal: bool) -> Rescue:
    """:raises StoreRefused: unless all rows and indexes belong to the same commit."""
    with closing(open_to_read(database, uses_wal=uses_wal)) as connection:
        _, record = check_tables(connection, database, store_id, "integrity_check")
        logged = LogContents(database.parent, store_id, record.serial if record else 0)
        connection.create_memtable()
        connection.recover(logged.commits)
        if connection.memtable.record:
            record = decode_record(connection.memtable.record, connection)
        shown = {0, *dict(record.valid if record else ())}
        count = joined_hash = newest_us = 0
        for stage, hash_, ts in connection.execute(_ROWS):
            if stage in shown:
                count, joined_hash = count + 1, joined_hash ^ hash_ & HASH_MASK
                newest_us = max(newest_us, ts)
        expected = (record.visible, record.live_hash) if record else (0, 0)
        if (count, joined_hash) != expected:
            raise StoreRefused(f"{database}: damaged: it mixes old and new rows")
        view = complete_state(connection, record).membership.entries if record else {}
    return Rescue(
        logged,
        database.with_name(f"{database.name}-wal"),
        uses_wal,
        Progress(database.parent, store_id),
        Journal(database.parent, store_id),
        newest_us,
        sorted(name for name, member in view.items() if member.present and name != me),
    )
