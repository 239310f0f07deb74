"""
Keeps a target equal to a source that its clients go on changing.

The source names changed keys before a walk through all keys begins.  Each named key is
compared after it was named, so the last comparison of a key sees its last change.  If
names may be missing, as after a lost connection, the walk begins again.

Invariant: a key leaves its queue only when its comparison begins, and returns if that
fails.  So the copy is exact when the walk has ended, the queues are empty, and the
``Audit`` finds that the target still has what was written.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, islice
from typing import Any

from attrs import define

from twisted_kvs import clock
from twisted_kvs.cli.transfer.libraries import library_changes
from twisted_kvs.cli.transfer.loads.migration import NAMED_MAX, LeftOut, Move
from twisted_kvs.cli.transfer.progress import Progress
from twisted_kvs.cli.transfer.redis_connection import Words
from twisted_kvs.cli.transfer.stores import Key, Store
from twisted_kvs.core.errors import BadRequest, KVSError
from twisted_kvs.core.formats.functions import Library
from twisted_kvs.core.keys.databases import DATABASES

from .audit import Audit
from .comparison import (
    BATCH_KEYS,
    ROUGH_MS,
    SLICE_S,
    Comparison,
    Large,
    Walk,
    groups_hash,
    rest_s,
)
from .key_reader import KeyChanged, KeyRefused, Repairs, checked

POLL_S = 0.1
"""How often an idle follower asks for changes."""
READY_S = 1.0
"""One can switch once the walk has ended, and small values lag by less than this."""
QUIET_S, FINISH_S = 0.25, 5.0
"""At the end, the source must be quiet for so long, and within so many seconds."""
GROUPS_S, STREAM_S = 1.0, 0.05
"""Consumer groups are compared at this interval, and later for each stream, even if the
source names no change: a node of 0.5.0 names none for a new consumer."""
LIBRARIES_S = 5.0
"""No store names a change of its functions, so they are compared at this interval."""
RETRY_S, GIVE_UP_S = 1.0, 600.0
"""The pause after a store has failed, and for how long it may fail."""
QUEUE_BYTES_MAX, _KEY_BYTES = 64 * 2**20, 200
"""The memory limit for changed keys that wait, and what one takes beside its name.
Beyond it they are dropped, and the walk begins again."""
WALK_AHEAD = 1000
"""The walk pauses while this many keys wait for their first look."""
TRACKED_MAX = 100_000
"""Limit for the streams, for the large values that wait, and for the keys left out."""
_INTERRUPTED = "interrupted before all keys were copied"


def _first_names(store: Store, db: int) -> list[bytes]:
    """Return the first page of a database that has keys; empty if there is none."""
    names, cursor = store.scan(db, "")
    while cursor and not names:
        names, cursor = store.scan(db, cursor)
    return names


class _Interrupted(KVSError):
    """No store has failed, so nothing is tried again."""


@define(eq=False, repr=False, slots=False)
class Follower:
    """One copy that follows its source; ``run`` does all the work."""

    _comparison: Comparison
    _database: int | None
    """The only one to copy; None: all."""
    _progress: Progress
    _move: Move
    """Names the keys that are left out."""
    _now: Callable[[], float] = clock.seconds
    _sleep: Callable[[float], object] = time.sleep

    def __attrs_post_init__(self) -> None:
        self._databases = (
            range(DATABASES) if self._database is None else [self._database]
        )
        self._source, self._target = self._comparison.source, self._comparison.target
        self._walk = Walk(self._comparison, self._database)
        self._walked_at: float | None = None
        self._copied_at: float | None = None
        """When all keys of the walk were copied."""
        self._audit = Audit(self._comparison, self._now, self._keep_hearing)
        self._hears_target = True
        self._failed_at: float | None = None
        self._changed: dict[Key, float] = {}
        """The keys to compare, oldest first, each with the time when it was named."""
        self._changed_bytes = 0
        self._large: dict[Key, tuple[float, bool]] = {}
        """The same for large values; True if only consumer groups may differ."""
        self._rests: dict[Key, float] = {}
        self._streams: dict[Key, int | None] = {}
        """Each with the ``groups_hash`` of the target after its last copy."""
        self._heard_at, self._has_heard_all = self._now(), False
        self._groups_due_at = self._libraries_due_at = 0.0
        self._is_ready = self._was_ready = self._is_ending = False
        self._refused_libraries: list[Library] = []
        self.written = 0
        """How many times a key was written or deleted."""
        self.left_out: dict[Key, None] = {}

    def begin(self, *, replaces: bool) -> None:
        """
        Let the source name its changes.

        :raises BadRequest: if the target has keys, unless these may be replaced.
        """
        self._target.settle()
        try:
            self._target.watch(is_source=False)
        except BadRequest as error:
            self._hears_target = False
            self._progress.warn(f"writes of other clients may go unnoticed: {error}")
        for db in () if replaces else self._databases:
            if _first_names(self._target, db):
                raise BadRequest(
                    f"{self._target} is not empty: it has keys in database {db}; with "
                    "--replace they are overwritten or deleted"
                )
        own = [] if replaces else self._target.libraries() or []
        if lost := {x.name for x in own} & {x.name for x in self._library_changes()}:
            raise BadRequest(
                f"{self._target} is not empty: it has the library {min(lost)}; with "
                "--replace that is overwritten or deleted"
            )
        # Raises for a replica that has never reached its master, and so has no keys.
        self._source.settle()
        self._source.watch()
        self._target.news()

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
                is_busy = self.step()
            except KVSError as error:
                if error.status not in (503, 504):
                    raise
                if self._failed_at is None:
                    self._failed_at, self._is_ready = self._now(), False
                    self._progress.warn(f"{error}; do not switch now, trying again")
                if self._now() - self._failed_at > GIVE_UP_S:
                    raise
                self._show()
                self._sleep(RETRY_S)
                continue
            self._failed_at = None
            if not is_busy:
                self._sleep(POLL_S)
        if not self._was_ready:
            raise _Interrupted(_INTERRUPTED)
        return self._finish()

    def step(self) -> bool:
        """Do a bounded piece of work; return whether more is waiting."""
        self._hear()
        for key in islice(self._changed, BATCH_KEYS):
            self._audit.forget(key)
        is_due = self._audit.step()
        if not self._walk.has_ended and len(self._large) < TRACKED_MAX:
            self._enqueue(self._walk.next() if len(self._changed) < WALK_AHEAD else ())
            self._walked_at = self._heard_at if self._walk.has_ended else None
        if self._now() >= self._libraries_due_at:
            self._copy_libraries()
        self._copy_small()
        is_due |= self._copy_large()
        if not self._is_ready and self._is_close():
            if evictions := self._target.evictions():
                raise BadRequest(evictions)
            self._is_ready = self._was_ready = True
            self._progress.warn(
                "all keys are copied, and changes follow; to switch, stop the clients "
                "and press Ctrl-C"
            )
        return is_due or self._is_behind()

    def _is_behind(self) -> bool:
        return bool(self._changed) or not (self._walk.has_ended and self._has_heard_all)

    def _is_close(self) -> bool:
        """Whether all keys of the walk are copied and audited, and few changes lag."""
        if self._walked_at is None or self._oldest() <= self._walked_at:
            return False
        if self._copied_at is None:
            # The audit sees the last writes in the next step.
            self._copied_at = self._now() + POLL_S
        if min(self._heard_at, self._audit.oldest()) <= self._copied_at:
            return False
        oldest = next(iter(self._changed.values()), self._now())
        return self._now() - oldest < READY_S and self._has_heard_all

    def _finish(self) -> list[str]:
        self._progress.warn("copying the last changes")
        lacking, self._groups_due_at = self._source.settle(), 0.0
        until: float | None = None
        quiet_since = self._now()
        while True:
            self._hear()
            written, began = self.written, self._heard_at
            # What the source names from now on is for the next round.
            while not self._walk.has_ended or self._oldest() <= began:
                self.step()
            waits = self._changed or not all(x for _, x in self._large.values())
            is_quiet = self.written == written and self._has_heard_all
            if not is_quiet:
                # A claim that was slow to arrive has left a wrong idle time.
                quiet_since, self._groups_due_at = self._now(), 0.0
            elif began - quiet_since >= QUIET_S and not waits:
                break
            until = until or self._now() + FINISH_S
            if began > until and (waits or not is_quiet):
                return [f"{self._source} still changes; stop all its clients first"]
            self._sleep(QUIET_S / 5)
        self._copy_libraries()
        for one in lacking:
            self._move.leave_out(one)
        flaws = [f"it lacks {one.what}" for one in lacking]
        flaws += [f"the library {x.name} differs" for x in self._library_changes()]
        flaws += [f"keys left out: {len(self.left_out)}"] if self.left_out else []
        if evictions := self._target.evictions():
            return [*flaws, evictions]
        return flaws + self._end_audit()

    def _end_audit(self) -> list[str]:
        """Return a sentence if keys differ although the source is quiet."""
        for db in () if self._hears_target else self._databases:
            self._note((db, name) for name in _first_names(self._source, db))
        self._target.settle()
        until = self._now() + FINISH_S
        self._hear()
        while not self._has_heard_all and self._now() < until:
            self._hear()
        has_heard_all = self._has_heard_all
        different = self._audit_all()
        if different:
            # A key may expire a moment earlier in one store.
            self._sleep(ROUGH_MS / 1000)
            different = self._audit_all()
        for key, how in islice(different.items(), NAMED_MAX):
            self._progress.warn(f"{LeftOut.key(*key, how).what}: {how}")
        if not different and has_heard_all and self._walk.has_ended:
            return []
        count = f"{len(different)} keys differ" if different else "keys may differ"
        return [
            f"{count}: {self._target} was flushed, or a client still writes to one of "
            "the stores; to go on, run --follow with --replace"
        ]

    def _audit_all(self) -> dict[Key, str]:
        # Nothing is copied any more, so what the source has named since is audited.
        self._audit.note([*self._audit.different, *self._changed])
        self._audit.step(is_last=True)
        return self._audit.different

    def _oldest(self) -> float:
        """Return when the key that has waited longest was named."""
        times = [
            *islice(self._changed.values(), 1),
            *[x for x, _ in self._large.values()],
        ]
        return min(times, default=float("inf"))

    # What has changed.

    def _hear(self) -> None:
        asked_at, self._has_heard_all = self._now(), False
        echo = self._target.news()
        if echo.upset:
            self._begin_again(echo.upset)
        self._note(key for key in echo.keys if self._database in (None, key[0]))
        news = self._source.news()
        self._heard_at, self._has_heard_all = asked_at, news.is_all and echo.is_all
        self._enqueue(key for key in news.keys if self._database in (None, key[0]))
        if news.groups or asked_at >= self._groups_due_at:
            self._groups_due_at = asked_at + GROUPS_S + STREAM_S * len(self._streams)
            for key in self._streams:
                self._large.setdefault(key, (asked_at, True))
        if news.upset:
            self._begin_again(news.upset)
        elif (
            self._changed_bytes > QUEUE_BYTES_MAX or len(self._large) > 2 * TRACKED_MAX
        ):
            self._begin_again(f"{self._source} changes faster than it is copied")
        self._show()

    def _keep_hearing(self) -> None:
        if self._is_ending and not self._was_ready:
            raise _Interrupted(_INTERRUPTED)
        # Redis closes the connection of a subscriber that reads nothing.
        if self._now() - self._heard_at > READY_S:
            self._hear()

    def _note(self, keys: Iterable[Key]) -> None:
        """Let the audit compare keys of the target, unless they are copied anyway."""
        self._audit.note(
            key
            for key in keys
            if key not in self._changed
            and key not in self.left_out
            and self._large.get(key, (0.0, True))[1]
        )

    def _show(self) -> None:
        if self._failed_at is not None:
            self._progress.show(f"failing for {self._now() - self._failed_at:.0f} s")
            return
        lag_s = max(self._now() - self._oldest(), 0.0)
        read = "" if self._walk.has_ended else f"{self._walk.count:,} keys read, "
        waiting = len(self._changed) + len(self._large)
        self._progress.show(
            f"{read}{self.written:,} written, {waiting:,} waiting, lag {lag_s:.1f} s"
        )

    def _enqueue(self, keys: Iterable[Key]) -> None:
        for key in keys:
            if key not in self._changed:
                self._changed[key] = self._heard_at
                self._changed_bytes += _KEY_BYTES + len(key[1])

    def _begin_again(self, why: str) -> None:
        self._progress.warn(f"{why}; comparing all keys again, do not switch now")
        self._walk, self._is_ready = Walk(self._comparison, self._database), False
        self._changed, self._changed_bytes, self._walked_at = {}, 0, None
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
            self._move.leave_out(LeftOut("functions", str(error), 0))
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
            for key, some in repairs.items():
                try:
                    for reply in list(islice(replies, len(some))):
                        checked(reply)
                    self.written += 1
                except (KeyChanged, KeyRefused):
                    # Page by page it may fit.
                    verdicts[key] = Large()
        for key, verdict in verdicts.items():
            if isinstance(verdict, KeyRefused):
                self._leave_out(key, str(verdict))
            named_at = self._changed.pop(key)
            self._changed_bytes -= _KEY_BYTES + len(key[1])
            self._streams.pop(key, None)
            self._audit.forget(key)
            if isinstance(verdict, Large):
                self._large[key] = self._large.get(key, (named_at,))[0], False
                if verdict.is_stream:
                    self._track(self._streams, key, "streams")
            elif isinstance(verdict, KeyChanged):
                self._enqueue([key])
            else:
                self._large.pop(key, None)
                if isinstance(verdict, list):
                    self.left_out.pop(key, None)
                    self._note([key] if verdict else [])

    def _copy_large(self) -> bool:
        """Copy the large values that have rested; return whether more are due."""
        began = self._now()
        rests = self._rests = {k: at for k, at in self._rests.items() if at > began}
        for key, (named_at, _) in list(self._large.items()):
            is_urgent = self._is_ending or named_at <= (self._walked_at or 0.0)
            if key in rests and not is_urgent:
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
                # Groups are compared again anyway.
                self._enqueue([] if only_groups else [key])
                raise
            rests[key] = self._now() + rest_s(self._now() - at)
        return False

    def _copy_one(self, key: Key, *, only_groups: bool) -> None:
        comparison = self._comparison
        if only_groups and (key in self.left_out or not self._groups_lag(key)):
            return
        try:
            self._repair(
                key, (comparison.groups if only_groups else comparison.large)(key)
            )
        except KeyRefused:
            # The target may refuse an edit of a value, and yet take the value anew.
            try:
                self._target.ask(key[0], [[b"DEL", key[1]]], writes=True)
                self._repair(key, comparison.large(key))
            except KeyRefused as error:
                self._leave_out(key, str(error))
                return
        self.left_out.pop(key, None)
        if key in self._streams:
            self._streams[key] = groups_hash(self._target, key, self._keep_hearing)

    def _groups_lag(self, key: Key) -> bool:
        """Whether groups differ; if only the target has changed, audit them instead."""
        hear, copied = self._keep_hearing, self._streams.get(key)
        if not self._comparison.difference(key, Large(only_groups=True), hear):
            return False
        if (
            groups_hash(self._source, key, hear) == copied
            and groups_hash(self._target, key, hear) != copied
        ):
            self._note([key])
            return False
        return True

    def _repair(self, key: Key, repairs: Repairs) -> None:
        is_first = True
        for commands in repairs:
            if commands:
                self.written, is_first = self.written + is_first, False
                self._write(key[0], commands)
                self._note([key])
            self._keep_hearing()

    def _write(self, db: int, commands: Sequence[Words]) -> None:
        for reply in self._target.ask(db, commands, writes=True):
            checked(reply)

    def _leave_out(self, key: Key, why: str) -> None:
        """Name a key that cannot be copied, and delete its outdated or partial copy."""
        self._target.ask(key[0], [[b"DEL", key[1]]], writes=True)
        self._audit.forget(key)
        if key not in self.left_out:
            self._move.leave_out(LeftOut.key(*key, why))
            self._track(self.left_out, key, "keys that cannot be copied")

    def _track(self, keys: dict[Key, Any], key: Key, what: str) -> None:
        keys[key] = None
        if len(keys) > TRACKED_MAX:
            raise BadRequest(f"{self._source} has more than {TRACKED_MAX} {what}")
