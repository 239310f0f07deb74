"""
Gives subscribers at any node the keyspace notifications (set, del, expired) of Redis.

Redis sends an event when it runs a command.  Here the command may have run at another
node, and its write may arrive much later, after a partition.  So the events are derived
from the change feed, which reports every changed key at any replica.

But the feed shows only the current state of a key, and a subscriber expects more::

    command         the feed shows       from that alone    expected
    SET k 1         k = 1                set                set
    EXPIRE k 100    k = 1, with a TTL    set, expire        expire
    PERSIST k       k = 1                set                persist

So while there are readers, a replica compares each key before and after a commit, and
remembers the events.  For a write that it does not remember, it falls back on the
state.  So it does if the comparisons of one commit would load too many long values.

An expiry is no write, so ``expired`` comes from the store's index of expiry times.  It
is sent 0.25 s late: another node may have run ``EXPIRE k 100`` just before the end, and
that write may still be on its way.  The expiry of hash fields is reported with the
write that drops them.

``Assembly`` calls ``KeyEvents.committed`` after each commit.  ``Watches`` calls
``KeyEvents.read`` for each page (batch of changes) that the Redis port reads.

Invariant: a reader's checkpoint and its ``ExpiryCursor`` say what it has received.
Both only move forward, so no event is sent twice, whichever replica is asked.

The examples are ``test_commands`` and ``test_a_change_just_before_the_end``, in
``tests/resp/test_notifications.py``.  See
``docs/internals/protocol/redis-commands.md``.

Rules: R26, feed; R31, renewals; R32, join; R36, pub/sub and keyspace notifications;
R63, TTLs of fields.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from twisted_kvs.core import unread
from twisted_kvs.core.causality import Dot, VersionVector, covers, leq
from twisted_kvs.core.crdt.contents import content_of, has_field_ttls
from twisted_kvs.core.crdt.field_ttls import key_expiry, unexpired
from twisted_kvs.core.crdt.state import State
from twisted_kvs.core.errors import ValueDamaged
from twisted_kvs.core.gc.clears import kept
from twisted_kvs.core.keys.rows import is_internal
from twisted_kvs.core.messages.requests import ExpiryCursor
from twisted_kvs.core.messages.results import EventName, KeyEvent
from twisted_kvs.core.queries.feed import EXAMINED_MAX, FeedPage
from twisted_kvs.core.replica.operations.eviction import is_eviction
from twisted_kvs.core.replica.replica import Replica
from twisted_kvs.core.replica.state import Commit
from twisted_kvs.core.values import DAMAGED, merges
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


class KeyChange(NamedTuple):
    """
    What a write has done to its key, in terms of keyspace events.

    For the ``EXPIRE k 100`` of the example, ``names`` is ``("expire",)``, and
    ``expires`` is the wall-clock time 100 s later, in microseconds.  ``dot`` is the id
    of the write.
    """

    dot: Dot
    key: str
    names: tuple[EventName, ...] = ()
    lapsed: int = 0
    """When the value before the write had expired; 0 if it had not."""
    expires: int = 0
    """When the value that the write has set or renewed expires; 0: never."""
    late: KeyChange | None = None
    """The events for a reader that has already been sent ``expired``, if the old value
    expired while the write was on its way."""


class _LoadsTooMuch(Exception):
    """The events of a commit have loaded all that they may."""


def describe(
    dot: Dot, before: Outlines, after: Outlines, wall_us: int, load: Load
) -> KeyChange:
    """Return the events of a write, from its key's siblings before and after."""
    old, new = winner(before, load), winner(after, load)
    assert new is not None, "a write leaves a version"
    if not (old and has_field_ttls(old.value)):
        return _describe(
            dot, old, _with_key_ttl(new, load), after, wall_us=wall_us, load=load
        )
    key = _with_key_ttl(old, load)
    change = _describe(
        dot, key, _with_key_ttl(new, load), after, wall_us=wall_us, load=load
    )
    if key.is_over(wall_us):
        if old.expires == key.expires:
            return change
        # The last field has expired before the key's TTL, and no event has said so.
        rest = KeyChange(dot, new.key) if new.is_over(wall_us) else change
        return rest._replace(names=("hexpired", "del", *rest.names), lapsed=0)
    if old.is_over(wall_us) and new.is_over(0):
        return change._replace(names=("hexpired", "del"))
    if merges(new.value) and _expired_at(load(new)) > _expired_at(load(old)):
        return change._replace(names=("hexpired", *change.names))
    return change


