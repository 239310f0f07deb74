"""
Keeps a target equal to a source that its clients go on changing.

The source reports each key that changes.  It begins to do so before the follower scans
all keys.  The follower compares a key after each report, so the last comparison of a
key sees its last change.  If reports may be missing, as after a lost connection, the
scan begins again.

Invariant: a key leaves its queue only when its comparison begins, and returns if the
comparison fails.  So the copy is exact when the scan has ended, the queues are empty,
and the ``Audit`` finds that the target still has what was written.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Any

from attrs import define

from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import DATABASES
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.libraries import library_changes
from twisted_kvs.transfer.loads.migration import NAMED_MAX, LeftOut, Migration
from twisted_kvs.transfer.stores import Key, Store

from .audit import Audit
from .comparison import (
    BATCH_KEYS,
    SLICE_S,
    TTL_TOLERANCE_MS,
    Comparison,
    KeyScan,
    Large,
    cooldown_s,
    groups_hash,
)
from .key_reader import KeyChanged, KeyRefused, Repairs, checked
from .progress import ProgressApi

POLL_S = 0.1
"""How often an idle follower asks for changes."""
READY_S = 1.0
"""Clients can switch once the scan has ended, and small values lag by less than
this."""
QUIET_S, FINISH_S = 0.25, 5.0
"""At the end, the source must not change for ``QUIET_S``.  The follower waits
``FINISH_S`` for such a pause."""
GROUPS_S, STREAM_S = 1.0, 0.05
"""Consumer groups are compared every ``GROUPS_S``, plus ``STREAM_S`` per stream, even
if the source reports no change: Redis reports no change of a consumer group."""
LIBRARIES_S = 5.0
"""The interval at which functions are compared; no store reports their changes."""
RETRY_S, GIVE_UP_S = 1.0, 600.0
"""The pause before a failed store is asked again, and how long it may keep failing."""
QUEUE_BYTES_MAX, _KEY_BYTES = 64 * 2**20, 200
"""The memory limit for the queue of changed keys, and the estimated overhead in bytes
per key.  Beyond the limit the keys are dropped, and the scan begins again."""
SCAN_AHEAD = 1000
"""The scan pauses while this many keys wait for their first comparison."""
TRACKED_MAX = 100_000
"""
The most streams, and the most keys left out, that a follower remembers.  The scan
also pauses while this many large values are queued.
"""
_INTERRUPTED = "interrupted before all keys were copied"


def _first_names(store: Store, db: int) -> list[bytes]:
    """Return the first keys that a scan finds; empty only for an empty database."""
    names, cursor = store.scan(db, "")
    while cursor and not names:
        names, cursor = store.scan(db, cursor)
    return names


class _Interrupted(KVSError):
    """The user has ended the copy early; no store has failed, so nothing is retried."""


@define(eq=False, repr=False, slots=False)
class Follower:
    """Copies a source into a target, and then each change; ``run`` does the work."""

    _comparison: Comparison
    _database: int | None
    """The only database to copy; None copies all."""
    _progress: ProgressApi
    _migration: Migration
    """Warns of the keys that are left out."""
    _now: Callable[[], float] = clock.seconds
    _sleep: Callable[[float], object] = time.sleep

    def __attrs_post_init__(self) -> None:
        only_db = self._database
        self._databases = range(DATABASES) if only_db is None else [only_db]
        self._source, self._target = self._comparison.source, self._comparison.target
        self._scan = KeyScan(self._comparison, self._database)
        self._scanned_at: float | None = None
        self._copied_at: float | None = None
        """When all keys of the scan were copied."""
        self._audit = Audit(self._comparison, self._now, self._poll_if_due)
        self._is_target_watched = True
        self._failed_at: float | None = None
        self._changed: dict[Key, float] = {}
        """The keys to compare, oldest first, each with the time when it was queued."""
        self._changed_bytes = 0
        self._large: dict[Key, tuple[float, bool]] = {}
        """The large values to compare, each with the time when it was queued, and
        whether only its consumer groups may differ."""
        self._cooldown_until: dict[Key, float] = {}
        self._streams: dict[Key, int | None] = {}
        """For each stream, the ``groups_hash`` of the target after its last copy."""
        self._polled_at, self._has_all_changes = self._now(), False
        """When the stores were last polled, and whether they reported all changes."""
        self._groups_due_at = self._libraries_due_at = 0.0
        self._is_ready = self._was_ready = self._is_ending = False
        self._refused_libraries: list[Library] = []
        self.written = 0
        """How many times a key was written or deleted."""
        self.left_out: dict[Key, None] = {}

    def begin(self, *, may_replace: bool) -> None:
        """
        Make the source report its changes.

        :raises BadRequest: if the target has keys, unless ``may_replace``.
        """
        self._target.catch_up()
        try:
            self._target.watch(is_source=False)
        except BadRequest as error:
            self._is_target_watched = False
            self._progress.warn(f"writes of other clients may go unnoticed: {error}")
        for db in () if may_replace else self._databases:
            if _first_names(self._target, db):
                raise BadRequest(
                    f"{self._target} is not empty: it has keys in database {db}; with "
                    "--replace they are overwritten or deleted"
                )
        existing = [] if may_replace else self._target.libraries() or []
        if overwritten := {x.name for x in existing} & {
            x.name for x in self._library_changes()
        }:
            raise BadRequest(
                f"{self._target} is not empty: it has the library {min(overwritten)}; "
                "with --replace that is overwritten or deleted"
            )
        # Refuse a replica that never reached its master, and so has no keys.
        self._source.catch_up()
        self._source.watch()
        self._target.poll()

    def end(self) -> None:
        """Let ``run`` copy the last changes and return; safe in a signal handler."""
        self._is_ending = True

    def run(self) -> list[str]:
        """
        Copy and follow until ``end``; return why the copy is not exact, in sentences.

        :raises KVSError: if a store refuses, or fails for too long.
        """
        while not self._is_ending:
            try:
                is_busy = self.advance()
            except KVSError as error:
                if error.status not in (503, 504):
                    raise
                if self._failed_at is None:
                    self._failed_at, self._is_ready = self._now(), False
                    self._progress.warn(f"{error}; do not switch now, trying again")
                if self._now() - self._failed_at > GIVE_UP_S:
                    raise
                self._show_progress()
                self._sleep(RETRY_S)
                continue
            self._failed_at = None
            if not is_busy:
                self._sleep(POLL_S)
        if not self._was_ready:
            raise _Interrupted(_INTERRUPTED)
        return self._finish()

    def advance(self) -> bool:
        """Do a bounded piece of work; return whether more is waiting."""
        self._poll()
        for key in islice(self._changed, BATCH_KEYS):
            self._audit.forget(key)
        has_more = self._audit.compare_some()
        if not self._scan.has_ended and len(self._large) < TRACKED_MAX:
            self._enqueue(self._scan.next() if len(self._changed) < SCAN_AHEAD else ())
            self._scanned_at = self._polled_at if self._scan.has_ended else None
        if self._now() >= self._libraries_due_at:
            self._copy_libraries()
        self._copy_small()
        has_more |= self._copy_large()
        if not self._is_ready and self._is_caught_up():
            if evictions := self._target.evictions():
                raise BadRequest(evictions)
            self._is_ready = self._was_ready = True
            self._progress.warn(
                "all keys are copied, and changes follow; to switch, stop the clients "
                "and press Ctrl-C"
            )
        return has_more or self._is_behind()

    def _is_behind(self) -> bool:
        return bool(self._changed) or not (
            self._scan.has_ended and self._has_all_changes
        )

    def _is_caught_up(self) -> bool:
        """Whether all keys of the scan are copied and audited, and few changes lag."""
        if self._scanned_at is None or self._oldest_queued_at() <= self._scanned_at:
            return False
        if self._copied_at is None:
            # Wait for one more poll, in which the audit sees the last writes.
            self._copied_at = self._now() + POLL_S
        if min(self._polled_at, self._audit.waiting_since()) <= self._copied_at:
            return False
        oldest = next(iter(self._changed.values()), self._now())
        return self._now() - oldest < READY_S and self._has_all_changes

    def _finish(self) -> list[str]:
        self._progress.warn("copying the last changes")
        missing_data, self._groups_due_at = self._source.catch_up(), 0.0
        until: float | None = None
        quiet_since = self._now()
        while True:
            self._poll()
            written_before, began = self.written, self._polled_at
            # Leave the keys that the source reports from now on for the next round.
            while not self._scan.has_ended or self._oldest_queued_at() <= began:
                self.advance()
            has_backlog = self._changed or not all(x for _, x in self._large.values())
            is_quiet = self.written == written_before and self._has_all_changes
            if not is_quiet:
                # Compare consumer groups again: a slow XCLAIM leaves a wrong idle time.
                quiet_since, self._groups_due_at = self._now(), 0.0
            elif began - quiet_since >= QUIET_S and not has_backlog:
                break
            until = until or self._now() + FINISH_S
            if began > until and (has_backlog or not is_quiet):
                return [f"{self._source} still changes; stop all its clients first"]
            self._sleep(QUIET_S / 5)
        self._copy_libraries()
        for item in missing_data:
            self._migration.leave_out(item)
        flaws = [f"it lacks {one.what}" for one in missing_data]
        flaws += [f"the library {x.name} differs" for x in self._library_changes()]
        flaws += [f"keys left out: {len(self.left_out)}"] if self.left_out else []
        if evictions := self._target.evictions():
            return [*flaws, evictions]
        return flaws + self._end_audit()

    def _end_audit(self) -> list[str]:
        """
        Run the last audit, when the source has stopped changing.  Return a message if
        keys differ or may differ, else an empty list.
        """
        for db in () if self._is_target_watched else self._databases:
            self._audit_later((db, name) for name in _first_names(self._source, db))
        self._target.catch_up()
        until = self._now() + FINISH_S
        self._poll()
        while not self._has_all_changes and self._now() < until:
            self._poll()
        has_all_changes = self._has_all_changes
        different = self._audit_all()
        if different:
            # Wait, and compare again: a key may expire a moment earlier in one store.
            self._sleep(TTL_TOLERANCE_MS / 1000)
            different = self._audit_all()
        for key, how in islice(different.items(), NAMED_MAX):
            self._progress.warn(f"{LeftOut.key(*key, how).what}: {how}")
        if not different and has_all_changes and self._scan.has_ended:
            return []
        count = f"{len(different)} keys differ" if different else "keys may differ"
        return [
            f"{count}: {self._target} was flushed, or a client still writes to one of "
            "the stores; to go on, run --follow with --replace"
        ]

    def _audit_all(self) -> dict[Key, str]:
        # Also audit the keys that the source has reported: nothing copies them now.
        self._audit.enqueue([*self._audit.different, *self._changed])
        self._audit.compare_some(is_last=True)
        return self._audit.different

    def _oldest_queued_at(self) -> float:
        """Return when the key that has waited longest was queued."""
        times = [queued_at for queued_at, _ in self._large.values()]
        times += islice(self._changed.values(), 1)
        return min(times, default=float("inf"))

    # Finding the keys that have changed.

    def _poll(self) -> None:
        asked_at, self._has_all_changes = self._now(), False
        target = self._target.poll()
        if target.reset_reason:
            self._restart_scan(target.reset_reason)
        self._audit_later(k for k in target.keys if self._database in (None, k[0]))
        source = self._source.poll()
        self._polled_at = asked_at
        self._has_all_changes = source.is_complete and target.is_complete
        self._enqueue(key for key in source.keys if self._database in (None, key[0]))
        if source.groups or asked_at >= self._groups_due_at:
            self._groups_due_at = asked_at + GROUPS_S + STREAM_S * len(self._streams)
            for key in self._streams:
                self._large.setdefault(key, (asked_at, True))
        if source.reset_reason:
            self._restart_scan(source.reset_reason)
        elif (
            self._changed_bytes > QUEUE_BYTES_MAX or len(self._large) > 2 * TRACKED_MAX
        ):
            self._restart_scan(f"{self._source} changes faster than it is copied")
        self._show_progress()

    def _poll_if_due(self) -> None:
        if self._is_ending and not self._was_ready:
            raise _Interrupted(_INTERRUPTED)
        # Keep polling: Redis closes the connection of a subscriber that reads nothing.
        if self._now() - self._polled_at > READY_S:
            self._poll()

    def _audit_later(self, keys: Iterable[Key]) -> None:
        """Let the audit compare keys of the target, unless they are copied anyway."""
        self._audit.enqueue(
            key
            for key in keys
            if key not in self._changed
            and key not in self.left_out
            and self._large.get(key, (0.0, True))[1]
        )

    def _show_progress(self) -> None:
        if self._failed_at is not None:
            self._progress.show(f"failing for {self._now() - self._failed_at:.0f} s")
            return
        lag_s = max(self._now() - self._oldest_queued_at(), 0.0)
        scan = "" if self._scan.has_ended else f"{self._scan.count:,} keys read, "
        waiting = len(self._changed) + len(self._large)
        self._progress.show(
            f"{scan}{self.written:,} written, {waiting:,} waiting, lag {lag_s:.1f} s"
        )

    def _enqueue(self, keys: Iterable[Key]) -> None:
        for key in keys:
            if key not in self._changed:
                self._changed[key] = self._polled_at
                self._changed_bytes += _KEY_BYTES + len(key[1])

    def _restart_scan(self, why: str) -> None:
        self._progress.warn(f"{why}; comparing all keys again, do not switch now")
        self._scan, self._is_ready = KeyScan(self._comparison, self._database), False
        self._changed, self._changed_bytes, self._scanned_at = {}, 0, None
        self._large, self._streams, self.left_out = {}, {}, {}
        self._copied_at = None

    # Copying.

    def _library_changes(self) -> list[Library]:
        return library_changes(self._source, self._target, self._database)

    def _copy_libraries(self) -> None:
        changes = self._library_changes()
        try:
            if changes and changes != self._refused_libraries:
                self._target.put_libraries(changes)
        except KVSError as error:
            if error.status in (503, 504):
                raise
            self._refused_libraries = self._library_changes()
            self._migration.leave_out(LeftOut("functions", str(error), 0))
        self._libraries_due_at = self._now() + LIBRARIES_S

    def _copy_small(self) -> None:
        keys = list(islice(self._changed, BATCH_KEYS))
        verdicts = self._comparison.small(keys)
        for db in sorted({db for db, _ in keys}):
            repairs = {
                key: verdict
                for key, verdict in verdicts.items()
                if key[0] == db and isinstance(verdict, list) and verdict
            }
            commands = [*chain(*repairs.values())]
            replies = iter(self._target.ask(db, commands, writes=True))
            for key, key_commands in repairs.items():
                try:
                    for reply in list(islice(replies, len(key_commands))):
                        checked(reply)
                    self.written += 1
                except (KeyChanged, KeyRefused):
                    # Try again as a large value, which is written in parts.
                    verdicts[key] = Large()
        for key, verdict in verdicts.items():
            if isinstance(verdict, KeyRefused):
                self._leave_out(key, str(verdict))
            queued_at = self._changed.pop(key)
            self._changed_bytes -= _KEY_BYTES + len(key[1])
            self._streams.pop(key, None)
            self._audit.forget(key)
            if isinstance(verdict, Large):
                self._large[key] = self._large.get(key, (queued_at,))[0], False
                if verdict.is_stream:
                    self._track(self._streams, key, "streams")
            elif isinstance(verdict, KeyChanged):
                self._enqueue([key])
            else:
                self._large.pop(key, None)
                if isinstance(verdict, list):
                    self.left_out.pop(key, None)
                    self._audit_later([key] if verdict else [])

    def _copy_large(self) -> bool:
        """Copy the large values past their cooldown; return whether more wait."""
        began = self._now()
        cooldowns = self._cooldown_until = {
            k: at for k, at in self._cooldown_until.items() if at > began
        }
        for key, (queued_at, _) in list(self._large.items()):
            is_urgent = self._is_ending or queued_at <= (self._scanned_at or 0.0)
            if key in cooldowns and not is_urgent:
                continue
            if (at := self._now()) - began > SLICE_S:
                return True
            if key not in self._large:
                continue
            _, only_groups = self._large.pop(key)
            try:
                self._copy_one(key, only_groups=only_groups)
            except KeyChanged:
                self._enqueue([key])
            except KVSError:
                # Queue the key again, unless only its consumer groups were due: they
                # are compared regularly anyway.
                self._enqueue([] if only_groups else [key])
                raise
            cooldowns[key] = self._now() + cooldown_s(self._now() - at)
        return False

    def _copy_one(self, key: Key, *, only_groups: bool) -> None:
        comparison = self._comparison
        if only_groups and (key in self.left_out or not self._consumer_groups_lag(key)):
            return
        try:
            self._repair(
                key, (comparison.groups if only_groups else comparison.large)(key)
            )
        except KeyRefused:
            # Delete the key and write it anew: the target may refuse only the edit.
            try:
                self._target.ask(key[0], [[b"DEL", key[1]]], writes=True)
                self._repair(key, comparison.large(key))
            except KeyRefused as error:
                self._leave_out(key, str(error))
                return
        self.left_out.pop(key, None)
        if key in self._streams:
            self._streams[key] = groups_hash(self._target, key, self._poll_if_due)

    def _consumer_groups_lag(self, key: Key) -> bool:
        """
        Whether the consumer groups of a stream differ, and must be copied again.

        If only the target's groups have changed since the last copy, the stream goes to
        the audit instead.
        """
        poll, copy_hash = self._poll_if_due, self._streams.get(key)
        if not self._comparison.difference(key, Large(only_groups=True), poll):
            return False
        if (
            groups_hash(self._source, key, poll) == copy_hash
            and groups_hash(self._target, key, poll) != copy_hash
        ):
            self._audit_later([key])
            return False
        return True

    def _repair(self, key: Key, repairs: Repairs) -> None:
        is_first = True
        for commands in repairs:
            if commands:
                self.written, is_first = self.written + is_first, False
                for reply in self._target.ask(key[0], commands, writes=True):
                    checked(reply)
                self._audit_later([key])
            self._poll_if_due()

    def _leave_out(self, key: Key, why: str) -> None:
        """Warn of a key that cannot be copied, and delete its old or partial copy."""
        self._target.ask(key[0], [[b"DEL", key[1]]], writes=True)
        self._audit.forget(key)
        if key not in self.left_out:
            self._migration.leave_out(LeftOut.key(*key, why))
            self._track(self.left_out, key, "keys that cannot be copied")

    def _track(self, keys: dict[Key, Any], key: Key, noun: str) -> None:
        keys[key] = None
        if len(keys) > TRACKED_MAX:
            raise BadRequest(f"{self._source} has more than {TRACKED_MAX} {noun}")
