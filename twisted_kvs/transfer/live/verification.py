"""
Compares all keys of a source and its copy, also while the copy follows the source.

A key that differs is compared again for some seconds, since the copy may merely lag.
If it still differs, it counts as different unless the source has changed it meanwhile.
The source's ``RecentChanges`` only hint at a change: Redis reports neither the database
of a key, nor the stream whose consumer groups have changed.  So a key counts as
changing only if it was also seen in two states.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from attrs import define

from twisted_kvs.core.errors import Unanswered
from twisted_kvs.runtime import clock
from twisted_kvs.transfer.stores import Key

from .comparison import (
    BATCH_KEYS,
    COOLDOWN_FACTOR,
    Comparison,
    Fingerprint,
    KeyScan,
    Large,
    Verdict,
)
from .following import READY_S
from .progress import ProgressApi

RECHECK_S, RECHECK_MAX_S = 3.0, 60.0
"""For how long keys that differ are compared again; longer if they are large."""
DIFFERENT_MAX = 10_000
"""The verification ends early when this many keys differ."""


class Verified(NamedTuple):
    """The result of a verification."""

    compared: int
    different: dict[Key, str]
    """How each key differs."""
    changing: list[Key]
    """The keys that were never seen equal, but kept changing at the source."""
    is_complete: bool
    """False if the verification has ended early, because so many keys differ."""


@define(eq=False, repr=False, slots=False)
class Verification:
    """One comparison of all keys; it writes nothing."""

    _comparison: Comparison
    _progress: ProgressApi
    _now: Callable[[], float] = clock.seconds
    _sleep: Callable[[float], object] = time.sleep

    def __attrs_post_init__(self) -> None:
        self._different: dict[Key, str] = {}
        self._streams: set[Key] = set()
        self._changing: set[Key] = set()
        self._reported: set[Key] = set()
        """The keys that differ, and that the source has reported as changed."""
        self._states: dict[Key, Fingerprint | int] = {}
        """The source's state of each key that differs; for a small value, the hash of
        its repairs."""
        self._polled_at = self._now()
        self._recheck_s = RECHECK_S

    def run(self, database: int | None) -> Verified:
        """:param database: the only database to compare; None compares all."""
        self._comparison.source.watch()
        scan = KeyScan(self._comparison, database)
        while not scan.has_ended:
            self._compare(scan.next())
            self._progress.show(f"{scan.count:,} keys, {len(self._different):,} differ")
            if len(self._different) >= DIFFERENT_MAX:
                self._compare_again()
                if len(self._different) >= DIFFERENT_MAX // 2:
                    break
        else:
            self._compare_again()
        changing = sorted(self._changing & self._different.keys())
        different = {
            k: x for k, x in self._different.items() if k not in self._changing
        }
        return Verified(scan.count, different, changing, scan.has_ended)

    def _compare_again(self) -> None:
        # Forget the changes during the scan: the copy has had time for them.
        self._poll()
        for key in self._reported | self._changing:
            self._states.pop(key, None)
        self._changing.clear()
        self._compare([key for key in self._different if key not in self._states])
        until = self._now() + self._recheck_s
        while self._different and self._now() < until:
            self._sleep(self._recheck_s / 10)
            self._compare(list(self._different))
        self._poll()

    def _compare(self, keys: Sequence[Key]) -> None:
        for start in range(0, len(keys), BATCH_KEYS):
            self._poll()
            batch = keys[start : start + BATCH_KEYS]
            for key, verdict in self._comparison.small(batch).items():
                began = self._now()
                if how := self._comparison.difference(key, verdict, self._poll_if_due):
                    self._different[key] = how
                    self._record_state(key, verdict)
                    # Wait longer for a large value: a follower pauses between its
                    # copies.
                    wait_s = RECHECK_S + 2 * COOLDOWN_FACTOR * (self._now() - began)
                    self._recheck_s = min(max(self._recheck_s, wait_s), RECHECK_MAX_S)
                else:
                    self._different.pop(key, None)
                    self._states.pop(key, None)

    def _record_state(self, key: Key, verdict: Verdict) -> None:
        """Count a key that differs as changing if the source has another state now."""
        comparison = self._comparison
        if key in self._changing or (key in self._states and key not in self._reported):
            return
        self._reported.discard(key)
        if verdict == Large(is_stream=True):
            self._streams.add(key)
        new: Fingerprint | int
        if isinstance(verdict, list) and comparison.source.has_exact_expiry:
            new = hash(repr(verdict))
        else:
            new = comparison.fingerprint(key, self._poll_if_due)
        old = self._states.setdefault(key, new)
        if isinstance(new, int) or isinstance(old, int):
            has_changed = new != old
        else:
            has_changed = comparison.has_changed(new, old)
        if has_changed:
            self._changing.add(key)

    def _poll_if_due(self) -> None:
        if self._now() - self._polled_at > READY_S:
            self._poll()

    def _poll(self) -> None:
        changes, self._polled_at = self._comparison.source.poll(), self._now()
        if changes.reset_reason:
            raise Unanswered(f"{changes.reset_reason}; verify again")
        self._reported.update(filter(self._different.__contains__, changes.keys))
        if changes.groups:
            self._reported |= self._streams
