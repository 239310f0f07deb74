"""
Gives subscribers at any node the keyspace notifications of Redis.

Redis sends an event when it runs a command.  Here the command may have run at another
node, and its write may arrive much later, after a partition.  A subscriber that got
"hset" before the write would read the old hash.  So a replica reports a change when it
commits the write.

While clients listen, it remembers the events of its last commits: those that came with
the writes (``command_events.py``), or else those that a comparison of the key shows
(``key_changes.py``).  A reader follows these commits.  For writes that are not
remembered, it scans the change feed, and the events are inferred from the keys' state.
So they are if the comparisons of one commit would load too many long values.

An expiry is no write, so ``expired`` comes from the store's index of expiry times.  It
is sent 0.25 s late: another node may have run ``EXPIRE k 100`` just before the end, and
that write may still be on its way.

``Assembly`` calls ``KeyEvents.committed`` after each commit.  ``Watches`` calls
``KeyEvents.read`` for each page (batch of changes) that the Redis port reads.

Invariant: a reader's checkpoint and its ``ExpiryCursor`` say what it has received.
Both only move forward, so no event is sent twice, whichever replica is asked.

The examples are ``test_commands`` and ``test_a_change_just_before_the_end``, in
``resp/test_notifications.py``.  See
``docs/internals/protocol/redis-commands.md``.

Rules: R26, feed; R31, renewals; R36, pub/sub and keyspace notifications.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import NamedTuple

from twisted_kvs.cluster.listeners import EventListeners
from twisted_kvs.core import unread
from twisted_kvs.core.causality import EMPTY, Dot, VersionVector, covers, join, leq
from twisted_kvs.core.gc.clears import shown as shown_with_clears
from twisted_kvs.core.gc.clears import written_only
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.messages.key_events import EventRecord, KeyEvent
from twisted_kvs.core.messages.requests import ExpiryCursor
from twisted_kvs.core.queries.feed import EXAMINED_MAX, Feed, FeedCursor, FeedPage
from twisted_kvs.core.queries.listing import join_upto
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.versions import (
    Load,
    Outline,
    Outlines,
    Version,
    has_crdt,
    visible,
    winner,
)
from twisted_kvs.runtime.environment import Runtime
from twisted_kvs.storage.api import START, Cursor, Expiry
from twisted_kvs.storage.sqlite.store import SqliteStorage

from .command_events import Compared, RecordedWrites, with_commands
from .key_changes import KeyChange, change_by, describe, shown_expiry

EXPIRY_S = 0.1
"""How often a reader of keyspace events asks which values have expired."""
GRACE_US = 250_000
"""An ``expired`` event is delayed by this time, because a new TTL from another node may
be on its way."""
READER_TIMEOUT_S = 15.0
"""A replica stops recording changes if no reader has asked for this long."""
CHANGES_BYTES_MAX, CHANGE_BYTES = 8 * 2**20, 250
"""The memory limit for the recorded changes, and the estimated overhead of one change
in addition to its key."""

PAGE_CHANGES = 5000
"""A page of remembered commits is full with this many changes."""


class _Remembered(NamedTuple):
    """The changes of one commit."""

    before: VersionVector
    after: VersionVector
    """The version vectors before and after the commit."""
    upto: VersionVector
    """Covers its versions and their pasts."""
    records: list[EventRecord]
    changes: list[KeyChange]
    is_complete: bool
    """Whether ``changes`` has all changes of keys; if not, a reader must scan."""

    @property
    def size_bytes(self) -> int:
        size = CHANGE_BYTES * (1 + len(self.records) + len(self.changes))
        return size + sum([len(change.key) for change in self.changes])


class _WrittenKey(NamedTuple):
    """A key that a commit has written."""

    key: str
    new: list[Outline]
    before: Outlines
    after: Outlines
    """The key's siblings before and after the commit."""


class _LoadsTooMuch(Exception):
    """The events of a commit have loaded all that they may."""