def _with_key_ttl(version: Outline, load: Load) -> Outline:
    """Return a version with the expiry of its key's TTL, not that of its last field."""
    if version.is_over(0) or not has_field_ttls(version.value):
        return version
    whole = load(version)
    return replace(whole, expires=key_expiry(whole.value, whole.expires))


def _key_expiry(siblings: Outlines, load: Load) -> int:
    """Return when a key expires by its own TTL; 0 if never, or its fields end first."""
    shown = visible(siblings, load=load)
    if shown is None or _with_key_ttl(shown, load).expires != shown.expires:
        return 0
    return shown.expires


def _expired_at(version: Version) -> int:
    """Return when a write of a hash last found expired fields."""
    return 0 if version.value == DAMAGED else State.of(version.value).history.expired_at


def _describe(
    dot: Dot,
    old: Outline | None,
    new: Outline,
    after: Outlines,
    *,
    wall_us: int,
    load: Load,
) -> KeyChange:
    """
    Return the events of a write, from the version that its key shows before and after.

    :param old: the winner among the siblings before the write.
    :param new: the winner among ``after``.
    """
    if old and old.expires == new.expires and _is_same_write(old, new, load):
        return KeyChange(dot, new.key)
    old_value = None if old is None or old.is_over(wall_us) else old
    lapsed = old.expires if old and not old_value and not old.is_over(0) else 0
    if new.is_over(0):  # A tombstone or an emptied CRDT, whatever the time.
        if old_value and is_eviction(old_value, load(new), wall_us):
            return KeyChange(dot, new.key, ("evicted",))
        # Send "del" even without an old value: a value may have been written and
        # deleted within the commit.
        is_second = old is not None and any(one.dot == old.dot for one in after)
        is_deleted = old_value or not (new.is_seal or lapsed or is_second)
        return KeyChange(dot, new.key, ("del",) if is_deleted else (), lapsed)
    names: list[EventName] = [] if old_value else ["new"]
    if not (old_value and _is_same_write(old_value, new, load)):
        names.append("set")
    elif not new.expires:
        names.append("persist")
    if new.expires and not (old_value and old_value.expires == new.expires):
        names.append("expire")
    return KeyChange(dot, new.key, tuple(names), lapsed, new.expires)


def _is_same_write(old: Outline, new: Outline, load: Load) -> bool:
    """Return whether two versions are the same write, apart from the TTL."""
    if new.ts - old.ts not in (0, 1):  # See ``shown_among``.
        return False
    if old.dot == new.dot and old.value is new.value:
        return True
    if old.length != new.length and not has_crdt((old, new)):
        return False
    one, other = load(old), load(new)
    if one.value == other.value or one.value is None or other.value is None:
        return one.value == other.value
    try:
        if has_field_ttls(one.value):
            left = unexpired(one.value, _expired_at(other))
            return left == content_of(other.value).items
        return content_of(one.value) == content_of(other.value)
    except ValueDamaged:
        return False


def _change_by(
    write: Version, before: Outlines, after: Outlines, wall_us: int, load: Load
) -> KeyChange:
    """
    Return the events of a committed write.  If it was made before the old value
    expired, but is committed after that, it gets both descriptions; ``KeyEvents.read``
    chooses one for each reader.
    """
    change = describe(write.dot, before, after, wall_us, load)
    # A seal, compaction's tombstone, always has the lowest timestamp.
    if not write.is_seal and write.ts < change.lapsed:
        in_time = describe(write.dot, before, after, write.ts, load)
        # The version that frees an expired value has an earlier timestamp, too.  It is
        # no late write, and must not be reported as an eviction.
        if in_time.names != ("evicted",):
            return in_time._replace(late=change)
    return change


