"""
Keeps the Redis writes that were answered before their commit, even if that fails.

With ``KVS_REDIS_COMMIT_MS=400``, the primary answers a write at once and commits it
within 400 ms: an early answer.  But a commit can fail, and the replica then returns to
its last durable state.  That would take back a write whose client has got ``OK``::

    SET k new       OK; the disk still has "old"
                    the disk fills up, and the commit is rolled back
    GET k           "old" without this module, "new" with it

So before each early answer, ``promise`` appends all uncommitted versions to the journal
(``journal.py``), keeps them in memory, and schedules their commit.  After a rollback it
applies them again from memory, and after ``kill -9`` from the journal.  The journal is
not synced, since that is the wait which early answers avoid: a power cut can lose them.

A timer alone would not limit that loss, because the disk may be slow.  So ``promise``
refuses while an early write is older than the interval, if the disk has little room, or
if the writes are too many or too large.  The client then waits for its commit.

Invariants: all writes that are in the journal but not durable were appended within one
interval.  No commit succeeds without the writes that were appended before it began,
also after a rollback or ``kill -9``.  So peers cannot compact a later state of this
node and then meet an older write from its journal.

``requests/early_answers/at_primary.py`` calls ``promise``.  The ``Committer`` owns the
``EarlyWrites``, and reports each commit and rollback.  In the names of this module,
"logged" means appended to the journal.

The example is ``test_full_disk`` in ``resp/test_early_answers.py``; see also
``test_kill`` and ``test_slow_disk``.  Details:
``docs/internals/protocol/early-answers.md``.

Rules: R12, stable; R55, early answers.
"""

from __future__ import annotations

import math
import random
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from itertools import takewhile

from attrs import define
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_kvs.core.causality import Name
from twisted_kvs.core.formats.wire import WireVector
from twisted_kvs.core.gc.retired_actors import has_marker
from twisted_kvs.core.messages.retired_markers import convert_pasts
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.settings import LARGE_BYTES, MIB, Settings
from twisted_kvs.core.versions import Version
from twisted_kvs.metrics import Fallback

from .journal import JournalRecord
from .sqlite.store import SqliteStorage

VERSIONS_MAX = 2000
"""Limit for the versions of one commit in the journal; the queue of pushes holds twice
as many."""
JOURNAL_BYTES_MAX, JOURNAL_AGE_MAX_S = 4 * MIB, 30.0
"""The journal is erased when no early answer is pending, which may never happen under
steady load.  So at this size or age, the answers wait for one commit."""
FREE_BYTES_MIN = 64 * MIB
"""With less free disk space no write is answered early: its commit might fail."""


@dataclass(slots=True)
class _Uncommitted:
    """The writes that were answered early, and that one commit will make durable."""

    commit: int
    since: float
    versions: list[Version]