class KeyEvents:
    """Records the changes of recent commits, and turns feed pages into events."""

    def __init__(
        self,
        runtime: Runtime,
        replica: Replica,
        storage: SqliteStorage,
        listeners: EventListeners,
    ) -> None:
        self._runtime, self._replica, self._storage = runtime, replica, storage
        self._listeners = listeners
        self._commits: deque[_Remembered] = deque()
        self._vv = replica.durable.vv
        """The version vector after the last commit."""
        self._before_stage: dict[str, Outlines] = {}
        """While a commit reveals a stage: the old siblings of its keys with events."""
        self._size_bytes = 0
        self._wanted_until = -1.0

    @property
    def has_readers(self) -> bool:
        return self._runtime.now() <= self._wanted_until

    def commit_begins(self, commit: Commit) -> None:
        """Look up what a stage replaces, since its commit does not name that."""
        self._before_stage = {}
        if commit.validate:
            # A stage may have any number of keys, so look only at those with events.
            antichains = self._replica.antichains
            records = self._replica.event_records.between(self._vv, commit.state.vv)
            keys = [*dict.fromkeys(key for one in records for key, _ in one.events)]
            antichains.prepare(keys)
            self._before_stage = {key: antichains.durable(key) for key in keys}

    def committed(self, commit: Commit) -> None:
        """Record the changes of a durable commit, if a reader may ask for them."""
        before, self._vv = self._vv, commit.state.vv
        # Record without a reader, too: a proxy turns to this replica if another dies.
        if commit.forget_all or not (self._listeners.exist or self.has_readers):
            self._commits.clear()
            self._size_bytes = 0
        elif commit.insert or before != self._vv:
            self._commits.append(self._remember(commit, before))
            self._size_bytes += self._commits[-1].size_bytes
            while self._size_bytes > CHANGES_BYTES_MAX:
                self._size_bytes -= self._commits.popleft().size_bytes

    def _remember(self, commit: Commit, before: VersionVector) -> _Remembered:
        after = commit.state.vv
        records = self._replica.event_records.between(before, after)
        recorded, load = RecordedWrites(records), self._limited_load(commit)
        compared, others = dict[str, Compared](), list[KeyChange]()
        is_complete = not commit.validate
        for key, new, old, siblings in self._written_keys(commit, before):
            unrecorded = [one for one in new if one.dot not in recorded]
            is_recorded = len(unrecorded) < len(new) and all(
                one.is_seal for one in unrecorded
            )
            is_contested = (
                key in commit.contested
                or sum([not one.is_seal for one in siblings]) > 1
            )
            wall_us, by_ts = self._runtime.wall_us(), is_recorded and not is_contested
            try:
                if siblings:
                    compared[key] = Compared(
                        change_by(new[0], old, siblings, wall_us, load, by_ts=by_ts),
                        had_value=visible(old, wall_us=wall_us, load=load) is not None,
                        has_value=visible(siblings, wall_us=wall_us, load=load)
                        is not None,
                        is_recorded=is_recorded,
                        is_contested=is_contested,
                    )
            except _LoadsTooMuch:
                is_complete = False
            else:
                # Remember the other writes, too, or a scan would infer their events.
                others += [
                    KeyChange(one.dot, key)
                    for one in unrecorded
                    if one is not new[0] or not siblings
                ]
        changes = with_commands(records, compared) + others
        upto = join_upto([commit.insert])
        return _Remembered(before, after, upto, records, changes, is_complete)

    def _written_keys(
        self, commit: Commit, before: VersionVector
    ) -> Iterator[_WrittenKey]:
        """Yield the keys that a commit has written; of a stage, those with events."""
        antichains = self._replica.antichains
        staged, self._before_stage = self._before_stage, {}
        antichains.prepare(list(staged))
        for key, old in staged.items():
            after = antichains.durable(key)
            if new := [v for v in written_only(after) if not covers(before, v.dot)]:
                yield _WrittenKey(key, new, old, after)
        removed: defaultdict[str, list[Outline]] = defaultdict(list)
        for version in commit.removed:
            removed[version.key].append(version)
        sealed = [seal for bulk in commit.bulk_seals for seal in bulk.seals()]
        unstored: dict[str, Outlines] = {seal.key: (seal,) for seal in sealed}
        by_key: defaultdict[str, list[Outline]] = defaultdict(list)
        for version in (*commit.insert, *sealed):
            if not (is_internal(version.key) or version.key in staged):
                by_key[version.key].append(version)
        for key, new in by_key.items():
            after = antichains.durable(key) or unstored.get(key, ())
            dots = {one.dot for one in new}
            old = (
                *[v for v in written_only(after) if v.dot not in dots],
                *removed[key],
            )
            yield _WrittenKey(
                key, new, shown_with_clears(antichains.clears.durable, key, old), after
            )

    def _limited_load(self, commit: Commit) -> Load:
        """Return a function that loads values, or raises ``_LoadsTooMuch``."""
        values = self._replica.antichains.values
        # A new TTL is compared with the old value, and perhaps with a sibling.
        limit = values.loaded_bytes + unread.LOADED_BYTES_MAX
        limit += 2 * sum([one.length for one in commit.insert])

        def load(outline: Outline) -> Version:
            if not isinstance(outline, Version) and values.loaded_bytes > limit:
                raise _LoadsTooMuch
            return values.load(outline)

        return load

    def remembered_page(self, feed: Feed) -> FeedPage | None:
        """
        Move a reader past the next commits; return None if they are not remembered.

        A scan of the feed goes by writer, so it would reorder the events of a failover.
        """
        since, vv = feed.checkpoint, self._replica.durable.vv
        if since is None or feed.lacks(vv):
            return None
        done, upto, count = since.done, EMPTY, 0
        for commit in self._commits_after(done):
            if count >= PAGE_CHANGES or not (
                commit.is_complete and leq(commit.before, done)
            ):
                break
            done, upto = join(done, commit.after), join(upto, commit.upto)
            count += 1 + len(commit.changes)
        if not count:
            return None
        since = since._replace(done=done, seen=vv)
        feed.jump_to(FeedCursor(since, None))
        return FeedPage(False, [], since, leq(vv, done), upto, {})

    def _commits_after(self, done: VersionVector) -> list[_Remembered]:
        newer = takewhile(lambda one: not leq(one.after, done), reversed(self._commits))
        return list(newer)[::-1]

    def read(
        self, page: FeedPage, done: VersionVector, cursor: ExpiryCursor
    ) -> tuple[list[KeyEvent], ExpiryCursor]:
        """
        Return the keyspace events for a page of the change feed, and the reader's next
        expiry cursor.

        :param page: must have been read in this reactor turn.
        :param done: the vector of the changes that the reader had received before the
            page.
        """
        self._wanted_until = self._runtime.now() + READER_TIMEOUT_S
        wall_us = self._runtime.wall_us()
        if not cursor.upto_us:
            cursor = ExpiryCursor(wall_us, wall_us)
        events = []
        for one in self._changes_of(page, done):
            # ``is_ahead(t)``: the reader has yet to be sent the expiries of time t.
            has_sent_expired = one.late and not cursor.is_ahead(one.late.lapsed)
            change = one.late if one.late and has_sent_expired else one
            if cursor.is_ahead(change.lapsed):
                events.append(KeyEvent(change.key, "expired"))
            events += [
                KeyEvent(change.key, name, change.set_class) for name in change.names
            ]
            if change.expires and not cursor.is_ahead(change.expires):
                events.append(KeyEvent(change.key, "expired"))
        if page.live:
            # Only now has the reader received all writes that the expiry index
            # reflects.
            expired, cursor = self._expired(cursor, wall_us)
            events += [KeyEvent(key, "expired") for key in expired]
        return events, cursor

    def _changes_of(self, page: FeedPage, done: VersionVector) -> list[KeyChange]:
        def is_new(dot: Dot) -> bool:
            return covers(page.checkpoint.done, dot) and not covers(done, dot)

        reached = page.checkpoint.done
        commits = [
            one for one in self._commits_after(done) if not leq(reached, one.before)
        ]
        remembered = [
            one for commit in commits for one in commit.changes if is_new(one.dot)
        ]
        if not page.keys:
            return remembered
        known = {change.dot for change in remembered}
        recorded = RecordedWrites(one for commit in commits for one in commit.records)
        return remembered + _infer(
            page,
            lambda dot: is_new(dot) and dot not in known and dot not in recorded,
            self._replica.antichains.values.load,
        )

    def _expired(
        self, cursor: ExpiryCursor, wall_us: int
    ) -> tuple[list[str], ExpiryCursor]:
        """
        Return the next keys whose values have expired, and the reader's cursor after
        them.
        """
        if cursor.is_complete:
            upto_us = max(cursor.upto_us, self._final_us(cursor, wall_us - GRACE_US))
            cursor = ExpiryCursor(cursor.upto_us, upto_us, upto_us + 1, START)
        antichains, found = self._replica.antichains, self._read_expiries(cursor)
        values, keys = antichains.values, list[str]()
        limit = values.loaded_bytes + unread.LOADED_BYTES_MAX
        after = ExpiryCursor(cursor.upto_us, cursor.upto_us)
        for count, (position, key) in enumerate(found, 1):
            if shown_expiry(antichains.durable(key), values.load) == position.expires:
                keys.append(key)
            if count == EXAMINED_MAX or values.loaded_bytes > limit:
                after = ExpiryCursor(cursor.done_us, cursor.upto_us, *position)
                break
        expired = dict.fromkeys(reversed(keys))
        # Check the keys of a running commit, too: the index may already lack the values
        # that it removes.
        for key, expires in self._pending_expiries(cursor.done_us, cursor.upto_us):
            if cursor.is_ahead(expires) and not after.is_ahead(expires):
                expired[key] = None
        return list(expired), after

    def _final_us(self, cursor: ExpiryCursor, upto_us: int) -> int:
        """
        Return a time up to which ``expired`` events may be sent: no pending commit
        changes a TTL that ends by then.
        """
        antichains = self._replica.antichains
        for key, expires in self._pending_expiries(cursor.upto_us, upto_us):
            is_due = cursor.upto_us < expires <= upto_us
            if (
                is_due
                and shown_expiry(antichains.applied(key), antichains.values.load)
                != expires
            ):
                upto_us = expires - 1
        return upto_us

    def _pending_expiries(
        self, after_us: int, upto_us: int
    ) -> Iterator[tuple[str, int]]:
        """
        Yield the keys of running commits that may expire between two times, each with
        its durable expiry.
        """
        antichains = self._replica.antichains
        for key in antichains.pending_keys():
            siblings = antichains.durable(key)
            # The merge of CRDTs may have an expiry that no sibling has.
            is_merged = len(siblings) > 1 and has_crdt(siblings)
            if any(
                one.expires and (is_merged or after_us < one.expires <= upto_us)
                for one in siblings
            ):
                yield key, shown_expiry(siblings, antichains.values.load)

    def _read_expiries(self, cursor: ExpiryCursor) -> list[tuple[Expiry, str]]:
        below, found = Expiry(cursor.below_us, Cursor(cursor.below_dot)), []
        # Read one entry first: mostly nothing has expired, and the index may be full of
        # earlier times.
        for limit in (1, EXAMINED_MAX):
            found = self._storage.expiring(below, versions_max=limit)
            found = [one for one in found if one[0].expires > cursor.done_us]
            if not found:
                break
        return found


def _infer(
    page: FeedPage, is_unknown: Callable[[Dot], bool], load: Load
) -> list[KeyChange]:
    """
    Infer keyspace events from the current state of keys, for writes whose changes were
    not recorded, such as those of a multi-part delta.
    """
    changes = []
    for _, siblings in page.keys:
        shown = winner(siblings, load)
        if shown is None:
            continue
        parts = siblings if has_crdt(siblings) else (shown,)
        if any(is_unknown(one.dot) and not one.is_seal for one in parts):
            changes.append(_without_new(describe(shown.dot, (), siblings, 0, load)))
    return changes


def _without_new(change: KeyChange) -> KeyChange:
    """Return a change of which it is unknown whether the key had a value before."""
    return change._replace(names=tuple([one for one in change.names if one != "new"]))
