"""
Restores backups into a cluster that may have a cap.

A backup is a log in the order of the change feed, where a value may precede the deletes
that made room for it.  Replaying it in that order could exceed the cap, and evict other
keys.

An import with ``--keep`` restores in this way, too.  If it wrote Monday's value of a
key, a later load would keep that value, and skip Tuesday's.

Invariant: only lines of the backups are sent, and only the last value or delete of each
key.  Their order lets the data first shrink, and then grow to its final size.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from itertools import chain

from twisted_kvs.client import Client, KVSError, backup
from twisted_kvs.client.copying import expiries
from twisted_kvs.client.results import Loaded
from twisted_kvs.transfer.backups.files import (
    is_increment_header,
    is_reset,
)
from twisted_kvs.transfer.backups.index import (
    DISK_ERRORS,
    SKIPPED,
    BackupIndex,
    indexed,
)

from .pipes import Pipe, Spool
from .resumed_loads import Load, add_load
from .target_status import TargetStatus

KEYS_GONE = (
    "keys are gone: clients have deleted them meanwhile, or a cap has evicted them"
)
EXPIRY_MARGIN_S = 5.0
"""A value that expires this soon does not count as missing: a node's clock may be
ahead."""


@dataclass
class CappedRestore:
    """Restores the backups of one import; errors name the lines of the input."""

    client: Client
    status: TargetStatus
    load: Load
    """Writes lines that have one value for each key."""
    load_log: Load
    """Writes lines that may change a key several times."""
    _: KW_ONLY
    only_new: bool
    """Whether ``load`` skips keys that have a value."""
    warn: Callable[[str], object]
    missing: int = 0
    """How many keys of the backups the cluster has lacked after their restore."""
    flaws: list[str] = field(default_factory=list)
    """Further reasons why the restore may be incomplete."""
    is_verified: bool = True
    """Whether a listing has looked for each written key that a cap could evict."""

    def backups(
        self, read: Callable[[], Iterable[bytes]], prefix: str, *, is_full: bool
    ) -> Loaded:
        """
        Restore backups that continue each other.

        :param read: returns all their lines anew at each call, in chunks of whole
            lines.
        :param is_full: False if they are incremental, and so change the keys that the
            cluster has under ``prefix``.
        """
        try:
            with indexed(read()) as index:
                room = self.status.room_for(index.stored_bytes)
                prefix = index.common_prefix(prefix)
                # Ignore failed reads: the access token may lack the right to read.
                if room.is_exceeded and not self.only_new:
                    with suppress(KVSError):
                        index.compare(
                            backup.export(self.client, prefix, warn=lambda _: None)
                        )
                if room.may_evict and not is_full:
                    with suppress(KVSError):
                        index.expect(expiries(self.client, prefix))
                loaded = self._load_phases(index, read)
                if room.may_evict:
                    self._count_missing(index, prefix)
                return loaded
        except DISK_ERRORS as error:
            self._warn_of_disk(error)
            return self.load_log(read())

    def pipe(self, pieces: Iterable[bytes]) -> Loaded:
        """Restore the backups at the start of a pipe, and then lines as they arrive."""
        pipe, total = Pipe(pieces), Loaded(0, 0, 0)
        while line := pipe.peek(should_wait=True):
            is_full = is_reset(line) and not total.lines
            if not (is_full or is_increment_header(line)):
                return self._stream(total, pipe.remaining())
            with closing(Spool()) as spool:
                prefix = pipe.save_backups(spool)
                if spool.error:
                    self._warn_of_disk(spool.error)
                # With --keep, later lines must be in the load whose keys they change.
                if spool.error or (self.only_new and not pipe.has_ended):
                    return self._stream(total, chain(spool.read(), pipe.remaining()))
                restore = partial(self.backups, spool.read, prefix, is_full=is_full)
                total = add_load(total, restore)
        return total

    def _stream(self, total: Loaded, remaining: Iterable[bytes]) -> Loaded:
        self.is_verified = False
        if total.lines:
            # Begin with a skipped line, or the load would accept a reset as line 1.
            total = Loaded(total.lines - 1, total.written, total.skipped - 1)
            remaining = chain([SKIPPED], remaining)
        return add_load(total, partial(self.load_log, remaining))

    def _load_phases(
        self, index: BackupIndex, read: Callable[[], Iterable[bytes]]
    ) -> Loaded:
        phases = index.phases(time.time())
        try:
            *first, last = [self.load(index.only(one, read())) for one in phases]
        except KVSError as error:
            if error.at is not None and error.at <= index.end:
                self.warn(
                    "lines are not written in their order, so earlier ones may be "
                    "missing, too; import all of them again"
                )
            raise
        written_earlier = sum(one.written for one in first)
        skipped = max(last.skipped - written_earlier, 0)
        return Loaded(last.lines, last.written + written_earlier, skipped)

    def _count_missing(self, index: BackupIndex, prefix: str) -> None:
        # List the keys, since the eviction counts are unreliable: they may be forbidden
        # to this client, out of reach, or lost in a restart.
        try:
            index.find(expiries(self.client, prefix))
            now = time.time() + EXPIRY_MARGIN_S
            self.missing += index.missing(now, restored=True)
            if others := index.missing(now, restored=False):
                self.flaws.append(f"{others} other {KEYS_GONE}")
        except (KVSError, *DISK_ERRORS) as error:
            self.flaws.append(f"cannot check whether all keys are there: {error}")

    def _warn_of_disk(self, error: Exception) -> None:
        self.is_verified = False
        self.warn(
            f"cannot write to TMPDIR ({error}); all lines are written in their order, "
            "which needs more room if the cluster has a cap"
        )