class KeyEvents:
    """Records the changes of recent commits, and turns feed pages into events."""

    def __init__(
        self, runtime: Runtime, replica: Replica, storage: SqliteStorage
    ) -> None:
        self._runtime, self._replica, self._storage = runtime, replica, storage
        self._commits: deque[tuple[VersionVector, list[KeyChange]]] = deque()
        """For each recent commit: the version vector after it, and its changes of
        keys."""
        self._size_bytes = 0
        self._wanted_until = -1.0

    @property
    def has_readers(self) -> bool:
        return self._runtime.now() <= self._wanted_until

    def committed(self, commit: Commit) -> None:
        """Record the changes of a durable commit, if there are readers."""
        if not self.has_readers:
            self._commits.clear()
            self._size_bytes = 0
        elif commit.insert:
            self._commits.append((commit.state.vv, self._changes(commit)))
            self._size_bytes += _size(self._commits[-1][1])
            while self._size_bytes > CHANGES_BYTES_MAX:
                self._size_bytes -= _size(self._commits.popleft()[1])

    def _changes(self, commit: Commit) -> list[KeyChange]:
        durable, values = (
            self._replica.antichains.durable,
            self._replica.antichains.values,
        )
        wall_us = self._runtime.wall_us()
        # A new TTL is compared with the old value, and perhaps with a sibling.
        limit = values.loaded_bytes + unread.LOADED_BYTES_MAX
        limit += 2 * sum([one.length for one in commit.insert])

        def load(outline: Outline) -> Version:
            if not isinstance(outline, Version) and values.loaded_bytes > limit:
                raise _LoadsTooMuch
            return values.load(outline)

        removed: defaultdict[str, list[Outline]] = defaultdict(list)
        for old in commit.removed:
            removed[old.key].append(old)
        sealed = [seal for bulk in commit.bulk_seals for seal in bulk.seals()]
        unstored: dict[str, Outlines] = {seal.key: (seal,) for seal in sealed}
        written = *commit.insert, *sealed
        new_dots, changes, keys = {one.dot for one in written}, [], set()
        for version in written:
            key = version.key
            if is_internal(key):
                continue
            if key in keys or not (after := durable(key) or unstored.get(key)):
                changes.append(KeyChange(version.dot, key))
                continue
            keys.add(key)
            gone = kept(self._replica.antichains.clears.durable, key, (*removed[key],))
            before = (*[one for one in after if one.dot not in new_dots], *gone)
            with suppress(_LoadsTooMuch):
                changes.append(_change_by(version, before, after, wall_us, load))
        return changes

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
            events += [KeyEvent(change.key, name) for name in change.names]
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

        remembered: list[KeyChange] = []
        for vv, changes in reversed(self._commits):
            if leq(vv, done):
                break
            remembered += [one for one in reversed(changes) if is_new(one.dot)]
        known = {change.dot for change in remembered}
        inferred = _infer(
            page,
            lambda dot: is_new(dot) and dot not in known,
            self._replica.antichains.values.load,
        )
        return [*reversed(remembered), *inferred]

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
            if _key_expiry(antichains.durable(key), values.load) == position.expires:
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
                and _key_expiry(antichains.applied(key), antichains.values.load)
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
                yield key, _key_expiry(siblings, antichains.values.load)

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
            change = describe(shown.dot, (), siblings, 0, load)
            names = tuple([name for name in change.names if name != "new"])
            changes.append(change._replace(names=names))
    return changes


def _size(changes: list[KeyChange]) -> int:
    return sum([CHANGE_BYTES + len(change.key) for change in changes])