@define(eq=False, repr=False, slots=False)
class EarlyWrites:
    """Puts early writes into the journal, and starts their commit in time."""

    _log = Logger()

    _replica: Replica
    _storage: SqliteStorage
    _window_ms: int
    _clock: IReactorTime
    _commit: Callable[[], None]
    """Starts a commit as soon as possible."""

    def __attrs_post_init__(self) -> None:
        """
        Apply the early answers of the last process, also if early answers are off.
        """
        self._journal = self._storage.journal
        self._journal_since = 0.0
        """When the journal got its first record."""
        self.window_s = self._window_ms / 1000
        self._delay_s = self.window_s / 2
        self._has_room, self._has_failed = True, False
        self._timer: IDelayedCall | None = None
        """Starts the commit of the latest writes in the journal."""
        self.pending: deque[_Uncommitted] = deque()
        """The commits that early answers depend on; empty if all are durable."""
        self.logged_vv: WireVector = {}
        """The replica's version vector in memory at the last successful ``promise``."""
        self._unlogged = self._replica.log_versions() if self._window_ms else []
        if self._journal is not None:
            self._replay(_recover(self._storage, self._replica))
            if self.window_s:
                self._journal.create()
        self.check_room()

    def promise(self) -> Fallback | None:
        """Let clients see the applied state now, or return why they must wait."""
        replica, pending, versions = self._replica, self.pending, self._unlogged
        if not (self.window_s and replica.is_replayable):
            return Fallback.REPLICATION
        if versions:
            commit, now = replica.last_commit, self._clock.seconds()
            if fallback := self._fallback_reason(now) or self._append_to_journal(now):
                return fallback
            if not pending or pending[-1].commit < commit:
                pending.append(_Uncommitted(commit, now, []))
                if self._timer is None:
                    self._timer = self._clock.callLater(self._delay_s, self._commit_now)
            pending[-1].versions += versions
            versions.clear()
        self.logged_vv = replica.applied_vv
        return None

    def _fallback_reason(self, now: float) -> Fallback | None:
        pending, count, size = self.pending, len(self._unlogged), 0
        if not self._has_room:
            return Fallback.DISK_SPACE
        if pending:
            if now - pending[0].since > self.window_s:
                return Fallback.SLOW_COMMIT
            count += len(pending[-1].versions)
        for version in self._unlogged:
            size += len(version.value or b"")
        return Fallback.SIZE if count > VERSIONS_MAX or size > LARGE_BYTES else None

    def _append_to_journal(self, now: float) -> Fallback | None:
        if (journal := self._journal) is None:
            return None
        if not journal.size:
            self._journal_since = now
        is_old = now - self._journal_since > JOURNAL_AGE_MAX_S
        if is_old or journal.size >= JOURNAL_BYTES_MAX:
            return Fallback.SIZE
        replica, versions = self._replica, self._unlogged
        retired = replica.durable.retired
        if retired.head:
            versions = convert_pasts(versions, retired.shortest)
        try:
            journal.append(JournalRecord(replica.lamport, versions))
        except OSError as error:
            if not self._has_failed:
                self._log.warn(
                    "{path} cannot be written ({error}): Redis writes wait for their "
                    "commit until it can; check the disk",
                    path=journal.path,
                    error=error.strerror,
                )
            self._has_failed = True
            return Fallback.DISK_SPACE
        self._has_failed = False
        return None

    def check_room(self) -> None:
        """Check the free space of the disk; call it in each gossip round."""
        if self.window_s and (space := self._storage.disk_space()):
            self._has_room = space[0] >= FREE_BYTES_MIN

    @property
    def will_commit(self) -> bool:
        """Whether the commit of the latest writes in the journal is scheduled."""
        return self._timer is not None

    def _commit_now(self) -> None:
        self._timer = None
        self._commit()

    def commit_begins(self, number: int) -> None:
        if self.pending and self.pending[-1].commit <= number:
            self._cancel_timer()

    def committed(self, took_s: float) -> bool:
        """Forget a durable commit's early answers; return whether it had any."""
        if not self.pending or self.pending[0].commit > self._replica.durable_commit:
            return False
        self.pending.popleft()
        # Leave the next commit twice this one's time, to end within ``window_s``.
        margin_s = min(max(2 * took_s, self.window_s / 4), self.window_s * 3 / 4)
        self._delay_s = self.window_s - margin_s
        if not self.pending:
            self._cancel_timer()
            if self._journal is not None:
                self._journal.release()
        return True

    def rolled_back(self) -> None:
        """Apply the journal's writes again from memory, after a failed commit."""
        self._cancel_timer()
        self._replay([version for one in self.pending for version in one.versions])

    def _replay(self, versions: list[Version]) -> None:
        self.pending.clear()
        if versions := self._replica.replay(versions):
            self.pending.append(
                _Uncommitted(self._replica.last_commit, -math.inf, versions)
            )
            self.logged_vv = self._replica.applied_vv
        elif self._journal is not None:
            self._journal.release()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def stop(self) -> None:
        """Allow no more early answers; the store is about to be closed."""
        self.window_s, self._journal = 0, None
        self._cancel_timer()


def _recover(storage: SqliteStorage, replica: Replica) -> list[Version]:
    """
    Take the early answers that the last process has left, and return their versions.

    A stored past has one marker for a generation of retired actors
    (``sqlite/tables/vectors.py``), which is expanded here.  Stop at the first version
    that names an unknown generation: the database has lost an earlier commit.
    """
    assert storage.journal is not None and storage.log is not None
    versions: list[Version] = []
    for record in storage.journal.recovered, storage.log.recovered.journaled:
        replica.hear_lamport(record.lamport)
        versions += convert_pasts(record.versions, replica.durable.retired.unpack)
        record.versions = []
    return list(takewhile(lambda version: not has_marker(version.past), versions))


def flush_log(storage: SqliteStorage, name: Name) -> None:
    """
    Put the log and the journal that the last process has left into the database.

    :param storage: a closed store, which writes on the caller's thread.
    :raises KVSError: if it cannot be opened, or the disk is full.
    """
    with closing(storage):
        stored, journal = storage.open(), storage.journal
        if stored is None or journal is None:
            return
        replica = Replica(
            name=name,
            reader=storage,
            stored=stored,
            rng=random.Random(0),  # It mints nothing.
            graves_min=Settings().graves_min,
        )
        replica.replay(_recover(storage, replica))
        failures: list[Failure] = []
        # The first commit of a process goes to the database, together with the
        # memtable.
        commit = replica.take_commit()
        stored_all = storage.commit(commit) if commit else storage.flush_memtable()
        stored_all.addErrback(failures.append)
        for failure in failures:
            failure.raiseException()
        journal.release()
